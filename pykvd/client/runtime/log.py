"""The logger `pykvd.client`. `logging` is imported for the first line: programs start sooner."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    from logging import Logger


class _Silent:
    def __getattr__(self, _level: str) -> object:
        return lambda *_: None


@cache
def logger() -> Logger:
    """The logger; it is silent until the program configures `logging`."""
    try:
        import logging  # noqa: PLC0415
    except ImportError:  # Python is exiting, and a finalizer releases a lock
        return cast("Logger", _Silent())

    found = logging.getLogger("pykvd.client")
    found.addHandler(logging.NullHandler())
    return found

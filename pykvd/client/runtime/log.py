"""The logger `pykvd.client`; `logging` is imported on first use, so programs start sooner."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    from logging import Logger


class _Silent:
    """A logger that discards everything, for when `logging` can no longer be imported."""

    def __getattr__(self, _level: str) -> object:
        return lambda *_: None


@cache
def logger() -> Logger:
    """Return the client's logger, which is silent until the program configures `logging`."""
    try:
        import logging  # noqa: PLC0415
    except ImportError:  # Python is exiting, and a finalizer releases a lock
        return cast("Logger", _Silent())

    found = logging.getLogger("pykvd.client")
    found.addHandler(logging.NullHandler())
    return found

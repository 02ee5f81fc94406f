"""The logger `pykvd.client`. `logging` is imported for the first line: programs start sooner."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from logging import Logger


@cache
def logger() -> Logger:
    """The logger; it is silent until the program configures `logging`."""
    import logging  # noqa: PLC0415

    found = logging.getLogger("pykvd.client")
    found.addHandler(logging.NullHandler())
    return found

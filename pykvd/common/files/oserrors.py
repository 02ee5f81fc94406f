"""Formats errors of the operating system as Go's programs do."""

from __future__ import annotations

import errno
from contextlib import contextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator
    from os import PathLike


def reason(error: OSError) -> str:
    """The system's text in lower case; other texts unchanged."""
    return error.strerror.lower() if error.strerror else str(error)


@contextmanager
def naming(path: PathLike[str]) -> Iterator[None]:
    """Let the error of a failed write, which names no file, say which disk is full."""
    try:
        yield
    except OSError as error:
        if error.errno == errno.ENOSPC and not error.filename:
            error.filename = str(path)
        raise


def opening(error: OSError) -> str:
    """The file that cannot be opened, and why; only the reason if the error names no file."""
    return f"open {error.filename}: {reason(error)}" if error.filename else reason(error)

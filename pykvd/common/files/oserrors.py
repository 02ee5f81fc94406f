"""Formats errors of the operating system as Go's programs do."""

from __future__ import annotations

import errno
from contextlib import contextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator
    from os import PathLike


def reason(error: OSError) -> str:
    """Return an OSError's system message in lower case, or else the error's own text."""
    return error.strerror.lower() if error.strerror else str(error)


@contextmanager
def naming(path: PathLike[str]) -> Iterator[None]:
    """Add `path` to a "no space" error that names no file, to show which disk is full."""
    try:
        yield
    except OSError as error:
        if error.errno == errno.ENOSPC and not error.filename:
            error.filename = str(path)
        raise


def opening(error: OSError) -> str:
    """The file that cannot be opened, and why; only the reason if the error names no file."""
    return f"open {error.filename}: {reason(error)}" if error.filename else reason(error)

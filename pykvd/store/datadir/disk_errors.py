"""Tells LMDB's errors of the system from damage, and finds their cause when LMDB does not say.

LMDB reports a write that fits only in part as "Input/output error", though the disk is full.
"""

import errno
import mmap
import os
import resource
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import lmdb

from pykvd.store.mvcc.backend.contents import WRONG_CONTENT

#: Bytes to write as a test for free space: more than a failed write could leave over.
PROBE_BYTES = 1 << 20


class StoreFailedError(Exception):
    """The store could not be written; the text says why."""


def explained(error: BaseException, member: Path) -> BaseException:
    """Return `error`, or a clearer one if the cause of an LMDB error can still be found.

    `member` is the directory that has the store below it.
    """
    if not isinstance(error, lmdb.Error) or isinstance(error, lmdb.MemoryError):
        return error
    try:
        reason = _limit(member) or _disk_shortage(member)
    except OSError:  # the store is gone
        return error
    return StoreFailedError(f"{reason} ({error})") if reason else error


@contextmanager
def system_errors(file: Path) -> Iterator[None]:
    """Raise OSError for an error of LMDB that says nothing about the content of its file."""
    try:
        yield
    except lmdb.Error as error:
        if isinstance(error, WRONG_CONTENT):
            raise
        number: int = getattr(error, "code", 0) or _number_in(str(error))
        if isinstance(error, lmdb.MemoryError | lmdb.MapFullError):
            number = errno.ENOMEM
        elif number == errno.EIO:
            number = _write_error(file.parent) or number
        if number <= 0:  # one of LMDB's own limits
            raise OSError(f"{file}: {error}") from error
        raise OSError(number, os.strerror(number), str(file)) from error


def _number_in(text: str) -> int:
    """The system's error with which a text ends, or 0: the errors of lmdb 2 have no `code`."""
    return next((each for each in errno.errorcode if text.endswith(f": {os.strerror(each)}")), 0)


def _limit(member: Path) -> str:
    """The system's "file too large" text if the store has reached RLIMIT_FSIZE, else empty."""
    limit, _ = resource.getrlimit(resource.RLIMIT_FSIZE)
    sizes = (path.stat().st_size for path in member.glob("db/*/data.mdb"))
    reached = limit != resource.RLIM_INFINITY and max(sizes, default=0) + mmap.PAGESIZE > limit
    return _words(errno.EFBIG) if reached else ""


def _disk_shortage(directory: Path) -> str:
    """The text of `_write_error`; empty if there is none."""
    return _words(number) if (number := _write_error(directory)) else ""


def _write_error(directory: Path) -> int:
    """The system's error when a small file is written as a test; 0 if that works."""
    try:
        with tempfile.TemporaryFile(dir=directory) as file:
            file.write(os.urandom(PROBE_BYTES))  # zeros may be compressed away
    except OSError as error:
        return error.errno or errno.EIO
    return 0


def _words(number: int) -> str:
    return os.strerror(number).lower()

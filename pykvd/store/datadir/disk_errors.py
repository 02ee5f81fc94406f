"""Tells whether an LMDB error comes from the operating system or from damage, and finds its cause.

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

#: The size of the test write that checks for a full disk; it exceeds the space that a failed write
#: could leave free.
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
    # The store's files are gone, so the cause of the error cannot be found.
    except OSError:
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
        # Without a system error number, the error comes from one of LMDB's own limits.
        if number <= 0:
            raise OSError(f"{file}: {error}") from error
        raise OSError(number, os.strerror(number), str(file)) from error


def _number_in(text: str) -> int:
    """Return the errno whose message ends `text`, or 0; errors of lmdb 2 have only a text."""
    return next((each for each in errno.errorcode if text.endswith(f": {os.strerror(each)}")), 0)


def _limit(member: Path) -> str:
    """The system's "file too large" text if the store has reached RLIMIT_FSIZE, else empty."""
    limit, _ = resource.getrlimit(resource.RLIMIT_FSIZE)
    sizes = (path.stat().st_size for path in member.glob("db/*/data.mdb"))
    reached = limit != resource.RLIM_INFINITY and max(sizes, default=0) + mmap.PAGESIZE > limit
    return _words(errno.EFBIG) if reached else ""


def _disk_shortage(directory: Path) -> str:
    """Return the system's error text if a test write to the directory fails, else an empty text."""
    return _words(number) if (number := _write_error(directory)) else ""


def _write_error(directory: Path) -> int:
    """The system's error when a small file is written as a test; 0 if that works."""
    try:
        with tempfile.TemporaryFile(dir=directory) as file:
            # Write random bytes, because a file system may compress zeros and need no space for
            # them.
            file.write(os.urandom(PROBE_BYTES))
    except OSError as error:
        return error.errno or errno.EIO
    return 0


def _words(number: int) -> str:
    return os.strerror(number).lower()

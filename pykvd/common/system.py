"""Differences between Linux and macOS, and a check that the machine fits the file layout."""

import errno
import os
import struct
import sys
from contextlib import suppress

from pykvd.common.platforms import WINDOWS

if not WINDOWS:
    import fcntl

#: Errors of file systems that have no F_FULLFSYNC, such as SMB.
_UNSUPPORTED = {errno.ENOTSUP, errno.EINVAL, errno.ENOTTY}


class UnsupportedMachineError(OSError):
    """The store cannot be used on this machine."""


def check_machine() -> None:
    """Raise UnsupportedMachineError unless LMDB's pages have the layout that pykvd reads."""
    bits = 8 * struct.calcsize("P")
    if bits != 64 or sys.byteorder != "little":
        raise UnsupportedMachineError(
            f"this is a {bits}-bit {sys.byteorder}-endian machine: pykvd's store needs a 64-bit "
            "little-endian one, such as x86-64 or arm64. The client library runs here"
        )


def sync_file(descriptor: int) -> None:
    """Make a file or a directory durable. Raises OSError."""
    # On macOS fsync(2) leaves the data in the drive's cache.
    if not WINDOWS and (full := getattr(fcntl, "F_FULLFSYNC", 0)):
        try:
            fcntl.fcntl(descriptor, full)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
        else:
            return
    os.fsync(descriptor)  # noqa: TID251 - the one place


def sync_path(path: os.PathLike[str] | str) -> None:
    """As `sync_file`, by name."""
    if WINDOWS and os.path.isdir(path):
        return  # Windows opens no directory, and syncs only what is open for writing
    descriptor = os.open(path, os.O_RDWR if WINDOWS else os.O_RDONLY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def sync_data(descriptor: int) -> None:
    """Make the content and the size of a file durable. Raises OSError."""
    if hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)  # noqa: TID251 - the one place
    else:
        sync_file(descriptor)


def start_writeback(descriptor: int, offset: int) -> None:
    """Have the disk begin on what was just written from `offset` on, to shorten the next sync."""
    # Linux starts writing dirty pages at this advice, and leaves them in the cache.
    if hasattr(os, "posix_fadvise"):
        with suppress(OSError):
            os.posix_fadvise(descriptor, offset, 0, os.POSIX_FADV_DONTNEED)

"""Syncs of files, and a check that the machine fits the file layout."""

import os
import struct
import sys
from contextlib import suppress

from pykvd.common.platforms import open_for_sync, sync_drive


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
    if not sync_drive(descriptor):
        # This is the only place that may call os.fsync; the linter forbids it elsewhere.
        os.fsync(descriptor)  # noqa: TID251


def sync_path(path: os.PathLike[str] | str) -> None:
    """Make a file or a directory durable, given its path. Raises OSError."""
    descriptor = open_for_sync(path)
    if descriptor is None:
        return
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def sync_data(descriptor: int) -> None:
    """Make the content and the size of a file durable. Raises OSError."""
    if hasattr(os, "fdatasync"):
        # This is the only place that may call os.fdatasync; the linter forbids it elsewhere.
        os.fdatasync(descriptor)  # noqa: TID251
    else:
        sync_file(descriptor)


def start_writeback(descriptor: int, offset: int) -> None:
    """Start writing a file's data from `offset` on to disk, to shorten the next sync."""
    # At POSIX_FADV_DONTNEED, Linux starts writing dirty pages, and leaves them in the cache.
    if hasattr(os, "posix_fadvise"):
        with suppress(OSError):
            os.posix_fadvise(descriptor, offset, 0, os.POSIX_FADV_DONTNEED)

"""Writes a large file in synced slices, so that log writes on the same disk wait only briefly."""

import os
from collections.abc import Callable
from pathlib import Path

from pykvd.common.clocks import perf_counter
from pykvd.common.slices import Slices
from pykvd.common.system import start_writeback, sync_data

#: A large file is written in slices, each synced separately. These are the smallest and largest
#: size of a slice, and the seconds that its sync should take.
SLICE_BYTES_MIN = 256 << 10
SLICE_BYTES_MAX = 16 << 20
SLICE_S = 0.01
#: After this many written bytes, ask the kernel to start writing them to disk, so that the disk
#: works while the next bytes are produced.
WRITEBACK_BYTES = 1 << 20
#: Linux's list of mounts, in the format of proc_pid_mountinfo(5).
MOUNTS = Path("/proc/self/mountinfo")
_REMOTE_TYPES = (b"fuse", b"nfs", b"cifs", b"smb", b"9p", b"virtiofs", b"ceph")


class Pacer:
    """Appends to a file in slices and syncs each, so that other writers are not held up.

    The file has `size` bytes already, and is written by its descriptor, or with its object's
    `write`. The owner syncs the last slice. Without `syncs`, writeback is only started early.
    """

    #: The number of syncs that all `Pacer` objects of this process have made, one for each slice of
    #: a file.
    synced = 0

    def __init__(
        self,
        descriptor: int,
        write: Callable[[memoryview], int] | None = None,
        *,
        size: int = 0,
        syncs: bool = True,
    ) -> None:
        self._descriptor = descriptor
        self._write = write
        self._syncs = syncs
        self._size = self._slice_start = self._handed_over = size
        self._slices = Slices(SLICE_BYTES_MIN, SLICE_BYTES_MAX, SLICE_S)

    def write(self, data: bytes | memoryview) -> int:
        """Append all of `data`, and return its length; blocks. Raises OSError."""
        rest = memoryview(data)
        while rest:
            left = self._slice_start + self._slices.size - self._size
            written = self._append(rest[:left] if self._syncs else rest)
            rest = rest[written:]
            self._size += written
            if self._syncs and written == left:
                self._sync()
            elif self._size - self._handed_over >= WRITEBACK_BYTES:
                start_writeback(self._descriptor, self._handed_over)
                self._handed_over = self._size
        return len(data)

    def _append(self, data: memoryview) -> int:
        return self._write(data) if self._write else os.pwrite(self._descriptor, data, self._size)

    def _sync(self) -> None:
        # Make the next `start_writeback` begin after the data that is synced now: it uses
        # POSIX_FADV_DONTNEED, which would drop the synced pages from the page cache.
        self._slice_start = self._handed_over = self._size
        begin = perf_counter()
        sync_data(self._descriptor)
        self._slices.took(perf_counter() - begin)
        Pacer.synced += 1


def is_local(descriptor: int) -> bool:
    """Whether a file is on a local disk, not on NFS or FUSE, where a sync may be an upload.

    Only Linux tells; elsewhere the result is False.
    """
    try:
        mounts = MOUNTS.read_bytes().splitlines()
    except OSError:
        return False
    device = os.fstat(descriptor).st_dev
    number = b"%d:%d" % (os.major(device), os.minor(device))
    types = (each.partition(b" - ")[2] for each in mounts if each.split()[2] == number)
    return not next(types, b"").startswith(_REMOTE_TYPES)

"""Preallocates disk space before a write is accepted, so that a full disk does not end the member.

The blocks lie behind the ends of the log and the store, where no other program can take them, also
between two starts. Ordinary writes must leave a *spare part* of them for starts, deletions and
lease expiries. Claims and locks, which lead to deletions, may take half of the spare part.
"""

import asyncio
import errno
import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path

from pykvd.common.etcd.errors import Failure
from pykvd.common.logs import get_logger
from pykvd.common.logs.repeats import Repeats
from pykvd.common.threads import ThreadPool
from pykvd.store.mvcc.backend.backend import PAGE_FACTOR, Backend
from pykvd.store.mvcc.backend.spool import make_room
from pykvd.store.wal import Wal

#: Bytes of disk that stay preallocated and unused past the end of the log file and of the store's
#: file.
SPARE_BYTES = 4 << 20
#: A compaction copies pages before it frees any. So a quarter of the store's size is reserved for
#: that, up to this many bytes.
COPIED_BYTES_MAX = 128 << 20
#: Disk space is reserved for this many bytes of writes at a time.
CREDIT_BYTES = 256 << 10
_KEEP_SIZE = 1
#: The unit of `st_blocks`.
_BLOCK_BYTES = 512

_log = get_logger("quota")


class Reserve:
    """Preallocates disk blocks for the log and the store, so that accepted writes find room."""

    def __init__(self, wal: Wal, backend: Backend) -> None:
        self._wal = wal
        self._backend = backend
        #: The value that `wal.written_bytes` will have when all accepted writes are in the log.
        self._promised = 0
        #: Bytes that are reserved already, which further writes may take without waiting for the
        #: disk.
        self._credit = 0
        self._reserved_at = (0, 0)
        self.is_disk_full = False
        self._lock = asyncio.Lock()
        self._repeats = Repeats()
        self._thread = ThreadPool(1, "pykvd-reserve")
        wal.may_cut = lambda: free_bytes(wal.directory) >= 2 * SPARE_BYTES

    def take(self, cost: int) -> bool:
        """Take reserved disk space for a write; return False if the write has to `wait`."""
        if cost > self._credit:
            return False
        self._credit -= cost
        return True

    async def wait(self, cost: int, waiting: Callable[[], int], *, spare: bool) -> None:
        """Reserve more disk space for a write and take it. Raises NO_SPACE on a full disk.

        With `spare` the write may use the spare part. If the disk has the room, one job of the
        thread serves all `waiting` bytes.
        """
        async with self._lock:
            if self.take(cost):
                return
            for credit in sorted({CREDIT_BYTES + waiting() - cost, CREDIT_BYTES}, reverse=True):
                if await self._reserve(cost + credit):
                    self._credit = credit
                    self.is_disk_full = False
                    return
            self._credit = 0
            self.is_disk_full = True
            if spare and await self._reserve(cost, spare=True):
                return
        if self._repeats.wants(text := "no space left on device; refusing writes"):
            _log.warn(text, path=self._wal.directory.parent)
        raise Failure.NO_SPACE.error()

    async def refresh(self, revision: int) -> None:
        """Forget reservations for writes that never reached the log, and refill the reserve."""
        async with self._lock:
            self._promised = 0
            self._credit = min(self._credit, CREDIT_BYTES)
            # Deletions, writes through other members and a defragmentation use preallocated disk
            # space without reserving it first. So preallocate again whenever the revision or the
            # store's size has changed.
            if self._reserved_at != (state := (revision, self._backend.size)):
                self._reserved_at = state if await self._reserve(0) else (0, 0)

    async def give_back(self) -> None:
        """Free the disk blocks that are preallocated for the store's file but no longer needed.

        They were reserved while the store was larger, and may be the only room left on a full disk.
        """
        async with self._lock:
            needed = self._pages_for(max(0, self._promised - self._wal.written_bytes)) + SPARE_BYTES
            # Only the store's thread may truncate: beside a commit that makes the file longer, a
            # truncation would cut off the commit's pages.
            await self._backend.read(lambda store: _shrink_allocation(store.contents.file, needed))

    def _pages_for(self, coming: int) -> int:
        """The bytes by which the store's file may grow, with `coming` bytes of further writes."""
        backend = self._backend
        copied = min(backend.size_in_use // 4, COPIED_BYTES_MAX)
        return PAGE_FACTOR * (coming + backend.uncommitted_bytes) + copied

    async def _reserve(self, size: int, *, spare: bool = False) -> bool:
        """Reserve room for `size` more bytes of writes; return whether the disk has the room."""
        written = self._wal.written_bytes
        coming = max(0, self._promised - written) + size
        pages = self._pages_for(coming)
        store = self._backend.environment.contents.file

        def allocate() -> bool:
            make_room(store, coming + pages)
            # Ordinary writes must leave some of the disk free, for the defragmentation that shrinks
            # the store once it is emptied.
            if size and not spare and free_bytes(store) < 2 * SPARE_BYTES:
                return False
            kept = SPARE_BYTES // 2 if spare else SPARE_BYTES
            log = self._wal.last_segment
            return _allocate(log, coming + kept) and _allocate(store, pages + kept)

        if not await asyncio.wrap_future(self._thread.submit(allocate)):
            return False
        self._promised = written + coming
        return True


def free_bytes(path: Path) -> int:
    """Return the free bytes on the disk of a path; a huge number if that is unknown."""
    with suppress(OSError):
        if (usage := shutil.disk_usage(path)).total:
            return usage.free
    return 1 << 62


def _allocate(path: Path, size: int) -> bool:
    # If preallocating fails for another reason than a full disk, go by the free space: the file may
    # have been replaced just now, and not every system has fallocate.
    with suppress(OSError, ImportError, AttributeError), path.open("r+b", buffering=0) as file:
        error = _fallocate()(file.fileno(), os.fstat(file.fileno()).st_size, size)
        if error in {0, errno.ENOSPC, errno.EDQUOT}:
            return not error
    return free_bytes(path) >= 2 * size


def _shrink_allocation(path: Path, size: int) -> None:
    """Shrink the space preallocated past a file's end to `size` bytes, unless that frees little."""
    with suppress(OSError):
        status = path.stat()
        if status.st_blocks * _BLOCK_BYTES > status.st_size + size + CREDIT_BYTES:
            # A truncation to the file's own length frees all blocks behind its end.
            os.truncate(path, status.st_size)
            _allocate(path, size)


@cache
def _fallocate() -> Callable[[int, int, int], int]:
    """Return a wrapper of Linux's fallocate that keeps the file's length and returns errno.

    `os.posix_fallocate` would make the file longer.
    """
    import ctypes  # noqa: PLC0415 - a Python may lack it

    call = ctypes.CDLL(None, use_errno=True).fallocate
    call.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)
    return lambda file, start, size: call(file, _KEEP_SIZE, start, size) and ctypes.get_errno()

"""Temporary files beside the store, for what a slow object store cannot take yet.

They have no names, so a crash leaves nothing behind. They are written on the store's thread.
"""

import os
import shutil
import tempfile
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from io import FileIO
from pathlib import Path

import google_crc32c

from pykvd.common.files.oserrors import reason
from pykvd.common.gotext.numbers import human_bytes
from pykvd.common.system import sync_data
from pykvd.store.archive import ArchiveError
from pykvd.store.mvcc.backend.backend import Backend
from pykvd.store.mvcc.backend.export import PIPE_BYTES, SYNC_BYTES, Export

#: Bytes of the disk that stay free for the log, beside those for the store.
RESERVE_BYTES = 256 << 20
#: A file's space is freed when all of it is uploaded, so the next one begins at this size.
FILE_BYTES = 64 << 20


class SpoolError(ArchiveError):
    """The member's disk has no room for a chunk, or does not give it back."""


class _File:
    """Closed with its last chunk: the thread of a cancelled upload may still be reading one."""

    def __init__(self, directory: Path) -> None:
        file = tempfile.TemporaryFile(dir=directory, buffering=0)  # noqa: SIM115 - as above
        weakref.finalize(self, _close, file).atexit = False
        self.descriptor, self.size = file.fileno(), 0

    def append(self, data: bytes) -> None:
        start = self.size
        while (done := self.size - start) < len(data):
            self.size += os.pwrite(self.descriptor, data[done:], self.size)
        if start // SYNC_BYTES < self.size // SYNC_BYTES:
            sync_data(self.descriptor)  # gigabytes of dirty pages would delay the log's syncs


def _close(file: FileIO) -> None:
    if os.fstat(file.fileno()).st_size > SYNC_BYTES:  # freeing its blocks would block the loop
        threading.Thread(target=file.close, name="pykvd-remove", daemon=True).start()
    else:
        file.close()


class Chunk:
    """Bytes that are in memory until a `Spool` takes them; any thread may read them."""

    def __init__(self, data: bytes) -> None:
        self.size = len(data)
        self._data: bytes | None = data

    @property
    def in_memory(self) -> bool:
        """Whether it is not spooled."""
        return self._data is not None

    def move_to(self, file: _File) -> None:
        """Write it to a file, and free the memory. Raises OSError."""
        data = self.read()
        self._file, self._offset, self._crc = file, file.size, google_crc32c.value(data)
        file.append(data)
        self._data = None

    def read(self) -> bytes:
        """Return the bytes. Raises SpoolError."""
        if (data := self._data) is not None:
            return data
        try:
            data = os.pread(self._file.descriptor, self.size, self._offset)
        except OSError as error:
            raise SpoolError(f"read a temporary file: {reason(error)}") from None
        if google_crc32c.value(data) != self._crc:
            raise SpoolError("a temporary file in the data directory is damaged")
        return data


class Spool:
    """Writes chunks while the disk keeps room for the store to reach `quota`, or to be copied."""

    def __init__(self, directory: Path, backend: Backend, quota: int) -> None:
        self._directory, self._backend, self._quota = directory, backend, quota
        self._newest: Callable[[], _File | None] = lambda: None

    def take(self, chunk: Chunk, following: int = 0) -> None:
        """Move a chunk to the disk, if the `following` bytes will fit too; blocks.

        Raises SpoolError, and the chunk stays in memory.
        """
        reserve = max(self._quota, self._backend.size) + RESERVE_BYTES
        try:
            if shutil.disk_usage(self._directory).free - chunk.size - following < reserve:
                raise SpoolError(f"the data directory's disk must keep {human_bytes(reserve)} free")
            file = self._newest()
            if file is None or file.size >= FILE_BYTES:
                file = _File(self._directory)
                self._newest = weakref.ref(file)
            chunk.move_to(file)
        except OSError as error:
            raise SpoolError(f"write a temporary file: {reason(error)}") from None


class SnapshotReader:
    """Reads an export for an upload. The store grows meanwhile, unless the rest is spooled."""

    def __init__(self, export: Export, backend: Backend) -> None:
        self._export, self._backend = export, backend
        self._source = export.open()
        self._ahead: deque[Chunk] = deque()
        self._lock = threading.Lock()
        self._left = export.size

    def __iter__(self) -> Iterator[bytes]:
        """Yield the pieces; blocks. Raises OSError, SpoolError."""
        missing = self._export.size
        while missing:
            with self._lock:
                if not (self._ahead or self._read_ahead()):
                    raise SpoolError("the upload was ended")
                chunk = self._ahead.popleft()
            missing -= chunk.size
            yield chunk.read()

    def close(self) -> None:
        """Drop what is spooled; an upload that still runs fails."""
        self._ahead.clear()

    def _read_ahead(self) -> Chunk | None:
        if not self._left:
            return None
        chunk = Chunk(self._source.read(PIPE_BYTES))
        self._ahead.append(chunk)
        self._left -= chunk.size
        return chunk

    async def spill(self, spool: Spool) -> None:
        """Spool what is not read yet, and close the export. Raises OSError, SpoolError."""
        while self._left:
            await self._backend.read(lambda _: self._spill_some(spool))
        self._backend.close_export(self._export)

    def _spill_some(self, spool: Spool) -> None:
        """Commits wait for this."""
        for _ in range(SYNC_BYTES // PIPE_BYTES):
            with self._lock:
                chunk = self._read_ahead()
            if chunk:
                spool.take(chunk, self._left)

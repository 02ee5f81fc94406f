"""Temporary files beside the store, for what a slow client, peer or object store cannot take yet.

They have no names, so a crash leaves nothing behind. The loop neither writes nor reads them.
They only borrow their space: `make_room` takes it back for the store and the log.
"""

from __future__ import annotations

import os
import shutil
import tempfile
import threading
import weakref
from contextlib import suppress
from typing import TYPE_CHECKING

import google_crc32c

from pykvd.common.files.oserrors import reason
from pykvd.common.gotext.numbers import human_bytes
from pykvd.common.pacing import Pacer

if TYPE_CHECKING:
    from io import FileIO
    from pathlib import Path

    from pykvd.store.mvcc.backend.backend import Backend

#: Temporary files must leave this many bytes of the disk free. When less than half of that is free,
#: they are evicted.
RESERVE_BYTES = 256 << 20
#: A spool starts a new temporary file at this size, because a file's space is only freed once all
#: of it is read.
FILE_BYTES = 64 << 20
#: A temporary file above this size is closed on a thread, because freeing its blocks would block
#: the event loop.
LARGE_BYTES = 16 << 20
#: If the temporary files have a total byte limit, it is divided among this many large files, so
#: that they take few of the file descriptors reserved for files.
LIMITED_FILES = 8
#: While there are fewer temporary files than this, each response starts its own. A shared file's
#: disk space would stay in use until all responses in it are read.
OWN_FILES = 16
#: The temporary files for clients take at most CLIENT_BYTES, or CLIENT_QUOTAS times the store's
#: quota if that is more.
CLIENT_BYTES = 4 << 30
CLIENT_QUOTAS = 2


class SpoolError(OSError):
    """A chunk cannot be written to a temporary file for lack of room, or cannot be read back."""


class EvictedError(SpoolError):
    """A chunk's temporary file was emptied, because the store needed its disk space."""


class _SpoolFile:
    """A spool's temporary file, which is closed when its last chunk is garbage collected.

    It cannot be closed earlier: the thread of a cancelled reader may still be reading a chunk.
    """

    def __init__(self, directory: Path, *, is_for_clients: bool) -> None:
        # The finalizer closes the temporary file, so it needs no `with` block.
        file = tempfile.TemporaryFile(dir=directory, buffering=0)  # noqa: SIM115
        weakref.finalize(self, _close, file).atexit = False
        self.descriptor = file.fileno()
        self.size = 0
        self._pacer = Pacer(self.descriptor)
        self.device = os.fstat(self.descriptor).st_dev
        self.is_for_clients = is_for_clients
        self.is_evicted = False
        _open_files.add(weakref.ref(self, _open_files.discard))

    def append(self, data: bytes) -> None:
        try:
            self._pacer.write(data)
        finally:
            self.size = os.fstat(self.descriptor).st_size

    def evict(self) -> None:
        self.is_evicted = True
        # A failure to empty the file must not fail the commit that asked for its space.
        with suppress(OSError):
            os.ftruncate(self.descriptor, 0)


#: Weak references to the open temporary files of all spools. Unlike a WeakSet, this set can be
#: copied while another thread adds to it.
_open_files: set[weakref.ref[_SpoolFile]] = set()


def _files_beside(path: Path) -> list[_SpoolFile]:
    files = [file for each in _open_files.copy() if (file := each()) and not file.is_evicted]
    # Ignore an error of the disk here; the next write to the disk reports it.
    with suppress(OSError):
        return [each for each in files if each.device == path.stat().st_dev]
    return []


def borrowed_bytes(path: Path) -> int:
    """Return the bytes of temporary files that `make_room` can free on the disk of a path."""
    return sum(each.size for each in _files_beside(path))


def _lacking_bytes(path: Path) -> int:
    # Ignore an error of the disk here; the next write to the disk reports it.
    with suppress(OSError):
        return RESERVE_BYTES // 2 - shutil.disk_usage(path).free
    return 0


def is_in_the_way(path: Path) -> bool:
    """Return whether temporary files must be evicted just to keep room for the log."""
    return bool(_files_beside(path)) and _lacking_bytes(path) > 0


def make_room(path: Path, size: int = 0) -> None:
    """Evict temporary files until the path's disk has room for the log and `size` bytes.

    The files for clients go first, because a client's request is the cheapest to retry. Blocks.
    """
    if not (files := _files_beside(path)):
        return
    files.sort(key=lambda each: (each.is_for_clients, each.size))
    lacking = size + _lacking_bytes(path)
    while lacking > 0 and files:
        lacking -= files[-1].size
        files.pop().evict()


def _close(file: FileIO) -> None:
    if os.fstat(file.fileno()).st_size > LARGE_BYTES:
        threading.Thread(target=file.close, name="pykvd-remove", daemon=True).start()
    else:
        file.close()


class Chunk:
    """Bytes that stay in memory until a `Spool` moves them to disk; any thread may read them."""

    def __init__(self, data: bytes) -> None:
        self.size = len(data)
        self._data: bytes | None = data

    @property
    def in_memory(self) -> bool:
        """Whether the chunk is still in memory, rather than in a temporary file."""
        return self._data is not None

    def move_to(self, file: _SpoolFile) -> None:
        """Write the chunk to a temporary file, and free its memory. Raises OSError."""
        data = self.read()
        self._crc = google_crc32c.value(data)
        self._offset = file.size
        self._file = file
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
        if self._file.is_evicted:
            raise EvictedError("the disk needs the space of the temporary files")
        if google_crc32c.value(data) != self._crc:
            raise SpoolError("a temporary file in the data directory is damaged")
        return data


class Spool:
    """Moves chunks from memory to temporary files, as long as the disk keeps its reserve free.

    `quota` is the store's quota. The spool for clients has a `limit` for the bytes of all its
    files. Any thread may use a spool.
    """

    def __init__(self, directory: Path, backend: Backend, quota: int, limit: int = 0) -> None:
        self.directory = directory
        self._backend = backend
        self.quota = quota
        self._limit = limit
        self._file_bytes = limit // LIMITED_FILES if limit else FILE_BYTES
        self._files: list[weakref.ref[_SpoolFile]] = []
        self._lock = threading.Lock()

    def take(self, chunk: Chunk, following: int = 0, *, is_first: bool = False) -> None:
        """Move a chunk to a temporary file, if `following` more bytes would fit too; blocks.

        `is_first` says that the chunk begins a response. Raises SpoolError, and the chunk stays in
        memory.
        """
        with self._lock:
            files = [file for each in self._files if (file := each()) and not file.is_evicted]
            try:
                self._check_room(sum(each.size for each in files), chunk.size + following)
                is_apart = is_first and len(files) < OWN_FILES
                if is_apart or not files or files[-1].size >= self._file_bytes:
                    files.append(_SpoolFile(self.directory, is_for_clients=bool(self._limit)))
                    self._files = list(map(weakref.ref, files))
                chunk.move_to(files[-1])
            except SpoolError:
                raise
            except OSError as error:
                raise SpoolError(f"write a temporary file: {reason(error)}") from None
            finally:
                # Clear the list, or an error's traceback would keep the temporary files open
                # through it.
                files.clear()

    def is_disk_short(self) -> bool:
        """Whether the disk lacks room for the log and one more copy of the store."""
        try:
            return shutil.disk_usage(self.directory).free < self._backend.size + RESERVE_BYTES
        # Ignore an error of the disk here; the next write to the disk reports it.
        except OSError:
            return False

    def _check_room(self, used: int, wanted: int) -> None:
        if self._limit and used + wanted > self._limit:
            raise SpoolError(f"temporary files may take only {human_bytes(self._limit)}")
        if shutil.disk_usage(self.directory).free - wanted < RESERVE_BYTES:
            reserve = human_bytes(RESERVE_BYTES)
            raise SpoolError(f"the data directory's disk must keep {reserve} free")


def client_spool(directory: Path, backend: Backend, quota: int) -> Spool:
    """The spool that all clients of a member share."""
    return Spool(directory, backend, quota, max(CLIENT_BYTES, CLIENT_QUOTAS * quota))

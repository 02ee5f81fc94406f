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

#: Bytes of the disk that a spool leaves free. Below half of them its files are evicted.
RESERVE_BYTES = 256 << 20
#: A file's space is freed when all of it is read, so the next one begins at this size.
FILE_BYTES = 64 << 20
#: Freeing the blocks of a larger file would block the loop.
LARGE_BYTES = 16 << 20
#: A spool with a limit needs at most this many larger files, of the descriptors kept for files.
LIMITED_FILES = 8
#: While there are fewer files, each answer begins its own, so that no other keeps its space.
OWN_FILES = 16
#: The files for clients take at most so many bytes, or so many times the quota if that is more.
CLIENT_BYTES = 4 << 30
CLIENT_QUOTAS = 2


class SpoolError(OSError):
    """The member's disk has no room for a chunk, or does not give it back."""


class EvictedError(SpoolError):
    """The store has needed the space of a chunk."""


class _File:
    """Closed with its last chunk: the thread of a cancelled reader may still be reading one."""

    def __init__(self, directory: Path, *, is_for_clients: bool) -> None:
        file = tempfile.TemporaryFile(dir=directory, buffering=0)  # noqa: SIM115 - as above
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
        with suppress(OSError):  # it must not fail a commit
            os.ftruncate(self.descriptor, 0)


#: Of all spools. Unlike a WeakSet it can be copied while another thread adds to it.
_open_files: set[weakref.ref[_File]] = set()


def _files_beside(path: Path) -> list[_File]:
    files = [file for each in _open_files.copy() if (file := each()) and not file.is_evicted]
    with suppress(OSError):  # the next write reports it
        return [each for each in files if each.device == path.stat().st_dev]
    return []


def borrowed_bytes(path: Path) -> int:
    """What `make_room` can free on the disk of a path."""
    return sum(each.size for each in _files_beside(path))


def _lacking_bytes(path: Path) -> int:
    with suppress(OSError):  # as above
        return RESERVE_BYTES // 2 - shutil.disk_usage(path).free
    return 0


def is_in_the_way(path: Path) -> bool:
    """Whether `make_room` would evict a file for the log alone."""
    return bool(_files_beside(path)) and _lacking_bytes(path) > 0


def make_room(path: Path, size: int = 0) -> None:
    """Evict files until the disk of a path has room for the log and `size` bytes; blocks.

    Those for clients go first, because an answer is the cheapest to repeat.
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
    """Writes chunks while the disk keeps its reserve. `quota` is that of the store.

    One for clients has a `limit` for the bytes of all its files. Any thread may use it.
    """

    def __init__(self, directory: Path, backend: Backend, quota: int, limit: int = 0) -> None:
        self.directory = directory
        self._backend = backend
        self.quota = quota
        self._limit = limit
        self._file_bytes = limit // LIMITED_FILES if limit else FILE_BYTES
        self._files: list[weakref.ref[_File]] = []
        self._lock = threading.Lock()

    def take(self, chunk: Chunk, following: int = 0, *, is_first: bool = False) -> None:
        """Move a chunk to the disk, if the `following` bytes will fit too; blocks.

        `is_first` if it begins an answer. Raises SpoolError, and the chunk stays in memory.
        """
        with self._lock:
            files = [file for each in self._files if (file := each()) and not file.is_evicted]
            try:
                self._check_room(sum(each.size for each in files), chunk.size + following)
                is_apart = is_first and len(files) < OWN_FILES
                if is_apart or not files or files[-1].size >= self._file_bytes:
                    files.append(_File(self.directory, is_for_clients=bool(self._limit)))
                    self._files = list(map(weakref.ref, files))
                chunk.move_to(files[-1])
            except SpoolError:
                raise
            except OSError as error:
                raise SpoolError(f"write a temporary file: {reason(error)}") from None
            finally:
                files.clear()  # a traceback would keep them open

    def is_disk_short(self) -> bool:
        """Whether the disk lacks room for the log and one more copy of the store."""
        try:
            return shutil.disk_usage(self.directory).free < self._backend.size + RESERVE_BYTES
        except OSError:  # the next write reports it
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

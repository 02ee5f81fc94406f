"""The file in which a process lists what its locks, claims and registrations hold.

The process keeps an `flock` on it. The kernel frees that when the process ends, and not while it is
stopped or cut off, in any container and under any daemon. `reaper` then frees what is listed.
Nothing is synced: what is missing from the list ends with its lease.
"""

from __future__ import annotations

import fcntl
import os
import posix  # the tests of an application may patch `os.fstat`
import struct
import threading
import weakref
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING

from pykvd.client.runtime.forking import PerProcess
from pykvd.client.runtime.log import logger
from pykvd.common import platforms
from pykvd.common.forks import OpenFile, close_in_forks
from pykvd.common.formats import DAEMON_HOLDINGS

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

PREFIX = f"holdings-{DAEMON_HOLDINGS}-"
#: One record of the file of held locks: a lease id, and the revision that created one of its keys,
#: or 0 for the whole lease.
RECORD = struct.Struct("<qq")
#: The record of a released lock is overwritten only once the file has this many records. The delay
#: is needed because the client counts a lock as released a moment before the server has freed it.
RECORDS = 64

#: The open files of held locks, which may outlive their clients.
_files: set[_LockFile] = set()


class OwnedLocks(PerProcess):
    """Lists a client's locks in a file, so that the daemon frees them if the process dies.

    Each process makes its own file when it first holds something.
    """

    def __init__(self, home: Path) -> None:
        """Prepare to keep the file of held locks in `home`, the daemon's folder."""
        self._home = home
        super().__init__()

    def _begin(self) -> None:
        self._lock = threading.Lock()
        self._file: _LockFile | None = None
        self._has_warned = False

    def add(self, lease_id: int, revision: int, has_ended: Callable[[], bool]) -> None:
        """Record a held lock in the file, so that the daemon frees it if this process dies.

        The lock is a lease, or that lease's key created at `revision`. Implements
        `Engine.on_owned`.
        """
        self._check_process()
        try:
            with self._lock:
                while self._file is None or self._file.fileno() < 0:
                    with suppress(BlockingIOError):
                        # Retry if the daemon removed the new file before this process locked it.
                        self._file = _LockFile(self._home)
                        self._finalizer = weakref.finalize(self, self._file.close)
                        self._finalizer.atexit = False
                self._file.write(RECORD.pack(lease_id, revision), has_ended)
        except OSError as error:
            if not self._has_warned:
                self._has_warned = True
                logger().warning("if this process dies, its locks last for their ttl: %s", error)

    def close(self) -> None:
        """Remove the file that lists this client's locks, unless a lock is still held.

        The lock's holder may work on after the close.
        """
        self._check_process()
        with self._lock:
            file, self._file = self._file, None
            if file:
                file.close()
                if file.fileno() < 0:
                    self._finalizer.detach()


class _LockFile:
    """One process's file of held locks, which stays `flock`ed while the process lives."""

    def __init__(self, home: Path) -> None:
        self._path = home / f"{PREFIX}{platforms.urandom(8).hex()}"
        self._records: deque[tuple[int, Callable[[], bool]]] = deque()
        descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644)
        self._file = OpenFile(descriptor, posix.fstat(descriptor))
        close_in_forks(self)
        _files.add(self)
        try:
            self._take()
        except OSError:
            self.close()
            raise

    def _take(self) -> None:
        # Ignore a failure, because some file systems have no modes.
        with suppress(OSError):
            # Let the daemon read the file, also if root uses the daemon of another user.
            os.fchmod(self._file.descriptor, 0o644)
        # Use `flock`, because a `lockf` lock ends when the process closes any descriptor of the
        # file, as it would when copying the folder.
        fcntl.flock(self._file.descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if not self._path.exists():
            raise BlockingIOError

    def fileno(self) -> int:
        """The file's descriptor; -1 once it is closed, even by an application's own `os.close`."""
        return self._file.descriptor if self._file.is_open() else -1

    def write(self, record: bytes, has_ended: Callable[[], bool]) -> None:
        number = self._free_number()
        self._records.append((number, has_ended))
        os.pwrite(self._file.descriptor, record, number * RECORD.size)

    def _free_number(self) -> int:
        records = self._records
        for _ in range(len(records) - RECORDS + 1):
            if records[0][1]():
                return records.popleft()[0]
            records.rotate(-1)
        return len(records)

    def close(self) -> None:
        if self._file.descriptor < 0 or self._file.is_inherited:
            return
        if not all(ended() for _, ended in self._records):
            return
        with suppress(OSError):
            self._path.unlink()
        _files.discard(self)
        self._file.close()

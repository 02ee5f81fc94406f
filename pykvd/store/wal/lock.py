"""Lets only one process use a data directory."""

from __future__ import annotations

import fcntl
import os
from contextlib import suppress
from typing import TYPE_CHECKING, Self

from pykvd.common.files import durable, layout, owners, pinned_paths
from pykvd.common.forks import close_in_forks
from pykvd.store.wal.errors import DataDirLockedError

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["DataDirLock"]


class _Lock:
    """An exclusive `flock` on an open file; the kernel frees it when the process ends."""

    def __init__(self, path: Path, descriptor: int) -> None:
        self.path = path
        self._fd = descriptor
        self._pid = os.getpid()
        close_in_forks(self)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            self._close()
            if isinstance(error, BlockingIOError):
                raise DataDirLockedError(path) from None
            raise

    def fileno(self) -> int:
        """The descriptor that holds the lock; -1 after `release`."""
        return self._fd

    def release(self) -> None:
        """Unlock the directory; safe to call twice."""
        if self._fd >= 0:
            if os.getpid() == self._pid:
                # Unlock explicitly: closing the descriptor would not release the lock while forks
                # of this process have copies of it.
                fcntl.flock(self._fd, fcntl.LOCK_UN)
            self._close()

    def _close(self) -> None:
        descriptor, self._fd = self._fd, -1
        os.close(descriptor)


class DataDirLock(_Lock):
    """The lock of `<data_dir>/LOCK`.

    The file stays behind on purpose: removing it would let two processes lock two different files.
    """

    def __init__(self, data_dir: Path, owner: owners.Owner | None = None) -> None:
        """Lock the data directory, creating it (mode 0700) if need be.

        `owner`, if given, becomes the owner of a new lock file; a tool that runs as root passes the
        user who owns the data. Raises `DataDirLockedError`, `OSError`.
        """
        durable.make_directory(data_dir, 0o700)
        path = data_dir / layout.LOCK
        try:
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
        except FileExistsError:
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        else:
            owners.give_file(descriptor, owner)
        super().__init__(path, descriptor)
        self._log_lock: _Lock | None = None
        pinned_paths.pin(path)

    def extend_to(self, wal_dir: Path) -> None:
        """Lock the log's directory too, if its file system has locks. Raises `DataDirLockedError`.

        The lock is on the directory itself, because a file would need space and an owner.
        """
        if not self._log_lock:
            with suppress(OSError):
                self._log_lock = _Lock(wal_dir, os.open(wal_dir, os.O_RDONLY))

    def release(self) -> None:
        """Unlock the directory and its log; safe to call twice."""
        if self._log_lock:
            self._log_lock.release()
        super().release()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

"""Lets only one process use a data directory."""

from __future__ import annotations

import fcntl
import os
from typing import TYPE_CHECKING, Self

from pykvd.common.files import durable, layout, owners, pinned_paths
from pykvd.common.forks import close_in_forks
from pykvd.store.wal.errors import DataDirLocked

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["DataDirLock"]


class DataDirLock:
    """An exclusive `flock` on `<data_dir>/LOCK`; the kernel frees it when the process ends.

    The file stays behind on purpose: removing it would let two processes lock two different files.
    """

    def __init__(
        self, data_dir: Path, owner: owners.Owner | None = None, name: str = layout.LOCK
    ) -> None:
        """Lock the data directory, creating it (mode 0700) if need be.

        A tool names the `owner` of a new file. Raises `DataDirLocked`, `OSError`.
        """
        durable.make_directory(data_dir, 0o700)
        self.path = data_dir / name
        #: The lock of the member's log, if that is elsewhere; it is released with this one.
        self.log_lock: DataDirLock | None = None
        self._pid = os.getpid()
        try:
            self._fd = os.open(self.path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
        except FileExistsError:
            self._fd = os.open(self.path, os.O_RDWR | os.O_CREAT, 0o600)
        else:
            owners.give_file(self._fd, owner)
        close_in_forks(self)
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            self.release()
            raise DataDirLocked(self.path) from None
        pinned_paths.pin(self.path)

    def fileno(self) -> int:
        """The descriptor that holds the lock; -1 after `release`."""
        return self._fd

    def release(self) -> None:
        """Unlock the directory; safe to call twice."""
        if self.log_lock:
            self.log_lock.release()
        if self._fd >= 0:
            if os.getpid() == self._pid:
                # Unlock explicitly: closing the descriptor would not release the lock while forks
                # of this process have copies of it.
                fcntl.flock(self._fd, fcntl.LOCK_UN)
            descriptor, self._fd = self._fd, -1
            os.close(descriptor)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

"""The errors of the log, by who has to act.

`WalDamaged` needs an operator, `WalFailed` (and `WalDiskFull`) ends the process,
`DataDirLockedError` means that another process uses the directory, `WalNotFound` and `WalExists`
are the caller's mistakes.
"""

from __future__ import annotations

from pathlib import Path

from pykvd.common.corruption import DamagedError
from pykvd.common.formats import NewerFormatError

__all__ = [
    "DataDirLockedError",
    "WalDamaged",
    "WalDiskFull",
    "WalError",
    "WalExists",
    "WalFailed",
    "WalNewer",
    "WalNotFound",
]


class WalError(Exception):
    """Base of all errors of this package."""


class WalDamaged(WalError, DamagedError):  # noqa: N818
    """Synced data has changed on disk; the log was not modified."""

    def __init__(self, file: Path, offset: int, reason: str) -> None:
        super().__init__(f"WAL damaged: {file} at byte {offset}: {reason}")
        self.file = Path(file)
        self.offset = offset
        self.reason = reason


class WalNewer(WalError, NewerFormatError):  # noqa: N818
    """A newer pykvd has written to the log, which is intact and was not modified."""


class WalFailed(WalError):  # noqa: N818
    """A write or a sync failed; only data up to the last successful sync is safe.

    The `Wal` cannot be used again: after a failed fsync the kernel may have dropped the dirty pages
    and would report success the next time (Rebello et al., "Can Applications Recover from fsync
    Failures?", ATC 2020), so no call is ever repeated.
    """


class WalDiskFull(WalFailed):
    """A write failed because of a full disk, a quota or the file size limit."""


class WalNotFound(WalError):  # noqa: N818
    """`Wal.open` was called on a directory without log segments."""


class WalExists(WalError):  # noqa: N818
    """`Wal.create` was called on a directory that already has log segments."""


class DataDirLockedError(WalError):
    """Another process holds the data directory."""

    def __init__(self, path: Path) -> None:
        super().__init__(f"data directory is in use by another process: cannot lock {path}")
        self.path = Path(path)
        """What could not be locked."""

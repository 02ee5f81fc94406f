"""The write-ahead log: Raft's persistent state.

`record`, `segment` and `replay` are pure (bytes to values); `log` writes files through the
interface in `filesystem`; `writer` owns the thread; `lock` keeps other processes out of the data
directory.

Each name is loaded when it is first used, so that a tool which only takes the lock loads no log.
"""

from typing import TYPE_CHECKING

from pykvd.common.lazy import loader

if TYPE_CHECKING:
    from pykvd.store.wal.errors import (
        DataDirLockedError,
        WalDamaged,
        WalDiskFull,
        WalError,
        WalExists,
        WalFailed,
        WalNewer,
        WalNotFound,
    )
    from pykvd.store.wal.lock import DataDirLock
    from pykvd.store.wal.log import SEGMENT_BYTES, Wal
    from pykvd.store.wal.record import EntryRecord, HardState, Metadata, Record, Snapshot
    from pykvd.store.wal.replay import Replay, ReplayError
    from pykvd.store.wal.writer import WalWriter

__all__ = [
    "SEGMENT_BYTES",
    "DataDirLock",
    "DataDirLockedError",
    "EntryRecord",
    "HardState",
    "Metadata",
    "Record",
    "Replay",
    "ReplayError",
    "Snapshot",
    "Wal",
    "WalDamaged",
    "WalDiskFull",
    "WalError",
    "WalExists",
    "WalFailed",
    "WalNewer",
    "WalNotFound",
    "WalWriter",
]

_HOMES = {
    "pykvd.store.wal.errors": """
        DataDirLockedError WalDamaged WalDiskFull WalError WalExists WalFailed WalNewer
        WalNotFound
    """,
    "pykvd.store.wal.lock": "DataDirLock",
    "pykvd.store.wal.log": "SEGMENT_BYTES Wal",
    "pykvd.store.wal.record": "EntryRecord HardState Metadata Record Snapshot",
    "pykvd.store.wal.replay": "Replay ReplayError",
    "pykvd.store.wal.writer": "WalWriter",
}

if not TYPE_CHECKING:
    __getattr__ = loader(__name__, _HOMES)

"""The write-ahead log: Raft's persistent state.

`record`, `segment` and `replay` are pure (bytes to values); `log` writes files through the
interface in `filesystem`; `writer` owns the thread; `lock` keeps other processes out of the data
directory.
"""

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

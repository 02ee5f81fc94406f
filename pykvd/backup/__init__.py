"""Backups from Python: the commands of `pykvctl backup`, and `pykvctl snapshot restore`.

    import pykvd.backup

    for stretch in pykvd.backup.list("s3://bucket/cluster"):
        print(stretch.since, stretch.until, stretch.gap)
    pykvd.backup.restore("s3://bucket/cluster", pykvd.backup.Target(data_dir=Path("new.etcd")))

`place` is a directory, as text or `Path`, or an object store URL; `key_file` is what
`--backup-key-file` was given. `at` is a datetime, nanoseconds since the epoch, or an age as a
timedelta. Errors are ArchiveError, and RestoreError for a target that cannot be made.

Start reading at `operations`. A restore goes through `restore_point`, `time_lookup` and
`rebuilding`; `selection` chooses the keys of a partial one, and `later_auth` finds the changes of
users that a whole one undoes. `snapshots` restores a snapshot file, `verifying` reads everything
back, and `pruning` removes old backups. `read_ahead` hides the round trips to an object store.
"""

from pykvd.backup.operations import (
    # `list` is the verb of `pykvctl backup list`, so it may hide the built-in.
    list,  # noqa: A004
    prune,
    read,
    restore,
    retire,
    verify,
)
from pykvd.backup.restore_point import Restored
from pykvd.backup.snapshots import restore_snapshot
from pykvd.backup.verifying import Verified
from pykvd.common.formats import BUMP_REVISION
from pykvd.offline.restore import RestoreError, Target
from pykvd.store.archive import ArchiveError, StoreError
from pykvd.store.archive.timeline import Stretch

__all__ = [
    "BUMP_REVISION",
    "ArchiveError",
    "RestoreError",
    "Restored",
    "StoreError",
    "Stretch",
    "Target",
    "Verified",
    "list",
    "prune",
    "read",
    "restore",
    "restore_snapshot",
    "retire",
    "verify",
]

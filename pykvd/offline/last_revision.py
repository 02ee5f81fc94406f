"""Finds the highest revision that a stopped member, which may be damaged, has given out."""

from contextlib import suppress
from pathlib import Path
from typing import Literal, NamedTuple

from pykvd.common.files import layout
from pykvd.offline.directory import DATA_FILE, stopped_member
from pykvd.offline.snapshot_file import opened, revision_of
from pykvd.offline.verify import ReadOnlyFileSystem
from pykvd.raft import EntryKind
from pykvd.store.apply.commands import Command, decode_commands
from pykvd.store.datadir.founding import APPLIED, BOOTSTRAP_ENTRY
from pykvd.store.mvcc.tables import APPLIED_KEY, META_TABLE
from pykvd.store.wal import Wal

#: The commands that can change keys. Each raises the revision by at most one.
_WRITES = {Command.PUT, Command.DELETE_RANGE, Command.TXN, Command.LEASE_REVOKE}


class LastRevision(NamedTuple):
    """The highest revision that was found. If a part is `unreadable`, there may be higher ones."""

    number: int
    unreadable: Literal["store", "log"] | None = None
    has_served: bool = True
    """False for a member that was restored and never started: no client has seen its revision."""


def last_revision(data_dir: Path, wal_dir: Path | None) -> LastRevision:
    """The highest revision that a stopped member may have given to a client. Never raises.

    This is the store's revision plus the writes that only the log has, as after a crash. It is 0
    without a member.
    """
    found = LastRevision(0, "store" if (data_dir / layout.MEMBER).exists() else None)
    with suppress(Exception), stopped_member(data_dir, wal_dir) as member:
        file = (member.store or member.path) / DATA_FILE
        with opened(file, file.stat().st_size, readonly=True) as store:
            found = LastRevision(revision_of(store), "store")
            applied = APPLIED.unpack(dict(store.table(META_TABLE))[APPLIED_KEY])[0]
        found = LastRevision(found.number, "log")
        log, replay = Wal.open(member.wal, filesystem=ReadOnlyFileSystem())
        log.close()
        if applied == BOOTSTRAP_ENTRY[0] and not replay.entries:
            return LastRevision(found.number, has_served=False)
        writes = 0
        for entry in replay.entries:
            if entry.index > applied and entry.kind != EntryKind.CONF_CHANGE:
                writes += sum(each[0] in _WRITES for each in decode_commands(entry.data))
        return LastRevision(found.number + writes)
    return found

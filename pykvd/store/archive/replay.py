"""Decides how much of each log object lies before the position that is restored."""

from collections.abc import Iterable
from typing import NamedTuple

from pykvd.store.archive.changes import Changes, TableChange, sampled_revision
from pykvd.store.archive.names import Name
from pykvd.store.archive.timeline import RestorePlan
from pykvd.store.mvcc.tables import TIME_TABLE

Entries = dict[tuple[str, bytes], bytes | None]
"""Entries of the small tables by table and key; None deletes."""


class Part(NamedTuple):
    """The part of an archived log that a restore applies: records up to `revision`, table rows."""

    revision: int
    entries: Entries
    is_last: bool = False


class ArchiveReplay:
    """Decides by Raft index which changes of each archived log (format 2) a restore applies."""

    def __init__(self, plan: RestorePlan) -> None:
        self._plan = plan
        self._entry = plan.snapshot.end
        #: Whether the restored users, roles or leases may be from another moment than the restored
        #: keys.
        self.inexact = plan.keys_only
        #: If the result is `inexact`: a nearby revision whose users, roles and leases are known, if
        #: the replay has met one.
        self.known: int | None = None

    def take(self, name: Name, changes: Changes, at: int) -> Part:
        """Return which changes of an archived log to apply to a store at revision `at`."""
        revision = max(at, min(self._plan.revision or name.last, name.last))
        first = self._entry
        last = min(self._plan.entry or name.end, name.end)
        self._entry = last
        wanted = (each for each in changes.tables if first < each.entry <= last)
        times = (each for each in changes.tables if each.table == TIME_TABLE)
        entries = entries_upto(wanted, revision) | entries_upto(times, revision)
        return Part(revision, entries, is_last=last < name.end)


def entries_upto(changes: Iterable[TableChange], limit: int) -> Entries:
    """Return the table rows that result from the changes up to revision `limit`."""
    return {
        (table, key): value
        for revision, table, key, value, _ in changes
        # A row of the table `time` holds a revision and the time of the change after it. The change
        # after `limit` is not restored, so leave out the row for `limit` itself.
        if (sampled_revision(value) < limit if table == TIME_TABLE and value else revision <= limit)
    }

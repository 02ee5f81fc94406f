"""Decides how much of each log object belongs to the moment that is restored."""

from collections.abc import Iterable
from typing import NamedTuple

from pykvd.store.archive import ArchiveError
from pykvd.store.archive.changes import STEP, TABLES, Changes, TableChange, sampled_revision
from pykvd.store.archive.history import Plan
from pykvd.store.archive.names import Name, show_time
from pykvd.store.auth.store import REVISION
from pykvd.store.mvcc.environment import Environment
from pykvd.store.mvcc.errors import UncertainTimeError
from pykvd.store.mvcc.tables import (
    AUTH_TABLE,
    LEASE,
    LEASE_TABLE,
    ROLE_TABLE,
    TIME_TABLE,
    USER_TABLE,
)
from pykvd.store.mvcc.timeline import Timeline

Entries = dict[tuple[str, bytes], bytes | None]
"""Entries of the small tables by table and key; None deletes."""

_AUTH_TABLES = (AUTH_TABLE, USER_TABLE, ROLE_TABLE)


class Part(NamedTuple):
    """The part of a log to apply: records up to `revision`, and `entries`."""

    revision: int
    entries: Entries
    is_last: bool = False


class Replay:
    """Replays format 2, in which every change has its position in the Raft log."""

    def __init__(self, environment: Environment, plan: Plan) -> None:
        self._plan = plan
        self._entry = plan.snapshot.end
        #: All samples of the times of revisions, including those that a compaction dropped.
        self.samples = dict(environment.table(TIME_TABLE))
        #: The time of the last object.
        self.end_ns = plan.snapshot.until
        #: Whether users, roles or leases may be those of another moment.
        self.inexact = plan.keys_only

    def take(self, name: Name, changes: Changes, at: int) -> Part:
        """The part of the next log, when the store is at revision `at`. Raises ArchiveError."""
        self.end_ns = name.until
        for _, table, key, value, _ in changes.tables:
            if table == TIME_TABLE and value:
                self.samples[key] = value
        return self._part(name, changes, at)

    def _part(self, name: Name, changes: Changes, at: int) -> Part:
        revision, time_ns = min(self._plan.revision or name.last, name.last), self._plan.time_ns
        first, last, steps = self._entry, name.end, changes.steps
        for offset in range(0, len(steps), STEP) if time_ns is not None else ():
            if steps[offset] > first and steps[offset + 1] > (time_ns or 0):
                last, revision = steps[offset] - 1, max(at, steps[offset + 2])
                break
        self._entry = last
        wanted = (each for each in changes.tables if first < each.entry <= last)
        times = (each for each in changes.tables if each.table == TIME_TABLE)
        entries = _entries(wanted, revision) | _entries(times, revision)
        return Part(revision, entries, is_last=last < name.end)

    def revision_at(self, time_ns: int, newest: int) -> int:
        """The newest revision at a time by the samples, to a second. Raises ArchiveError."""
        try:
            revision = self.timeline().revision_at(time_ns, newest, self.end_ns)
        except UncertainTimeError:
            raise ArchiveError(
                f"a clock was wrong around {show_time(time_ns)}: name a revision instead"
            ) from None
        if revision is None:
            raise ArchiveError(f"{show_time(time_ns)} is older than the history of the archive")
        return revision

    def timeline(self) -> Timeline:
        """The times of all revisions so far."""
        timeline = Timeline()
        timeline.load(self.samples.items())
        return timeline


class ReplayOfFormat1(Replay):
    """Replays format 1, in which a table change has only a revision.

    The first log of each leader has the tables as it found them, which may be newer than most of
    its records. Where that or a missing time leaves a doubt, the result is `inexact`.
    """

    def __init__(self, environment: Environment, plan: Plan) -> None:
        super().__init__(environment, plan)
        self._tables: Entries = {
            (table, key): value for table in TABLES for key, value in environment.table(table)
        }
        #: The first log of the last leader.
        self._takeover: Name | None = None

    def _part(self, name: Name, changes: Changes, at: int) -> Part:
        if self._is_stale(name, changes, at):
            return Part(at, {})
        revision, time_ns = min(self._plan.revision or name.last, name.last), self._plan.time_ns
        within = time_ns is not None and time_ns < name.until
        if within:
            revision = max(at, self.revision_at(time_ns or 0, name.last))
        is_last = within or revision < name.last
        cleared: Entries = dict.fromkeys(self._tables) if changes.complete else {}
        cleared = {key: None for key in cleared if key[0] in TABLES}
        if changes.complete:
            self._takeover = name
            if is_last and self._differs(cleared | _entries(changes.tables, at), {}):
                if revision == name.first and not within:
                    return Part(at, {}, is_last=True)  # the last state that is known to have it
                self.inexact = True
        entries = cleared | _entries(changes.tables, max(revision, name.first))
        if within:
            earlier = max(revision - 1, name.first if changes.complete else 0)
            before = cleared | _entries(changes.tables, earlier) if revision > at else {}
            self.inexact |= self._differs(entries, before)
        self._tables |= entries
        return Part(revision, entries, is_last)

    def _is_stale(self, name: Name, changes: Changes, at: int) -> bool:
        """Whether a deposed leader wrote this log: its successor's logs have all that is in it."""
        if name.last > at:
            return False
        key, takeover = (AUTH_TABLE, REVISION), self._takeover
        present = self._tables.get(key) or b"0"
        if int(_entries(changes.tables, at).get(key) or present) < int(present):
            return True
        return bool(
            takeover and not changes.complete and takeover.since <= name.since < takeover.until
        )

    def _differs(self, one: Entries, other: Entries) -> bool:
        """Whether two sets of changes lead to different users, roles or leases."""
        return any(
            _effect(key, one, self._tables) != _effect(key, other, self._tables)
            for key in one | other
        )


def _effect(key: tuple[str, bytes], changes: Entries, tables: Entries) -> object:
    """What a restore keeps of an entry of users, roles or leases after some changes."""
    value = changes[key] if key in changes else tables.get(key)
    if key[0] == LEASE_TABLE and isinstance(value, bytes):
        return LEASE.unpack(value)[0]
    return value if key[0] in _AUTH_TABLES else None


def _entries(changes: Iterable[TableChange], limit: int) -> Entries:
    """The result of the table changes up to a revision."""
    return {
        (table, key): value
        for revision, table, key, value, _ in changes
        # A sample has the time of the change after its revision.
        if (sampled_revision(value) < limit if table == TIME_TABLE and value else revision <= limit)
    }

"""Decides how much of each log object lies before the position that is restored."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from pykvd.store.archive.changes import TABLES, Changes, TableChange, sampled_revision
from pykvd.store.archive.history import Plan
from pykvd.store.archive.names import Name
from pykvd.store.auth.store import REVISION
from pykvd.store.mvcc.environment import Environment
from pykvd.store.mvcc.tables import (
    AUTH_TABLE,
    LEASE,
    LEASE_TABLE,
    ROLE_TABLE,
    TIME_TABLE,
    USER_TABLE,
)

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

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._entry = plan.snapshot.end
        #: Whether users, roles or leases may be those of another moment.
        self.inexact = plan.keys_only
        #: Then a revision close by of which they are known, if the replay has met one.
        self.known: int | None = None

    def take(self, name: Name, changes: Changes, at: int) -> Part:
        """The part of the next log, when the store is at revision `at`."""
        revision = max(at, min(self._plan.revision or name.last, name.last))
        first, last = self._entry, min(self._plan.entry or name.end, name.end)
        self._entry = last
        wanted = (each for each in changes.tables if first < each.entry <= last)
        times = (each for each in changes.tables if each.table == TIME_TABLE)
        entries = _entries(wanted, revision) | _entries(times, revision)
        return Part(revision, entries, is_last=last < name.end)


class ReplayOfFormat1(Replay):
    """Replays format 1, in which a table change has only a revision.

    The first log of each leader has the tables as it found them, which may be newer than most of
    its records. Where that or a loose position leaves a doubt, the result is `inexact`.
    """

    def __init__(self, plan: Plan, environment: Environment) -> None:
        super().__init__(plan)
        self._tables: Entries = {
            (table, key): value for table in TABLES for key, value in environment.table(table)
        }
        #: The last log that had all tables.
        self._takeover: Name | None = None
        #: The previous log, whose table changes the next one may repeat.
        self._previous = Changes((), (), [])

    def take(self, name: Name, changes: Changes, at: int) -> Part:
        """The part of the next log, when the store is at revision `at`."""
        loose = self._plan.loose and name == self._plan.logs[-1]
        if self._is_stale(name, changes, at):
            self.inexact |= loose
            return Part(at, {})
        revision = max(at, min(self._plan.revision or name.last, name.last))
        is_last = loose or revision < name.last
        tables, complete = self._news(name, changes)
        cleared: Entries = {key: None for key in self._tables if complete and key[0] in TABLES}
        if complete and is_last and self._hides_changes(cleared, tables, at):
            if revision == at and not loose:
                return Part(at, {}, is_last=True)  # the last state that is known to have it
            self.inexact = True
            self.known = min(at, name.last, key=lambda each: abs(each - revision))
        elif loose:
            before = cleared | _entries(tables, revision - 1) if revision > at else {}
            for made_at, table, key, value, _ in tables:
                if made_at == revision or made_at <= revision == at:
                    entry = table, key
                    after = self._effect(entry, {entry: value})
                    self.inexact |= after != self._effect(entry, before)
        entries = cleared | _entries(tables, revision)
        self._tables |= entries
        return Part(revision, entries, is_last)

    def _news(self, name: Name, changes: Changes) -> tuple[Sequence[TableChange], bool]:
        """A log's table changes without what it repeats, and whether they replace all entries."""
        before, self._previous = self._previous, changes
        if changes.complete:
            self._takeover, previous = name, before.tables if before.complete else []
        else:
            previous = [each for each in before.tables if each.revision >= name.first]
        rest = changes.tables[len(previous) :]
        # Another leader's tables may begin alike, but they end with the times of later revisions.
        is_other = any(each.table == TIME_TABLE and each.revision <= name.first for each in rest)
        if previous and changes.tables[: len(previous)] == previous and not is_other:
            return rest, False
        return changes.tables, changes.complete

    def _hides_changes(self, cleared: Entries, tables: Sequence[TableChange], at: int) -> bool:
        """Whether a new leader's tables show that something changed at an unknown revision."""
        found = cleared | _entries(tables, at)
        granted = {each.key for each in tables if each.table == LEASE_TABLE and each.value}
        ended = {each.key for each in tables if each.table == LEASE_TABLE} - granted
        return any(self._effect(key, found) != self._effect(key, {}) for key in found) or any(
            not self._tables.get((LEASE_TABLE, key)) for key in ended
        )

    def _is_stale(self, name: Name, changes: Changes, at: int) -> bool:
        """Whether a deposed leader wrote this log: its successor's logs have all that is in it."""
        if name.last > at:
            return False
        key, takeover = (AUTH_TABLE, REVISION), self._takeover
        present = self._tables.get(key) or b"0"
        if int(_entries(changes.tables, at).get(key) or present) < int(present):
            return True
        if takeover is None or changes.complete:
            return False
        if not name.since:
            return takeover.last == at
        return takeover.last == at and takeover.since <= name.since < takeover.until

    def _effect(self, key: tuple[str, bytes], changes: Entries) -> object:
        """What a restore keeps of an entry of users, roles or leases after some changes."""
        value = changes[key] if key in changes else self._tables.get(key)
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

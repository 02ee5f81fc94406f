"""Reads the frozen format 1, whose names have revisions but no entries of the Raft log.

Users, roles and leases change without a new revision. So a log may begin and end at the same
revision, and among the objects that end at one revision the timestamps have to serve as sequence
numbers. From 0.4.0 on its writers kept the timestamps in order whatever the clock did.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby

from pykvd.common.formats import BUMP_REVISION
from pykvd.store.archive.changes import (
    TABLES,
    Changes,
    Step,
    TableChange,
    first_after,
    sampled_revision,
)
from pykvd.store.archive.names import Name, ObjectKind
from pykvd.store.archive.replay import ArchiveReplay, Entries, Part, entries_upto
from pykvd.store.archive.timeline import (
    Archived,
    Read,
    RestorableTimeline,
    RestorePlan,
    Run,
    connected,
)
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.errors import UncertainTimeError
from pykvd.store.mvcc.revision_times import RESOLUTION_NS, TOLERANCE_NS
from pykvd.store.mvcc.tables import (
    AUTH_TABLE,
    LEASE_TABLE,
    ROLE_TABLE,
    TIME_TABLE,
    USER_TABLE,
    LeaseRow,
)


def is_keyless(name: Name) -> bool:
    """Return whether an object is a log that changes no key, and so has no new revision."""
    return name.kind is ObjectKind.LOG and name.first == name.last


class TimelineOfFormat1(RestorableTimeline):
    """Backups in archive format 1, where a lost object may leave no gap in the revisions."""

    def _ordered(self, objects: Iterable[Archived]) -> list[Archived]:
        by_time = super()._ordered(objects)
        logs = (each.name for each in reversed(by_time) if each.name.kind is ObjectKind.LOG)
        leaving = {each.first: each for each in logs if not is_keyless(each)}
        #: Archived logs that change no key, and that their timestamps fail to order among the other
        #: objects that end at the same revision.
        self._unplaced: set[Name] = set()
        ordered: list[Archived] = []
        for revision, members in groupby(by_time, lambda each: each.name.last):
            group = list(members)
            names = [each.name for each in group]
            if not _in_order(names, leaving.get(revision)):
                group.sort(key=lambda each: is_keyless(each.name))
                if sum(each.span[0] == revision for each in names) > 1:
                    self._unplaced.update(filter(is_keyless, names))
            ordered += group
        return ordered

    def _connected(self) -> Iterator[list[Archived]]:
        """Yield the groups of backup objects with none missing; an unusable one ends a group.

        Revisions alone do not show which changes such an object had.
        """
        part: list[Archived] = []
        for position, each in enumerate(self.objects):
            name = each.name
            if name not in self._bad and name not in self._unplaced:
                part.append(each)
            elif name in self._unplaced or not self._is_repeated(name, position):
                yield from connected(part)
                part = []
        yield from connected(part)

    def _is_repeated(self, name: Name, position: int) -> bool:
        """Return whether a later log repeats all changes of the object `name`."""
        return any(
            later.kind is ObjectKind.LOG
            and later not in self._bad
            and later.first <= name.span[0]
            and (name.kind is ObjectKind.SNAPSHOT or later.since in (name.since, 0))
            for later, _ in self.objects[position + 1 :]
        )

    def orphans(self) -> list[Name]:
        """Return the archived logs whose predecessor is missing, unless release 0.2.0 pruned it.

        The retention of 0.2.0 leaves the logs that end at a snapshot.
        """
        left = {each.name.last for each in self.snapshots}
        return [each for each in super().orphans() if each.last not in left]

    def closest(self, run: Run, revision: int) -> int:
        """Return the revision closest to `revision` at which one of the backups in `run` ends.

        Inside a new leader's first log, the tables may be unknown.
        """
        ends: list[int] = []
        for name, _ in run:
            if self.is_base(name) or self._leads_on(name, ends[-1]):
                ends.append(name.last)
        return min(ends, key=lambda each: abs(each - revision))

    def plan_time(self, run: Run, count: int, point: Name, time_ns: int, read: Read) -> RestorePlan:
        """Choose the snapshot and logs of archive format 1 that restore the state at `time_ns`.

        Raises UncertainTimeError.

        Only a log's `since` says that nothing changed until then.
        """
        base, logs = self.chain(run, count)
        before = run[count - 1].name
        later = {each.name for each in run[count:]}
        whole = [each for each in logs if each not in later]
        log = next((each for each in logs if each in later), None)
        if before == point:
            return RestorePlan(base, whole)
        if log is None:
            return RestorePlan(base, whole, before.last, keys_only=True)
        changes = read(log)
        if time_ns < log.since:
            # The wanted time lies between a snapshot and a log that replaces all users, roles and
            # leases. That log does not show what they were before it, so restore only the keys.
            unknown = changes.complete and point.kind is ObjectKind.SNAPSHOT
            return RestorePlan(base, whole, before.last, keys_only=unknown)
        steps = self.steps(log, changes)
        # A change dated outside its archived log's time span means a wrong clock, so refuse to
        # restore by time. This check is needed because releases before 0.4.0 do not flag a wrong
        # clock in a log's name.
        low = log.since - TOLERANCE_NS
        high = log.until + TOLERANCE_NS + RESOLUTION_NS
        if any(not low <= each.time_ns <= high for each in steps):
            raise UncertainTimeError
        step = first_after(steps, time_ns)
        revision = max(step.before if step else log.last, before.last)
        return RestorePlan(base, [*whole, log], revision, loose=True)

    def steps(self, log: Name, changes: Changes) -> list[Step]:
        """Return the times of a log's changes from its time samples, up to a second late."""
        samples = sorted(
            (sampled_revision(value), int.from_bytes(key))
            for _, table, key, value, _ in changes.tables
            if table == TIME_TABLE and value and log.first <= sampled_revision(value) < log.last
        )
        if log.first < log.last and not (samples and samples[0][0] == log.first):
            samples.insert(0, (log.first, log.since))
        return [Step(0, time_ns + RESOLUTION_NS, before) for before, time_ns in samples]

    def _is_newest(self, name: Name) -> bool:
        return name == self.newest

    def _leads_on(self, name: Name, at: int) -> bool:
        return name.span[0] <= at


def _in_order(names: Sequence[Name], leaving: Name | None) -> bool:
    """Return whether the timestamps of the objects that end at one revision are consistent.

    They must also fit those of `leaving`, the log that leads to the next revisions.
    """
    logs = [each for each in names if each.kind is ObjectKind.LOG]
    keyless = [each for each in logs if is_keyless(each)]
    # Trust the order of the objects' timestamps if any object lacks a start time: only releases
    # that keep their timestamps in order omit the start time.
    if not keyless or not all(each.since for each in (*names, leaving) if each):
        return True
    if any(each.since > each.until for each in keyless):
        return False
    arriving = next((each for each in logs if not is_keyless(each)), None)
    if arriving and (is_keyless(names[0]) or keyless[0].until + TOLERANCE_NS < arriving.since):
        return False
    return not (leaving and leaving.until + TOLERANCE_NS < names[-1].until)


def is_upgrade(child: RestorableTimeline, parent: RestorableTimeline) -> bool:
    """Return whether `child` continues the format 1 backups `parent` after a cluster upgrade.

    The parent must end where the child begins, except for one log of a deposed leader.
    """
    if parent.id.format > 1 or parent.id.cluster_id != child.id.cluster_id:
        return False
    beyond = [name.kind for name, _ in parent.objects if name.last > child.oldest.last]
    return beyond in ([], [ObjectKind.LOG])


def follows(later: RestorableTimeline, timeline: RestorableTimeline) -> bool:
    """Return whether the timeline `later` is the successor of a timeline of format 1.

    A successor continues its revisions, or has raised them in a restore.
    """
    ahead = later.oldest.last - timeline.newest.last
    is_old = later.id.format == 1
    if timeline.id.format > 1 or ahead < 0:
        return False
    if (is_old or not later.snapshots) and later.newest.last == timeline.newest.last:
        # Both timelines end at the same revision. Only their timestamps could order them, so
        # neither counts as the continuation of the other.
        return False
    return later.id.cluster_id == timeline.id.cluster_id or (is_old and ahead >= BUMP_REVISION // 2)


class ReplayOfFormat1(ArchiveReplay):
    """Replays logs of archive format 1, whose changes have a revision but no Raft index.

    The first log of each leader has the tables as it found them, which may be newer than most of
    its records. Where that or a loose position leaves a doubt, the result is `inexact`.
    """

    def __init__(self, plan: RestorePlan, environment: Environment) -> None:
        super().__init__(plan)
        self._tables: Entries = {
            (table, key): value for table in TABLES for key, value in environment.table(table)
        }
        #: The last replayed log that had a full copy of users, roles and leases, as a new leader's
        #: first log does.
        self._takeover: Name | None = None
        #: The previously replayed log; the next log may repeat its changes to users, roles and
        #: leases.
        self._previous = Changes((), (), [])

    def take(self, name: Name, changes: Changes, at: int) -> Part:
        """Return which changes of an archived log to apply to a store at revision `at`."""
        loose = self._plan.loose and name == self._plan.logs[-1]
        if self._is_stale(name, changes, at):
            if loose:
                self.inexact = True
            return Part(at, {})
        revision = max(at, min(self._plan.revision or name.last, name.last))
        is_last = loose or revision < name.last
        tables, complete = self._news(name, changes)
        if not complete:
            # Skip changes to users, roles and leases from before the snapshot, which already
            # includes them. Replaying them could do harm: a deposed leader's log may lack the later
            # changes that undid them.
            base = self._plan.snapshot.last
            tables = [each for each in tables if each.revision >= base or each.table == TIME_TABLE]
        cleared: Entries = {key: None for key in self._tables if complete and key[0] in TABLES}
        if complete and is_last and self._hides_changes(cleared, tables, at):
            if revision == at and not loose:
                # Stop the replay before this log, at the last state that is known to belong to the
                # requested revision.
                return Part(at, {}, is_last=True)
            self.inexact = True
            self.known = min(at, name.last, key=lambda each: abs(each - revision))
        elif loose:
            before = cleared | entries_upto(tables, revision - 1) if revision > at else {}
            for made_at, table, key, value, _ in tables:
                if made_at == revision or made_at <= revision == at:
                    entry = table, key
                    after = self._effect(entry, {entry: value})
                    if after != self._effect(entry, before):
                        self.inexact = True
        entries = cleared | entries_upto(tables, revision)
        self._tables |= entries
        return Part(revision, entries, is_last)

    def _news(self, name: Name, changes: Changes) -> tuple[Sequence[TableChange], bool]:
        """Return the table changes that a log adds to the previous log's, without repetitions.

        Also return whether they replace the complete tables.
        """
        before, self._previous = self._previous, changes
        if changes.complete:
            self._takeover = name
            previous = before.tables if before.complete else []
        else:
            previous = [each for each in before.tables if each.revision >= name.first]
        rest = changes.tables[len(previous) :]
        # A log that begins with the previous log's table changes usually just repeats them, but a
        # log from another leader may begin that way too. Recognize the latter by (time, revision)
        # samples of old revisions among its remaining changes.
        is_other = any(each.table == TIME_TABLE and each.revision <= name.first for each in rest)
        if previous and changes.tables[: len(previous)] == previous and not is_other:
            return rest, False
        return changes.tables, changes.complete

    def _hides_changes(self, cleared: Entries, tables: Sequence[TableChange], at: int) -> bool:
        """Whether a new leader's log shows user, role or lease changes at an unknown revision."""
        found = cleared | entries_upto(tables, at)
        granted = {each.key for each in tables if each.table == LEASE_TABLE and each.value}
        ended = {each.key for each in tables if each.table == LEASE_TABLE} - granted
        return any(self._effect(key, found) != self._effect(key, {}) for key in found) or any(
            not self._tables.get((LEASE_TABLE, key)) for key in ended
        )

    def _is_stale(self, name: Name, changes: Changes, at: int) -> bool:
        """Return whether a deposed leader wrote a log, which its successor's logs make obsolete."""
        if name.last > at:
            return False
        key = (AUTH_TABLE, b"revision")
        takeover = self._takeover
        present = self._tables.get(key) or b"0"
        if int(entries_upto(changes.tables, at).get(key) or present) < int(present):
            return True
        if takeover is None or changes.complete:
            return False
        if not name.since:
            return takeover.last == at
        return takeover.last == at and takeover.since <= name.since < takeover.until

    def _effect(self, key: tuple[str, bytes], changes: Entries) -> object:
        """Return what a restore keeps of a user, role or lease row after `changes`."""
        value = changes[key] if key in changes else self._tables.get(key)
        if key[0] == LEASE_TABLE and isinstance(value, bytes):
            return LeaseRow.decode(value).ttl
        return value if key[0] in (AUTH_TABLE, USER_TABLE, ROLE_TABLE) else None

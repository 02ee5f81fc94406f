"""Finds out what one timeline can restore, from the positions in the names of its objects.

A snapshot and the logs that follow it without a hole are a *run*: every state in it can be
restored. A snapshot also has the past of its keys back to the last compaction, but not that of
users, roles and leases: such revisions are *keys only*.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from functools import cached_property
from itertools import dropwhile
from typing import NamedTuple

from pykvd.store.archive.changes import STEP, Changes, Step, first_after
from pykvd.store.archive.names import Name, ObjectKind, Timeline


class Archived(NamedTuple):
    """An object of the archive and its size in bytes."""

    name: Name
    size: int


Run = list[Archived]
Read = Callable[[Name], Changes]


class Stretch(NamedTuple):
    """A range of revisions, `first` to `last`, that an archive can restore, or a gap in it.

    With `gap` it is the span between two restorable ones: nothing in it can be restored, or only
    the keys if `keys_only`. If not `dated`, a clock was wrong: restore by revision, not by time.
    """

    timeline: Timeline
    """The cluster that made these revisions."""
    first: int
    last: int
    since: int
    """When the span begins, in nanoseconds since 1970."""
    until: int
    """When the span ends, in nanoseconds since 1970."""
    size: int = 0
    """The bytes of its objects in the archive."""
    snapshots: int = 0
    """The number of its snapshots."""
    gap: bool = False
    keys_only: bool = False
    dated: bool = True

    def covers(self, time_ns: int) -> bool:
        """Whether this range of revisions is restorable and its time span includes `time_ns`."""
        return not self.gap and self.since <= time_ns <= self.until


class RestorePlan(NamedTuple):
    """What to read for a restore: a snapshot, then log objects in order, up to a position.

    Restoring stops at `revision` and after `entry` of the Raft log, as far as they are given. With
    `keys_only` the users, roles and leases of that moment are unknown.
    """

    snapshot: Name
    logs: Sequence[Name]
    revision: int | None = None
    entry: int | None = None
    keys_only: bool = False
    loose: bool = False
    """Format 1, which has no entries: it is any one of the last log's states with `revision`."""


class RestorableTimeline:
    """One store's series of snapshots and logs, which works out what to read for a restore.

    There is at least one object. Those in `bad` cannot be read.
    """

    def __init__(self, objects: Iterable[Archived], bad: Container[Name] = ()) -> None:
        self._bad = bad
        self.objects = self._ordered(objects)
        self.snapshots = [each for each in self.objects if each.name.kind is ObjectKind.SNAPSHOT]
        self.logs = [each for each in self.objects if each.name.kind is ObjectKind.LOG]
        #: The timeline's first and last objects, by where they end, whether they can be restored or
        #: not.
        self.oldest = self.objects[0].name
        self.newest = self.objects[-1].name
        self.id = self.newest.timeline

    def _ordered(self, objects: Iterable[Archived]) -> list[Archived]:
        return sorted(objects, key=lambda each: each.name.order)

    @property
    def parent(self) -> int:
        """The number of the timeline that this one follows, or 0."""
        return self.oldest.parent

    def is_base(self, name: Name) -> bool:
        """Return whether an object is a readable snapshot, with which a restore can begin."""
        return name.kind is ObjectKind.SNAPSHOT and name not in self._bad

    @cached_property
    def runs(self) -> list[Run]:
        """The restorable sequences in order: each is a snapshot and its unbroken successors."""
        groups = self._connected()
        runs = (list(dropwhile(lambda each: not self.is_base(each.name), g)) for g in groups)
        return [each for each in runs if each]

    def _connected(self) -> Iterator[list[Archived]]:
        """Yield the groups of consecutive backup objects with no history missing in between."""
        # Drop unreadable logs, but not unreadable snapshots. A snapshot's name gives a span of Raft
        # entries in which nothing changed, so the name alone connects the objects before and after
        # it.
        usable = [
            each
            for each in self.objects
            if each.name.kind is ObjectKind.SNAPSHOT or each.name not in self._bad
        ]
        return connected(usable)

    def orphans(self) -> list[Name]:
        """Return the archived logs that cannot be restored because their predecessor is missing."""
        restorable = {each.name for run in self.runs for each in run}
        found: list[Name] = []
        reach = -1
        for name, _ in self.objects:
            if name.kind is ObjectKind.LOG and name.span[0] > reach and name not in restorable:
                found.append(name)
            reach = max(reach, name.span[1])
        return found

    def plan_revision(self, revision: int) -> RestorePlan | None:
        """Plan the restore of the last state with a revision; None if that is not possible."""
        for run in reversed(self.runs):
            if run[0].name.last <= revision <= run[-1].name.last:
                base, logs = self.chain(run, sum(each.name.last <= revision for each in run))
                return RestorePlan(base, [log for log in logs if log.first <= revision], revision)
        past = (each.name for each in self.snapshots if self.is_base(each.name))
        found = next((each for each in past if each.first <= revision < each.last), None)
        return RestorePlan(found, (), revision, keys_only=True) if found else None

    def plan_time(self, run: Run, count: int, point: Name, time_ns: int, read: Read) -> RestorePlan:
        """Plan the restore of the state at `time_ns`, by finding the last change before it.

        The time lies after the run's first `count` objects, and up to the object `point`.

        Raises UncertainTimeError.
        """
        base, logs = self.chain(run, count)
        before, logs = run[count - 1].name, [each for each in logs if each.start < point.end]
        later = (each for each in logs if each.end > before.end and before != point)
        steps = [e for log in later for e in self.steps(log, read(log)) if e.entry > before.end]
        step = first_after(steps, time_ns) or Step(point.end + 1, 0, point.last)
        revision = min(max(step.before, before.last), point.last)
        return RestorePlan(base, logs, revision, min(step.entry - 1, point.end))

    def steps(self, _log: Name, changes: Changes, /) -> list[Step]:
        """Return the Raft entries that changed something in a log object, with their times."""
        return [Step(*changes.steps[at : at + STEP]) for at in range(0, len(changes.steps), STEP)]

    def closest(self, run: Run, revision: int) -> int:
        """Return the revision closest to `revision` that the backups in `run` surely restore."""
        return min(max(revision, run[0].name.last), run[-1].name.last)

    def plan_newest(self) -> RestorePlan | None:
        """Plan the restore of the newest state; None if an object that it needs is unusable."""
        if not self.runs or not self._is_newest(self.runs[-1][-1].name):
            return None
        return RestorePlan(*self.chain(self.runs[-1], len(self.runs[-1])))

    def _is_newest(self, name: Name) -> bool:
        return name.end == self.newest.end

    def chain(self, run: Run, count: int) -> tuple[Name, list[Name]]:
        """Return the last snapshot among the first `count` backups in `run`, and the later logs."""
        position = max(each for each in range(count) if self.is_base(run[each].name))
        at = run[position].name.span[1]
        logs = []
        for name, _ in run[position + 1 :]:
            if self._leads_on(name, at):
                at = name.span[1]
                if name.kind is ObjectKind.LOG:
                    logs.append(name)
        return run[position].name, logs

    def _leads_on(self, name: Name, at: int) -> bool:
        return name.span[0] <= at < name.span[1]


Lineage = Sequence[RestorableTimeline]


def connected(objects: Sequence[Archived]) -> Iterator[list[Archived]]:
    """Split backup objects, sorted by their ends, wherever none covers some of the history."""
    cuts = [len(objects)]
    start = None
    for position in reversed(range(len(objects))):
        first, end = objects[position].name.span
        if start is not None and end < start:
            cuts.append(position + 1)
        start = first if start is None else min(start, first)
    begin = 0
    for end in reversed(cuts):
        yield list(objects[begin:end])
        begin = end

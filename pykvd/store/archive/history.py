"""Finds out what one history can restore, from the names of its objects alone.

A snapshot and the logs that follow it without a hole are a *run*: every state in it can be
restored. A snapshot also has the past of its keys back to the last compaction, but not that of
users, roles and leases: such revisions are *keys only*.
"""

from collections.abc import Container, Iterable, Iterator, Sequence
from functools import cached_property
from itertools import dropwhile, groupby
from typing import NamedTuple

from pykvd.store.archive import labels
from pykvd.store.archive.names import History, Name, ObjectKind


class Archived(NamedTuple):
    """An object of the archive and its size in bytes."""

    name: Name
    size: int


class Stretch(NamedTuple):
    """Revisions `first` to `last`, each of which can be restored; times are nanoseconds.

    With `gap` it is the span between two restorable ones: nothing in it can be restored, or only
    the keys if `keys_only`. If not `dated`, a clock was wrong: restore by revision, not by time.
    """

    history: History
    first: int
    last: int
    since: int
    until: int
    size: int = 0
    snapshots: int = 0
    gap: bool = False
    keys_only: bool = False
    dated: bool = True

    def covers(self, time_ns: int) -> bool:
        """Whether the span includes this time and is not a gap."""
        return not self.gap and self.since <= time_ns <= self.until


class Plan(NamedTuple):
    """What to read for a restore: a snapshot, then log objects in order.

    Restoring stops at `revision`, or if that is None at `time_ns`; without either everything is
    restored. With `keys_only` the users, roles and leases of that moment are unknown.
    """

    snapshot: Name
    logs: Sequence[Name]
    revision: int | None = None
    time_ns: int | None = None
    keys_only: bool = False


class Point(NamedTuple):
    """The end of an object in a run, and its time if that can be trusted.

    `dated` says whether a restore by time works between the previous point and this one; for the
    first point of a run, at the point itself.
    """

    name: Name
    size: int
    time_ns: int | None
    dated: bool


class RestorableHistory:
    """The objects of one history, in order; there is at least one. `bad` ones cannot be read."""

    def __init__(self, objects: Iterable[Archived], now_ns: int, bad: Container[Name] = ()):
        self.objects = sorted(objects, key=lambda each: each.name.order)
        self.snapshots = [each for each in self.objects if each.name.kind is ObjectKind.SNAPSHOT]
        self.logs = [each for each in self.objects if each.name.kind is ObjectKind.LOG]
        #: The object that ends last, whether it can be restored or not.
        self.newest = self.objects[-1].name
        self.history = self.newest.history
        self._now_ns = now_ns
        self._bad = bad

    @cached_property
    def times(self) -> dict[Name, int | None]:
        """The time of each object; None if it is from a wrong clock."""
        names = [each.name for each in self.objects]
        found = labels.trusted([each.until for each in names], self._now_ns)
        return dict(zip(names, found, strict=True))

    @cached_property
    def begin(self) -> int:
        """The time of the oldest object."""
        return next(filter(None, self.times.values()), self.objects[0].name.until)

    @cached_property
    def until(self) -> int:
        """The time of the newest object."""
        return next(filter(None, reversed(self.times.values())), self.newest.until)

    @property
    def parent(self) -> int:
        """The number of the history that this one has replaced, or 0."""
        return self.objects[0].name.parent

    def _is_base(self, name: Name) -> bool:
        return name.kind is ObjectKind.SNAPSHOT and name not in self._bad

    def _leads_on(self, name: Name) -> bool:
        # The name of a snapshot is enough to know that nothing changed in its span.
        return name.kind is ObjectKind.SNAPSHOT or name not in self._bad

    @cached_property
    def runs(self) -> list[list[Point]]:
        """The runs, in order."""
        groups: list[list[Archived]] = []
        reach = -1
        for each in sorted(self.objects, key=lambda each: each.name.span):
            start, end = each.name.span
            if self._leads_on(each.name):
                if start > reach:
                    groups.append([])
                groups[-1].append(each)
                reach = max(reach, end)
        ordered = (sorted(group, key=lambda each: each.name.order) for group in groups)
        runs = (list(dropwhile(lambda each: not self._is_base(each.name), o)) for o in ordered)
        return [self._points(each) for each in runs if each]

    def _points(self, run: Sequence[Archived]) -> list[Point]:
        times = self.times
        disputed = self._disputed
        undated = [name.span for name, _ in run if name.kind is ObjectKind.LOG and not name.since]
        points = []
        for (before, _), (name, size) in zip([run[0], *run], run, strict=False):
            since, until = times[before], times[name]
            dated = (
                since is not None
                and until is not None
                and not any(low <= until and since <= high for low, high in disputed)
                and not any(low < name.span[1] and before.span[1] < high for low, high in undated)
            )
            points.append(Point(name, size, until, dated))
        return points

    @cached_property
    def _disputed(self) -> list[tuple[int, int]]:
        return labels.disputed([each.until for each in self.times], [*self.times.values()])

    def orphans(self) -> list[Name]:
        """The first log after each hole: the object that it continues is missing."""
        restorable = {point.name for run in self.runs for point in run}
        found: list[Name] = []
        reach = -1
        for name, _ in self.objects:
            if name.kind is ObjectKind.LOG and name.span[0] > reach and name not in restorable:
                found.append(name)
            reach = max(reach, name.span[1])
        # The retention of 0.2.0 leaves the logs that end at a snapshot's revision.
        left = {each.name.last for each in self.snapshots if self.history.format == 1}
        return [each for each in found if each.last not in left]

    def stretches(self) -> Iterator[Stretch]:
        """What can be restored, whole or keys only, in order."""
        before: Stretch | None = None
        for run in self.runs:
            base = run[0].name
            if base.first < base.last or (before and base.first <= before.last):
                first, since = base.first, base.since
                if before and first <= before.last:
                    first, since = before.last, before.until
                span = (first, base.last, min(since, base.until), base.until)
                yield Stretch(self.history, *span, gap=True, keys_only=True)
            for before in self._split(run):
                yield before

    def _split(self, run: Sequence[Point]) -> Iterator[Stretch]:
        """Split a run into dated and undated spans."""
        start = run[0]
        for dated, group in groupby(run, lambda point: point.dated):
            points = list(group)
            end = points[-1]
            yield Stretch(
                self.history,
                start.name.last,
                end.name.last,
                start.time_ns or start.name.until,
                end.time_ns or end.name.until,
                size=sum(each.size for each in points),
                snapshots=sum(self._is_base(each.name) for each in points),
                dated=dated,
            )
            start = end

    def plan_revision(self, revision: int) -> Plan | None:
        """Plan the restore of the last state with a revision; None if that is not possible."""
        for run in reversed(self.runs):
            if run[0].name.last <= revision <= run[-1].name.last:
                base, logs = self._chain(run, sum(each.name.last <= revision for each in run))
                return Plan(base, [each for each in logs if each.first <= revision], revision)
        past = (each.name for each in self.snapshots if self._is_base(each.name))
        found = next((each for each in past if each.first <= revision < each.last), None)
        return Plan(found, (), revision, keys_only=True) if found else None

    def plan_time(self, time_ns: int) -> Plan | None:
        """Plan the restore of the state at a time; None if that is not possible."""
        for run in reversed(self.runs):
            for position in reversed(range(len(run))):
                since, until = run[max(position - 1, 0)].time_ns or 0, run[position].time_ns or 0
                if run[position].dated and since <= time_ns <= until:
                    return self._plan_between(run, position, time_ns)
        for run in self.runs:
            if run[0].dated and run[0].name.since <= time_ns < run[0].name.until:
                is_past = not any(each.covers(time_ns) for each in self.stretches())
                return Plan(run[0].name, (), time_ns=time_ns, keys_only=True) if is_past else None
        return None

    def _plan_between(self, run: Sequence[Point], position: int, time_ns: int) -> Plan:
        """Plan the restore of a time between the point at `position` and the previous one."""
        point = run[position]
        reached = time_ns == point.time_ns
        base, logs = self._chain(run, position + reached)
        if self.history.format > 1:
            logs = [each for each in logs if each.start < point.name.end]
            return Plan(base, logs, time_ns=time_ns)
        # Format 1 does not say whether users changed between the last log and a snapshot.
        unknown = not reached and all(
            each.name.kind is ObjectKind.SNAPSHOT for each in run[position:]
        )
        logs = [each for each in logs if each.since <= time_ns]
        return Plan(base, logs, time_ns=time_ns, keys_only=unknown)

    def plan_newest(self) -> Plan | None:
        """Plan the restore of the newest state; None if no run leads there."""
        if not self.runs or self.runs[-1][-1].name.span[1] < self.newest.span[1]:
            return None
        if self.history.format == 1 and self.runs[-1][-1].name != self.newest:
            return None
        return Plan(*self._chain(self.runs[-1], len(self.runs[-1])))

    def _chain(self, run: Sequence[Point], count: int) -> tuple[Name, list[Name]]:
        """The last snapshot among the first points of a run, and the logs from there to the end."""
        position = max(each for each in range(count) if self._is_base(run[each].name))
        at, logs = run[position].name.span[1], []
        for name, *_ in run[position + 1 :]:
            start, end = name.span
            # In format 1 a log without a new revision may have later changes of leases or users.
            if start <= at and (end > at or self.history.format == 1):
                at = end
                if name.kind is ObjectKind.LOG:
                    logs.append(name)
        return run[position].name, logs

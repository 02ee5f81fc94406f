"""Turns a time into a position in the log. Nothing else that restores looks at a clock's labels.

The names of the objects say between which two of them the time lies, and the steps of the logs
there say before which entry. Where the labels around it do not ascend, the time is refused.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import islice, pairwise
from typing import NamedTuple

from pykvd.backup.rebuilding import Rebuilt, read_log
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.catalog import Catalog, Lineage, refusal
from pykvd.store.archive.changes import STEP, Changes, sampled_revision
from pykvd.store.archive.history import Plan, RestorableHistory, Run
from pykvd.store.archive.labels import Labels
from pykvd.store.archive.names import Name, ObjectKind, show_time
from pykvd.store.archive.objects import Archive
from pykvd.store.mvcc.errors import UncertainTimeError
from pykvd.store.mvcc.tables import TIME_TABLE
from pykvd.store.mvcc.timeline import RESOLUTION_NS, TOLERANCE_NS, Timeline

#: A refusal lists at most this many states.
CANDIDATES_MAX = 8


class Step(NamedTuple):
    """A change: its entry in the Raft log (0 in format 1), its label, the revision before it."""

    entry: int
    time_ns: int
    before: int


class Locator:
    """Finds a time in a lineage. `timeline_of` reads the times of a snapshot's revisions."""

    def __init__(
        self,
        archive: Archive,
        catalog: Catalog,
        lineage: Lineage,
        time_ns: int,
        timeline_of: Callable[[Name], Timeline],
    ) -> None:
        self._archive, self._catalog, self._lineage = archive, catalog, lineage
        self._time_ns = time_ns
        self._timeline_of = timeline_of
        self._labels = Labels(lineage, catalog.now_ns)
        self._runs = [(history, run) for history in lineage for run in history.runs]
        #: The object whose label is the last one before the time.
        self._after: Name | None = None

    def locate(self) -> Plan:
        """Plan the restore of the state at the time. Raises ArchiveError."""
        time_ns = self._time_ns
        if time_ns > self._catalog.now_ns:
            newest = self._lineage[-1].newest.last
            raise refusal(f"{show_time(time_ns)} is in the future", self._lineage, newest)
        places = []
        for history, run in reversed(self._runs):
            for position in reversed(range(len(run))):
                before, name = run[max(position - 1, 0)].name, run[position].name
                period = self._labels.period(before, name)
                if period and period[0] <= time_ns <= period[1]:
                    # A label that was only raised to this time yields to the one that has it.
                    is_raised = min(before.until, name.until) < period[0] == time_ns
                    places.append((is_raised, history, run, position, time_ns == period[1]))
        if places:
            _, history, run, position, reached = min(places, key=lambda each: each[0])
            return self._plan(history, run, position, reached=reached)
        if any(self._crossings()):
            raise self._doubt()
        for _, run in self._runs:
            base = run[0].name
            is_past = self._labels.times[base] and base.since <= time_ns < base.until
            if is_past and (revision := self._in_the_past_of(base)):
                return Plan(base, (), revision, keys_only=True)
        raise self._catalog.lacks(self._lineage, show_time(time_ns), self._closest())

    def confirm(self, plan: Plan, found: Rebuilt) -> None:
        """Refuse the time if the rebuilt store's own samples contradict the archive's labels."""
        base = plan.snapshot
        if self._after == base and found.base_ns > base.until + TOLERANCE_NS:
            raise self._doubt((base.last, base.until, found.base_ns))
        # Format 1 dates changes by samples, and none is taken shortly before one from the future.
        is_sampled = plan.loose and self._after and found.revision > self._after.last
        if is_sampled and not 0 < found.time_ns <= self._time_ns:
            raise self._doubt()

    def _plan(self, history: RestorableHistory, run: Run, position: int, *, reached: bool) -> Plan:
        """Plan for a time at the object at `position`, or between it and the previous one."""
        base, logs = history.chain(run, position + reached)
        before, point = run[position - 1 + reached].name, run[position].name
        self._after = before
        if history.id.format == 1:
            return self._plan_of_format_1(base, logs, run[position + reached :], before, point)
        logs = [each for each in logs if each.start < point.end]
        steps = [
            step
            for log in logs
            if log.end > before.end and not reached
            for step in self._steps(log, read_log(self._archive, log))
            if step.entry > before.end
        ]
        step = self._first_later(steps) or Step(point.end + 1, 0, point.last)
        revision = min(max(step.before, before.last), point.last)
        return Plan(base, logs, revision, min(step.entry - 1, point.end))

    def _plan_of_format_1(
        self, base: Name, logs: Sequence[Name], rest: Run, before: Name, point: Name
    ) -> Plan:
        """The same, where only a log's `since` says that nothing changed until then."""
        later = {each.name for each in rest}
        whole = [each for each in logs if each not in later]
        log = next((each for each in logs if each in later), None)
        if before == point:
            return Plan(base, whole)
        if log is None:
            return Plan(base, whole, before.last, keys_only=True)
        changes = read_log(self._archive, log)
        if self._time_ns < log.since:
            # A log with all tables that begins at a snapshot says nothing of the time before it.
            unknown = changes.complete and point.kind is ObjectKind.SNAPSHOT
            return Plan(base, whole, before.last, keys_only=unknown)
        steps = self._steps(log, changes)
        # Earlier releases did not mark such a log in format 1.
        low, high = log.since - TOLERANCE_NS, log.until + TOLERANCE_NS + RESOLUTION_NS
        if any(not low <= each.time_ns <= high for each in steps):
            raise self._doubt()
        step = self._first_later(steps)
        revision = max(step.before if step else log.last, before.last)
        return Plan(base, [*whole, log], revision, loose=True)

    @staticmethod
    def _steps(log: Name, changes: Changes) -> list[Step]:
        """The steps of a log; in format 1 those that its samples imply, up to a second late."""
        if log.history.format > 1:
            steps = changes.steps
            return [Step(*steps[at : at + STEP]) for at in range(0, len(steps), STEP)]
        samples = sorted(
            (sampled_revision(value), int.from_bytes(key))
            for _, table, key, value, _ in changes.tables
            if table == TIME_TABLE and value and log.first <= sampled_revision(value) < log.last
        )
        if log.first < log.last and not (samples and samples[0][0] == log.first):
            samples.insert(0, (log.first, log.since))
        return [Step(0, time_ns + RESOLUTION_NS, before) for before, time_ns in samples]

    def _first_later(self, steps: Sequence[Step]) -> Step | None:
        """The first step after the time. Raises ArchiveError if an earlier label follows it."""
        time_ns = self._time_ns
        first = next((at for at, each in enumerate(steps) if each.time_ns > time_ns), len(steps))
        if any(each.time_ns < time_ns - TOLERANCE_NS for each in steps[first:]):
            raise self._doubt()
        return steps[first] if steps[first:] else None

    def _in_the_past_of(self, snapshot: Name) -> int | None:
        """The revision at the time by a snapshot's own samples, to a second."""
        try:
            timeline = self._timeline_of(snapshot)
            revision = timeline.revision_at(self._time_ns, snapshot.last, snapshot.until)
        except UncertainTimeError:
            raise self._doubt() from None
        return revision and max(revision, snapshot.first)

    # Refusals

    def _crossings(self) -> Iterator[tuple[Name, Name]]:
        """Successive objects whose labels lie on both sides of the time."""
        for _, run in self._runs:
            for (before, _), (name, _) in pairwise([run[0], *run]):
                low, high = sorted((before.until, name.until))
                if low <= self._time_ns <= high:
                    yield before, name

    def _candidates(self) -> Iterator[tuple[int, int, int]]:
        """The states whose own label and the next one's enclose the time: revision and both."""
        for before, name in islice(self._crossings(), 2 * CANDIDATES_MAX):
            is_log = name.kind is ObjectKind.LOG
            steps = self._steps(name, read_log(self._archive, name)) if is_log else []
            marks = [Step(0, before.until, 0), *steps, Step(0, name.until, name.last)]
            for one, following in pairwise(marks):
                if one.time_ns <= self._time_ns <= following.time_ns:
                    yield max(following.before, before.last), one.time_ns, following.time_ns

    def _doubt(self, *known: tuple[int, int, int]) -> ArchiveError:
        """The error for a time that the labels do not settle, with `known` candidates or all."""
        found = known or list(islice(self._candidates(), CANDIDATES_MAX))
        shown = [f"revision {r} (from {show_time(a)} to {show_time(b)})" for r, a, b in found]
        listed = "; ".join(dict.fromkeys(shown))
        # The shorter a state lasted, the less likely it owes its period to a jump.
        near = min(found, key=lambda each: each[2] - each[1])[0] if found else self._closest()
        reason = f"a clock was wrong around {show_time(self._time_ns)}: name a revision instead"
        reason += f"; candidates by their labels: {listed}" if listed else ""
        return refusal(reason, self._lineage, near)

    def _closest(self) -> int:
        """The revision of the restorable object whose label is closest to the time."""
        names = (each.name for _, run in self._runs for each in run)
        closest = min(names, key=lambda each: abs(each.until - self._time_ns), default=None)
        return closest.last if closest else 0

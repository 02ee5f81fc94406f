"""Turns a time into a position in the Raft log; no other part of a restore uses timestamps.

The names of the objects say between which two of them the time lies, and the steps of the logs
there say before which entry. A time in an undated period is refused.
"""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice, pairwise

from pykvd.backup.rebuilding import Rebuilt
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.catalog import Catalog, has_time, refusal
from pykvd.store.archive.changes import Step
from pykvd.store.archive.names import Name, ObjectKind, show_time
from pykvd.store.archive.objects import Archive, read_log
from pykvd.store.archive.timeline import Lineage, RestorableTimeline, RestorePlan
from pykvd.store.archive.timestamps import periods_of, timestamps_of, trusted
from pykvd.store.mvcc.errors import UncertainTimeError
from pykvd.store.mvcc.revision_times import TOLERANCE_NS, RevisionTimes

#: The error for an uncertain time lists at most this many candidate revisions.
CANDIDATES_MAX = 8


class Locator:
    """Finds the state that a cluster had at a given time, and plans its restore.

    `times_of` reads the times of a snapshot's revisions.
    """

    def __init__(
        self,
        archive: Archive,
        catalog: Catalog,
        lineage: Lineage,
        time_ns: int,
        times_of: Callable[[Name], RevisionTimes],
    ) -> None:
        self._read = partial(read_log, archive)
        self._catalog = catalog
        self._lineage = lineage
        self._time_ns = time_ns
        self._times_of = times_of
        self._periods = periods_of(lineage, catalog.now_ns)
        self._runs = [(timeline, run) for timeline in lineage for run in timeline.runs]
        #: The last object whose timestamp is before the time to restore.
        self._after: Name | None = None

    def locate(self) -> RestorePlan:
        """Plan the restore of the state at the requested time. Raises ArchiveError."""
        if self._time_ns > self._catalog.now_ns:
            newest = self._lineage[-1].newest.last
            raise refusal(f"{show_time(self._time_ns)} is in the future", self._lineage, newest)
        try:
            return self._in_a_run() or self._before_a_run()
        except UncertainTimeError:
            raise self._doubt() from None

    def _in_a_run(self) -> RestorePlan | None:
        """Plan the restore from the last archived object that reliably covers the wanted time."""
        time_ns = self._time_ns
        places = []
        for timeline, run in self._runs:
            for position, (name, _) in enumerate(run):
                before, since, until, dated = self._periods[name]
                if dated and since <= time_ns <= until:
                    # Prefer an archived object whose own timestamp covers the requested time. The
                    # other kind covers it only because its timestamp was moved later, to keep the
                    # objects' timestamps ascending.
                    is_raised = min(before.until, name.until) < since == time_ns
                    if position == 0 and min(name.until, time_ns) < until:
                        is_raised = True
                    # Count the objects in this gapless sequence of a snapshot and its logs that end
                    # at or before the requested time.
                    count = position + 1 if time_ns == until else max(1, position)
                    places.append((is_raised, timeline, run, count, name))
        if not places:
            return None
        _, timeline, run, count, name = min(reversed(places), key=lambda each: each[0])
        self._after = run[count - 1].name
        return timeline.plan_time(run, count, name, time_ns, self._read)

    def _before_a_run(self) -> RestorePlan:
        """Plan a restore of only the keys, from the history inside a later snapshot."""
        if any(self._crossings()):
            raise UncertainTimeError
        time_ns = self._time_ns
        times = trusted(self._lineage, self._catalog.now_ns)
        for base in (run[0].name for _, run in self._runs):
            if times[base] and base.since <= time_ns < base.until:
                stored = self._times_of(base)
                if revision := stored.revision_at(time_ns, base.last, base.until):
                    return RestorePlan(base, (), max(revision, base.first), keys_only=True)
        raise self._catalog.lacks(
            self._lineage, show_time(time_ns), self._closest(), has_time(time_ns)
        )

    def confirm(self, plan: RestorePlan, found: Rebuilt) -> None:
        """Raise if the times stored in the rebuilt store contradict the archive's timestamps."""
        base = plan.snapshot
        if self._after == base and found.base_ns > base.until + TOLERANCE_NS:
            raise self._doubt((base.last, base.until, found.base_ns))
        # Archive format 1 dates changes by the (time, revision) samples that the store records.
        # After a wrong clock has dated a sample in the future, samples are missing. So refuse the
        # restored revision unless it has a sample at or before the requested time.
        is_sampled = plan.loose and self._after and found.revision > self._after.last
        if is_sampled and not 0 < found.time_ns <= self._time_ns:
            raise self._doubt()

    # The methods below build the errors for a time that cannot be restored.

    def _crossings(self) -> Iterator[tuple[RestorableTimeline, Name, Name]]:
        """Yield pairs of successive archived objects whose timestamps enclose the wanted time."""
        stamps = timestamps_of(self._lineage)
        for timeline, run in self._runs:
            for (before, _), (name, _) in pairwise([run[0], *run]):
                low, high = sorted((stamps[before], stamps[name]))
                if low <= self._time_ns <= high:
                    yield timeline, before, name

    def _candidates(self) -> Iterator[tuple[int, int, int]]:
        """Yield each revision that may have been current at the wanted time, and its period."""
        for timeline, before, name in islice(self._crossings(), 2 * CANDIDATES_MAX):
            steps = timeline.steps(name, self._read(name)) if name.kind is ObjectKind.LOG else []
            dated_steps = [Step(0, before.until, 0), *steps, Step(0, name.until, name.last)]
            for one, following in pairwise(dated_steps):
                if one.time_ns <= self._time_ns <= following.time_ns:
                    yield max(following.before, before.last), one.time_ns, following.time_ns

    def _doubt(self, *known: tuple[int, int, int]) -> ArchiveError:
        """Build the error for a requested time that a wrong clock has left without a sure revision.

        The candidates are those in `known`, or else all that can be found.
        """
        found = known or list(islice(self._candidates(), CANDIDATES_MAX))
        shown = [f"revision {r} (from {show_time(a)} to {show_time(b)})" for r, a, b in found]
        listed = "; ".join(dict.fromkeys(shown))
        # Of the revisions that may have been current at the requested time, suggest the one that
        # was current for the shortest period: a long period may be due to a jump of the clock.
        near = min(found, key=lambda each: each[2] - each[1])[0] if found else self._closest()
        reason = f"a clock was wrong around {show_time(self._time_ns)}: name a revision instead"
        reason += f"; candidates by their labels: {listed}" if listed else ""
        return refusal(reason, self._lineage, near)

    def _closest(self) -> int:
        """Return the revision of the restorable object that is dated closest to the time."""
        names = (each.name for _, run in self._runs for each in run)
        closest = min(names, key=lambda each: abs(each.until - self._time_ns), default=None)
        return closest.last if closest else 0

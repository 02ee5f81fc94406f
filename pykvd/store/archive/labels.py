"""Finds out which labels of a cluster's objects can be trusted.

A label is what the writer's clock showed. Where labels descend in the order of the log, a clock was
wrong. If they leave and come back, the fewest that must be dropped are wrong, as are those in the
future. Otherwise either side may be right, and neither is trusted.
"""

from bisect import bisect_right
from collections.abc import Sequence
from itertools import groupby, pairwise

from pykvd.store.archive.history import RestorableHistory
from pykvd.store.archive.names import Name, ObjectKind
from pykvd.store.mvcc.timeline import RESOLUTION_NS, TOLERANCE_NS

#: Successive labels that differ by at most this count as one clock's, even in different terms.
NEAR_NS = 60 * RESOLUTION_NS


class Labels:
    """The labels of histories that follow each other, the oldest first."""

    def __init__(self, lineage: Sequence[RestorableHistory], now_ns: int) -> None:
        names = [each.name for history in lineage for each in history.objects]
        times = _trusted(names, now_ns)
        #: The time of each object; None if it is in doubt. The others never descend.
        self.times = dict(zip(names, times, strict=True))
        groups = groupby(names, lambda name: self.times[name] is None)
        wrong = ([each.until for each in group] for is_wrong, group in groups if is_wrong)
        #: The periods that the labels in doubt claim.
        self._claimed = [(min(each), max(each)) for each in wrong]
        for before, name in pairwise(names):
            is_edge = (self.times[before] is None) != (self.times[name] is None)
            if is_edge and _may_be_one_clock(before, name):
                self._claimed.append((before.until + 1, name.until - 1))
        # A label that goes back a few seconds may come from a clock that is wrong by many more.
        for name in names:
            if self.shown(name) - name.until > RESOLUTION_NS:
                self._claimed.append((name.until, self.shown(name)))
        #: For each object, where the first log begins that is undated and does not end before it.
        self._undated_from: dict[Name, int] = {}
        for history in lineage:
            starts: list[int] = []
            for name, _ in reversed(history.objects):
                if name.kind is ObjectKind.LOG and not 0 < name.since <= name.until + TOLERANCE_NS:
                    starts = [min([*starts, name.span[0]])]
                if starts:
                    self._undated_from[name] = starts[0]

    def shown(self, name: Name) -> int:
        """The time to show for an object, trusted or not."""
        return self.times[name] or name.until

    def period(self, before: Name, name: Name) -> tuple[int, int] | None:
        """The times of two successive objects, or twice of one; None if a clock was wrong there."""
        since, until = self.times[before], self.times[name]
        if since is None or until is None:
            return None
        if any(each.kind is ObjectKind.SNAPSHOT and not each.since for each in (before, name)):
            return None
        start = self._undated_from.get(name)
        if start is not None and (start < name.span[1] or start <= before.span[1]):
            return None
        if any(low <= until and since <= high for low, high in self._claimed):
            return None
        return since, until


def _may_be_one_clock(before: Name, name: Name) -> bool:
    """Whether a clock may have run from one label to the next; a leader marks its own jumps."""
    apart, is_one_leader = name.until - before.until, 0 < before.term == name.term
    return bool(name.since) and apart > 0 and (is_one_leader or apart <= NEAR_NS)


def _trusted(names: Sequence[Name], now_ns: int) -> list[int | None]:
    """The labels, with None for those in doubt.

    A label slightly before the previous one is raised to it: members' clocks differ. The
    writer of an undated object has seen a wrong clock, so there only a second counts as slight.
    """
    times: list[int] = []
    for name in names:
        slight = TOLERANCE_NS if name.since else RESOLUTION_NS
        is_close = times and 0 < times[-1] - name.until <= slight
        times.append(times[-1] if is_close else name.until)
    past = [at for at, time_ns in enumerate(times) if time_ns <= now_ns + TOLERANCE_NS]
    kept = _longest_ascent(times, past)
    found: list[int | None] = [None] * len(times)
    if kept:
        # Labels that are dropped at either end are no excursion: they may be the right ones.
        low = max((times[at] for at in past if at < kept[0]), default=-1)
        high = min((times[at] for at in past if at > kept[-1]), default=times[kept[-1]] + 1)
        for at in kept:
            found[at] = times[at] if low < times[at] < high else None
    return found


def _longest_ascent(times: Sequence[int], positions: Sequence[int]) -> list[int]:
    """The most of the positions whose times do not descend, by patience sorting."""
    ends: list[int] = []
    before: dict[int, int] = {}
    for position in positions:
        length = bisect_right(ends, times[position], key=times.__getitem__)
        before[position] = ends[length - 1] if length else -1
        ends[length : length + 1] = [position]
    found = ends[-1:]
    while found and before[found[-1]] >= 0:
        found.append(before[found[-1]])
    return found[::-1]

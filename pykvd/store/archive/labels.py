"""Finds out which times of a history's objects were read from a wrong clock."""

from bisect import bisect_right
from collections.abc import Sequence
from itertools import groupby

from pykvd.store.mvcc.timeline import TOLERANCE_NS


def trusted(labels: Sequence[int], now_ns: int) -> list[int | None]:
    """Return the labels, in log order, with None for wrong ones; the rest never descend.

    A label is wrong if it is in the future, or among the fewest that must be dropped for the others
    to ascend. A label slightly before the previous one is raised to it: members' clocks differ.
    """
    times: list[int] = []
    for label in labels:
        is_close = times and 0 < times[-1] - label <= TOLERANCE_NS
        times.append(times[-1] if is_close else label)
    # The longest ascending subsequence, by patience sorting: the best end of each length.
    ends: list[int] = []
    before: dict[int, int] = {}
    for position, time_ns in enumerate(times):
        if time_ns <= now_ns + TOLERANCE_NS:
            length = bisect_right(ends, time_ns, key=times.__getitem__)
            before[position] = ends[length - 1] if length else -1
            ends[length : length + 1] = [position]
    found: list[int | None] = [None] * len(times)
    position = ends[-1] if ends else -1
    while position >= 0:
        found[position], position = times[position], before[position]
    return found


def disputed(labels: Sequence[int], times: Sequence[int | None]) -> list[tuple[int, int]]:
    """The periods that successive wrong labels claim; `times` is the result of `trusted`."""
    groups = groupby(zip(labels, times, strict=True), lambda each: each[1] is None)
    wrong = ([label for label, _ in group] for is_wrong, group in groups if is_wrong)
    return [(min(each), max(each)) for each in wrong]

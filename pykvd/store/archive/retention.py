"""Decides which objects of an archive to remove.

No single reading of a clock makes a snapshot old. Its age by the clock is capped by the sum of the
intervals between later snapshots, each counted as at most the usual interval.
"""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from statistics import median_low

from pykvd.config.backup import Keep
from pykvd.store.archive.history import Archived, RestorableHistory
from pykvd.store.archive.names import Name

_NS = 10**9
_HOUR_NS = 3600 * _NS
_DAY_NS = 24 * _HOUR_NS
#: Weeks begin on Monday; the epoch was a Thursday.
_MONDAY_NS = 3 * _DAY_NS
#: The usual interval, where it is not given, is the median of this many recent ones.
_INTERVALS = 8


def to_remove(
    lineage: Sequence[RestorableHistory],
    keep: Keep,
    now_ns: int,
    *,
    every_ns: int = 0,
    waited_ns: int = 0,
) -> list[Archived]:
    """The objects of a lineage that `keep` does not keep, the oldest first.

    Everything needed to restore any moment of the kept time stays, and the last state of each
    identity. `every_ns` is the interval of snapshots; `waited_ns` is the time since the last one,
    by a monotonic clock.
    """
    snapshots = [each.name for line in lineage for each in line.snapshots]
    ages = _ages(snapshots, now_ns, every_ns, waited_ns)
    # Restoring the start of the retention period needs the last snapshot before it.
    base, age = next((each for each in ages if each[1] >= keep.seconds * _NS), (None, 0))
    if base is None:
        return []
    kept = set(_thinned(snapshots, keep, base.until + age))
    found: list[Archived] = []
    for line in lineage:
        if line.history == base.history:
            return found + _before(line, base, kept)
        is_last_state = line.history.format > 1 and line.snapshots
        found += _before(line, line.snapshots[-1].name if is_last_state else None, kept)
    return found


def _before(line: RestorableHistory, base: Name | None, kept: set[Name]) -> list[Archived]:
    """The objects that a restore from `base` does not need; all of them if `base` is None."""
    old = (each for each in line.objects if base is None or each.name.order < base.order)
    return [each for each in old if each.name not in kept]


def _ages(
    snapshots: Sequence[Name], now_ns: int, every_ns: int, waited_ns: int
) -> Iterator[tuple[Name, int]]:
    """Each snapshot with a lower bound on its age, newest first."""
    intervals = [max(0, later.until - each.until) for each, later in pairwise(snapshots)]
    usual = every_ns or median_low(intervals[-_INTERVALS:] or [0])
    age, doubted = waited_ns, False
    for name in reversed(snapshots):
        yield name, min(age, now_ns - name.until)
        interval = intervals.pop() if intervals else 0
        if interval > 2 * usual and not doubted:
            doubted = True  # perhaps a clock jump, with no time passed
        else:
            age += min(interval, usual)


def _thinned(snapshots: Sequence[Name], keep: Keep, now_ns: int) -> Iterator[Name]:
    """The last snapshot of each of the latest hours, days and weeks."""
    periods = ((_HOUR_NS, keep.hourly), (_DAY_NS, keep.daily), (7 * _DAY_NS, keep.weekly))
    for length, count in periods:
        offset = _MONDAY_NS if length > _DAY_NS else 0
        last_of = {(each.until + offset) // length: each for each in snapshots}
        oldest = (now_ns + offset) // length - count
        yield from (each for period, each in last_of.items() if count and period > oldest)

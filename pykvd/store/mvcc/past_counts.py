"""Counts the keys of a range at an old revision without examining each of them.

Every page of a Range reports how many keys follow it, so examining them would make paging
quadratic. The count is derived instead, from whichever is cheaper:

- the present count, and the creations and deletions since the revision;
- a remembered count of nearly the same range, such as that of the page before. The counts of a
  finished revision never change.
"""

from bisect import bisect_left, insort
from collections.abc import Generator, Iterator
from typing import NamedTuple

from pykvd.common.etcd.keyrange import FROM_KEY
from pykvd.store.mvcc.index import CHURN_EVENTS_PER_KEY, Index, Resume
from pykvd.store.mvcc.record import TOMBSTONE

#: The cache of range counts takes at most this many bytes.
KEPT_BYTES = 1 << 20
#: An upper bound for the bytes that one cached count takes, besides its two keys.
COUNT_BYTES = 512

#: Identifies a cached count by its revision and the two bounds of its key range.
_Range = tuple[int, bytes, bytes]


class _Near(NamedTuple):
    """The cached count of a range that is similar to the wanted range.

    Adding `sign` times the number of keys in `gap` gives the wanted count.
    """

    total: int
    sign: int
    gap: Resume


class PastCounts:
    """Counts a range's keys at an old revision, and caches the recent counts of long ranges."""

    def __init__(self) -> None:
        self._counts: dict[_Range, int] = {}
        #: The ranges of `_counts`, sorted: `_by_key` has them as (revision, key, end), `_by_end` as
        #: (revision, end, key).
        self._by_key: list[_Range] = []
        self._by_end: list[_Range] = []
        self._kept_bytes = 0

    def derive(
        self, index: Index, key: bytes, end: bytes, revision: int, step: int
    ) -> Generator[list[bytes], None, int | None]:
        """Derive a range's key count at an old revision, in steps.

        Returns None if counting while the range is read costs no more.
        """
        if (total := self._counts.get((revision, key, end))) is not None:
            return total
        # Estimate the cost of each way to count, as a number of examined keys, and take the
        # cheapest.
        by_reading = index.count_with_deleted(key, end)
        churn_events = index.count_churn_events(revision)
        by_churn = by_reading if churn_events is None else churn_events // CHURN_EVENTS_PER_KEY
        gaps = [(index.count_with_deleted(*n.gap), n) for n in self._near(key, end, revision)]
        by_gap, near = min(gaps, default=(by_reading, None))
        if near and by_gap < min(by_reading, by_churn):
            return (yield from _across_gap(index, near, revision, step))
        if by_churn < by_reading:
            return (yield from _from_present(index, key, end, revision, step))
        return None

    def _near(self, key: bytes, end: bytes, revision: int) -> Iterator[_Near]:
        """Yield the cached counts of the closest ranges that share this range's start or end."""
        for other in _adjacent(self._by_end, (revision, end, key)):
            total = self._counts[revision, other, end]
            yield _Near(total, -1, (other, key)) if other < key else _Near(total, 1, (key, other))
        for other in _adjacent(self._by_key, (revision, key, end)):
            total = self._counts[revision, key, other]
            is_wider = other == FROM_KEY or (end != FROM_KEY and end < other)
            yield _Near(total, -1, (end, other)) if is_wider else _Near(total, 1, (other, end))

    def keep(self, key: bytes, end: bytes, revision: int, total: int) -> None:
        """Remember the count of a range whose key is before its end; the oldest are forgotten."""
        if (revision, key, end) in self._counts:
            return
        self._counts[revision, key, end] = total
        insort(self._by_key, (revision, key, end))
        insort(self._by_end, (revision, end, key))
        self._kept_bytes += COUNT_BYTES + len(key) + len(end)
        while self._kept_bytes > KEPT_BYTES:
            self._forget(*next(iter(self._counts)))

    def _forget(self, revision: int, key: bytes, end: bytes) -> None:
        del self._counts[revision, key, end]
        del self._by_key[bisect_left(self._by_key, (revision, key, end))]
        del self._by_end[bisect_left(self._by_end, (revision, end, key))]
        self._kept_bytes -= COUNT_BYTES + len(key) + len(end)


def _adjacent(ranges: list[_Range], wanted: _Range) -> list[bytes]:
    """Return the other bound of the nearest cached ranges that share one bound with `wanted`."""
    position = bisect_left(ranges, wanted)
    beside = ranges[max(0, position - 1) : position + 1]
    return [each[2] for each in beside if each[:2] == wanted[:2]]


def _across_gap(
    index: Index, near: _Near, revision: int, step: int
) -> Generator[list[bytes], None, int]:
    total = near.total
    rest: Resume | None = near.gap
    while rest is not None:
        (keys, _), rest = index.page_at(*rest, revision, step)
        total += near.sign * len(keys)
        yield []
    return total


def _from_present(
    index: Index, key: bytes, end: bytes, revision: int, step: int
) -> Generator[list[bytes], None, int]:
    # Take the present key count and the list of creations and deletions since the revision without
    # a pause in between, so that no write can make them disagree.
    total = index.count(key, end)
    (ids, keys) = index.churn_events(revision)
    size = step * CHURN_EVENTS_PER_KEY
    is_open = end == FROM_KEY
    for start in range(0, len(ids), size):
        if start:
            yield []
        for position, name in enumerate(keys[start : start + size], start):
            if key <= name and (is_open or name < end):
                total += 1 if ids[position] & TOMBSTONE else -1
    return total

"""Sets of key ranges, for permissions.

Ranges are written as in requests: `(key, range_end)`, where an empty end means the single key and
one zero byte means every key from `key` on.
"""

from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable, Iterator

from pykvd.common.etcd.keyrange import FROM_KEY

Range = tuple[bytes, bytes]


def is_valid(key: bytes, range_end: bytes) -> bool:
    """Whether a range may be granted: it has a key and is not empty."""
    return bool(key) and (not range_end or range_end == FROM_KEY or key < range_end)


class IntervalSet:
    """A union of key ranges, which tells in O(log n) whether it covers a key or a range."""

    __slots__ = ("_begins", "_ends")

    def __init__(self, ranges: Iterable[Range]) -> None:
        # The set's ranges are disjoint, ascending and half-open. An end of None means that the
        # range has no upper bound.
        self._begins: list[bytes] = []
        self._ends: list[bytes | None] = []
        for begin, end in sorted(map(_half_open, ranges), key=lambda interval: interval[0]):
            self._add(begin, end)

    def _add(self, begin: bytes, end: bytes | None) -> None:
        """Join an interval to the last one if they touch, else append it."""
        if not self._begins:
            self._begins = [begin]
            self._ends = [end]
            return
        last = self._ends[-1]
        if last is None:
            return
        if begin > last:
            self._begins.append(begin)
            self._ends.append(end)
        elif end is None or end > last:
            self._ends[-1] = end

    def covers(self, key: bytes, range_end: bytes = b"") -> bool:
        """Whether every key of a range is in the set; an inverted range means its first key."""
        position = bisect_right(self._begins, key) - 1
        if position < 0:
            return False
        end = self._ends[position]
        if end is None:
            return True
        if range_end == FROM_KEY:
            return False
        return key < end and range_end <= end

    def overlaps(self, key: bytes, range_end: bytes) -> bool:
        """Whether any key of a range, which is not empty, is in the set."""
        if self.covers(key):
            return True
        following = bisect_right(self._begins, key)
        return following < len(self._begins) and (
            range_end == FROM_KEY or self._begins[following] < range_end
        )

    def covers_all(self, keys: Collection[bytes]) -> bool:
        """Whether every one of `keys`, which must not be empty, is in the set.

        Usually they share a prefix; then checking the first and the last is enough.
        """
        if self.covers(min(keys), max(keys) + b"\x00"):
            return True
        return all(map(self.covers, keys))

    def covers_ordered(self, keys_from: Callable[[bytes], Iterator[bytes]]) -> bool:
        """Return whether all keys of a sorted collection are in the set, with one search per range.

        `keys_from(start)` yields the collection's keys from `start` on, in order.
        """
        key = next(keys_from(b""), None)
        while key is not None:
            if not self.covers(key):
                return False
            end = self._ends[bisect_right(self._begins, key) - 1]
            key = None if end is None else next(keys_from(end), None)
        return True


def _half_open(interval: Range) -> tuple[bytes, bytes | None]:
    key, range_end = interval
    if not range_end:
        return key, key + b"\x00"
    return key, None if range_end == FROM_KEY else range_end


EVERYTHING = IntervalSet([(b"", FROM_KEY)])

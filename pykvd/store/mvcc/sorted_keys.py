"""A sorted list of keys that adds and removes neighbouring keys together."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Sequence
from itertools import pairwise

from sortedcontainers import SortedList

#: `SortedList` keeps its keys in sublists. Rebuilding a sublist of n keys takes about as long as n
#: / _SPLICED_SHARE single insertions or removals.
_SPLICED_SHARE = 32
#: To count the keys in a range, the lengths of at most this many of `SortedList`'s sublists are
#: added up. A longer range uses `SortedList`'s index of positions. That is avoided if possible,
#: because once the index is built, every insertion and removal has to update it.
_SUMMED_MAX = 256


# The type check is off here because the library sortedcontainers has no type annotations.
class SortedKeys(SortedList):  # type: ignore[misc]
    """A sorted list of distinct keys, with fast bulk insertion and removal.

    The library changes its sublists one key at a time, or rebuilds all of them. Here the keys of
    one sublist are spliced at once, which is twenty times faster for a range of keys.
    """

    def add(self, value: bytes) -> None:
        """Add a key; unlike `SortedList.add`, skip `_expand` when there is nothing for it to do."""
        maxes = self._maxes
        if not maxes:
            super().add(value)
            return
        if value > maxes[-1]:
            position = len(maxes) - 1
            maxes[-1] = value
            sublist = self._lists[position]
            sublist.append(value)
        else:
            position = bisect_left(maxes, value)
            sublist = self._lists[position]
            insort(sublist, value)
        self._len += 1
        if self._index or len(sublist) > 2 * self._load:
            self._expand(position)

    def add_all(self, keys: Sequence[bytes]) -> None:
        """Add ascending keys, of which none is in the list."""
        lists = self._lists
        maxes = self._maxes
        start = 0
        if keys and not lists:
            self.add(keys[0])
            start = 1
        while start < len(keys):
            position = min(bisect_left(maxes, keys[start]), len(lists) - 1)
            end = (
                len(keys)
                if position == len(lists) - 1
                else bisect_left(keys, maxes[position], start)
            )
            if _is_worth_splicing(end - start, lists[position]):
                joined = [*lists[position], *keys[start:end]]
                self._replace(position, joined if keys[start] > maxes[position] else sorted(joined))
            else:
                for key in keys[start:end]:
                    self.add(key)
            start = end

    def remove_all(self, keys: Sequence[bytes]) -> None:
        """Remove ascending keys, which are all in the list."""
        start = 0
        while start < len(keys):
            position = bisect_left(self._maxes, keys[start])
            sublist = self._lists[position]
            end = bisect_right(keys, sublist[-1], start)
            first = bisect_left(sublist, keys[start])
            last = first + end - start
            if _is_worth_splicing(end - start, sublist) and sublist[last - 1] == keys[end - 1]:
                self._replace(position, sublist[:first] + sublist[last:])
            else:
                for key in keys[start:end]:
                    self.remove(key)
            start = end

    def between(self, key: bytes, end: bytes | None, limit: int) -> list[bytes]:
        """The first `limit` keys from `key` on, before `end`; copies slices, not single keys."""
        found: list[bytes] = []
        position = bisect_left(self._maxes, key)
        while position < len(self._lists) and len(found) < limit:
            sublist = self._lists[position]
            start = 0 if found else bisect_left(sublist, key)
            found += sublist[start : start + limit - len(found)]
            if end is not None and found[-1] >= end:
                return found[: bisect_left(found, end)]
            position += 1
        return found

    def count_between(self, key: bytes, end: bytes | None) -> int:
        """Count the keys from `key` up to but not including `end`; None means no upper limit."""
        lists = self._lists
        first = bisect_left(self._maxes, key)
        last = len(lists) if end is None else bisect_left(self._maxes, end)
        if first == len(lists) or (end is not None and end <= key):
            return 0
        count: int
        if last - first > _SUMMED_MAX:
            count = (len(self) if end is None else self.bisect_left(end)) - self.bisect_left(key)
            return count
        count = sum(map(len, lists[first:last])) - bisect_left(lists[first], key)
        if end is not None and last < len(lists):
            count += bisect_left(lists[last], end)
        return count

    def _replace(self, position: int, keys: list[bytes]) -> None:
        """Replace a sublist with these keys, split into sublists of the usual length."""
        count = max(1, len(keys) // self._load)
        bounds = [len(keys) * number // count for number in range(count + 1)]
        parts = [keys[start:end] for start, end in pairwise(bounds) if start < end]
        self._len += len(keys) - len(self._lists[position])
        self._lists[position : position + 1] = parts
        self._maxes[position : position + 1] = [part[-1] for part in parts]
        del self._index[:]
        if len(parts) == 1 and len(keys) <= self._load // 2:
            # The sublist has become short. Remove and re-add one key, because `SortedList.remove`
            # joins a short sublist with its neighbour.
            self.remove(keys[0])
            self.add(keys[0])


def _is_worth_splicing(count: int, sublist: list[bytes]) -> bool:
    """Whether rebuilding a sublist is faster than adding or removing `count` keys one by one."""
    return count > 1 + len(sublist) // _SPLICED_SHARE

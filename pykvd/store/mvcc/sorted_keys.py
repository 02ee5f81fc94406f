"""A sorted list of keys that adds and removes neighbouring keys together."""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence

from sortedcontainers import SortedList


class SortedKeys(SortedList):  # type: ignore[misc]  # the library has no types
    """Distinct keys in order.

    The library changes its sublists one key at a time, or rebuilds all of them. Here the keys of
    one sublist are spliced at once, which is twenty times faster for a range of keys.
    """

    def add_all(self, keys: Sequence[bytes]) -> None:
        """Add ascending keys, of which none is in the list."""
        lists, maxes, start = self._lists, self._maxes, 0
        while start < len(keys):
            place = min(bisect_left(maxes, keys[start]), len(lists) - 1)
            end = len(keys) if place == len(lists) - 1 else bisect_left(keys, maxes[place], start)
            if end - start == 1 or not lists:
                self.add(keys[start])
                start += 1
                continue
            self._replace(place, sorted([*lists[place], *keys[start:end]]))
            start = end

    def remove_all(self, keys: Sequence[bytes]) -> None:
        """Remove ascending keys, which are all in the list."""
        start = 0
        while start < len(keys):
            place = bisect_left(self._maxes, keys[start])
            sublist = self._lists[place]
            end = bisect_right(keys, sublist[-1], start)
            first = bisect_left(sublist, keys[start])
            last = first + end - start
            if end - start > 1 and sublist[last - 1] == keys[end - 1]:
                self._replace(place, sublist[:first] + sublist[last:])
            else:
                for key in keys[start:end]:
                    self.remove(key)
            start = end

    def _replace(self, place: int, keys: list[bytes]) -> None:
        """Put these keys in the place of a sublist, as sublists of the usual length."""
        count = max(1, len(keys) // self._load)
        size = max(1, -(-len(keys) // count))
        parts = [keys[start : start + size] for start in range(0, len(keys), size)]
        self._len += len(keys) - len(self._lists[place])
        self._lists[place : place + 1] = parts
        self._maxes[place : place + 1] = [part[-1] for part in parts]
        del self._index[:]
        if len(parts) == 1 and len(keys) <= self._load // 2:
            # The library's removal joins a short sublist with its neighbour.
            self.remove(keys[0])
            self.add(keys[0])

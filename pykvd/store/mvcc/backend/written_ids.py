"""The ids that a scan of the file must find.

A page whose head has changed can hide its last records from LMDB's cursor, and the checksums of the
others do not show that. The index has the same int objects, so an id costs one pointer.
"""

from bisect import bisect_left, bisect_right
from operator import itemgetter

#: Short lists of ids are joined up to this length. A single list of all ids would take too long to
#: cut or to grow.
JOINED = 1000
_LAST = itemgetter(-1)


class WrittenIds:
    """Remembers which record ids a scan of the file must find, to detect lost records.

    These are the ids of all records after the newest one that was removed.
    """

    def __init__(self) -> None:
        self._lists: list[list[int]] = []

    def add(self, ids: list[int]) -> None:
        """Add ascending ids, which follow all others."""
        if self._lists and len(self._lists[-1]) < JOINED:
            self._lists[-1] += ids
        elif ids:
            self._lists.append(ids.copy())

    def forget(self, last: int) -> None:
        """Drop the ids up to and including `last`."""
        lists = self._lists
        del lists[: bisect_right(lists, last, key=_LAST)]
        if lists:
            del lists[0][: bisect_right(lists[0], last)]

    def missing(self, first: int, last: int, found: list[int]) -> int | None:
        """The lowest id from `first` to `last` that is not in `found`."""
        lists = self._lists
        for at in range(bisect_left(lists, first, key=_LAST), len(lists)):
            ids = lists[at]
            if ids[0] > last:
                break
            expected = ids[bisect_left(ids, first) : bisect_right(ids, last)]
            if expected != found and (lost := set(expected).difference(found)):
                return min(lost)
        return None

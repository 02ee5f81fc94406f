"""Rereads an open store file a slice at a time, to find damage in data that no client reads."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from typing import TYPE_CHECKING

from pykvd.store.mvcc.integrity.store_checksum import RECORDS_DIFFER, StoreChecksum

if TYPE_CHECKING:
    from pykvd.store.mvcc.backend.contents import Contents, Transaction

#: A scrub checks at most this many records at a time, which takes about a millisecond of the
#: store's thread.
SLICE_RECORDS = 1000


class Scrub:
    """One pass over the tables, and over the records that the file has when the pass begins.

    It holds no transaction between its slices, and belongs to the thread that commits.
    """

    def __init__(self, contents: Contents, txn: Transaction) -> None:
        """Begin a pass over the file by checking its small tables. Raises CorruptStoreError."""
        self._contents = contents
        #: How much work checking the small tables took, in the unit of one `step` over the records.
        self.table_slices = sum(2 for _ in contents.check_tables(txn))
        self._next = 0
        self._last = contents.newest(txn)
        #: The checksum that the records still to be checked, from `_next` to `_last`, had when they
        #: were written.
        self._left = contents.store_checksum(txn)

    def step(self, txn: Transaction) -> bool:
        """Check the next slice; returns whether it was the last. Raises CorruptStoreError."""
        if self._left is None:
            return True
        found, self._next = self._contents.sum_slice(txn, self._next, self._last, SLICE_RECORDS)
        self._left = self._left.without(found)
        if self._next <= self._last:
            return False
        if self._left != StoreChecksum():
            raise self._contents.damaged(RECORDS_DIFFER)
        return True

    def removed(self, ids: list[int], parts: list[int]) -> None:
        """Deduct records that a commit has removed from the checksum that the scrub expects.

        `ids` ascend, and `parts` has each record's share of the checksum.
        """
        if self._left:
            ahead = parts[bisect_left(ids, self._next) : bisect_right(ids, self._last)]
            self._left = self._left.without(StoreChecksum(len(ahead), sum(ahead)))

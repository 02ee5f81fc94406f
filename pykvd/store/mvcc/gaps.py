"""The revisions that restores have skipped, because the old cluster may have given them out.

A restore takes the store from the backup's revision S to a far higher revision R with two ordinary
records. At R-1 it puts a *marker*, a key whose value is S, and at R it deletes the marker. The
revisions from S+1 to R-3 are the *gap*. The history up to S stays, and the file format is
unchanged, so even an older release starts at R.

    ... S | S+1 ... R-3 | R-2 | R-1 | R | R+1 ...
          |   the gap   |       put   delete

The revisions of the gap count as compacted, with the compact revision R-2: a client that asks for
one may have seen data that are lost. Even S+1 counts, although a client that saw only S may ask for
it. The reason is that etcd's Go client resumes a watch that has had no events at the last revision
seen, not the next. So a request for S+1 may come from a client that saw the lost S+1.

A cluster also skips revisions in this way at its first start after a restore or --force-new-cluster
(`apply/recoveries.py`). Two gaps without a write between them count as one.
"""

from typing import TYPE_CHECKING, NamedTuple

from pykvd.common.etcd.keyrange import prefix_end
from pykvd.common.formats import RESTORE_MARKER, REVISION_DIGITS, marker_key
from pykvd.store.mvcc.record import (
    FRESH,
    MAIN_SHIFT,
    TOMBSTONE,
    encode_key_value,
    encode_tombstones,
)
from pykvd.store.mvcc.record_parsing import parse

if TYPE_CHECKING:
    from pykvd.store.mvcc.backend.backend import Backend
    from pykvd.store.mvcc.index import Index

#: The smallest R - S (see the module's docstring) for which S+1 lies in the gap.
SMALLEST_BUMP = 4


class Gap(NamedTuple):
    """A restore skipped the revisions between `before` and `after`; both have the same keys."""

    before: int
    after: int

    @property
    def restored(self) -> int:
        """The revision at which the restored cluster began, which deleted the marker."""
        return self.after + 2


class Gaps:
    """The gaps of one store, and the arithmetic of revisions that leaves them out."""

    def __init__(self, found: list[Gap]) -> None:
        #: The gaps, oldest first.
        self.all: list[Gap] = []
        for gap in found:
            self.add(gap)

    def add(self, gap: Gap) -> None:
        """Add the newest gap; join it to the previous gap if no client has written between them."""
        if self.all and self.all[-1].restored == gap.before:
            gap = Gap(self.all.pop().before, gap.after)
        self.all.append(gap)

    def end_of(self, revision: int) -> int:
        """The revision after the gap that `revision` is in; 0 if it is in none."""
        for gap in self.all:
            if gap.before < revision < gap.after:
                return gap.after
        return 0

    def resumed_from(self, revision: int) -> int:
        """`revision`, or if it was skipped, the revision at which the recovered cluster began."""
        inside = (gap.restored for gap in self.all if gap.before < revision < gap.after)
        return next(inside, revision)

    def skipped_since(self, revision: int) -> int:
        """How many of the revisions above `revision` were skipped."""
        return sum(max(0, gap.after - 1 - max(gap.before, revision)) for gap in self.all)

    def count_back(self, revision: int, count: int) -> int:
        """The revision `count` revisions before `revision`, not counting skipped ones."""
        found = revision - count
        for gap in reversed(self.all):
            if found < gap.after <= revision:
                found -= gap.after - gap.before - 1
        return found


def marker_records(before: int, restored: int) -> list[tuple[int, bytes]]:
    """The two records, with their ids, that raise a store's revision from `before`."""
    put = restored - 1
    key = marker_key(restored)
    return [
        (put << MAIN_SHIFT | FRESH, encode_key_value(key, put, put, 1, str(before).encode(), 0)),
        (restored << MAIN_SHIFT | TOMBSTONE, encode_tombstones([key])[0]),
    ]


def find_gaps(index: "Index", backend: "Backend") -> Gaps:
    """Find the gaps of a loaded store.

    A marker counts only if the store has no record between the revision in its value and the
    marker. So a marker that a client or `make-mirror` has written skips nothing.
    """
    found = []
    for key in index.deleted(RESTORE_MARKER, prefix_end(RESTORE_MARKER)):
        record_id = index.past[key][0]
        value = parse(backend.get(record_id)).value if record_id & FRESH else b""
        if value.isdigit() and len(value) <= REVISION_DIGITS:
            gap = Gap(int(value), (record_id >> MAIN_SHIFT) - 1)
            if gap.before + 1 < gap.after:
                following, _ = backend.slice_since((gap.before + 1) << MAIN_SHIFT, 1, 1)
                if following == [record_id]:
                    found.append(gap)
    return Gaps(sorted(found))

"""A running checksum of everything ever written, for comparing members.

Members apply the same entries in the same order, so the sequence of their records' bytes is the
same, whatever the commits. If the CRC of that sequence up to a revision is equal, two members agree
on all of it. It takes one call per commit, on the store's thread, and no reading. A difference
never disappears, so a later comparison finds it too.

Two digests can be compared only if they started at the same record: those of members that were
bootstrapped together, or that got their store from each other.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from functools import reduce
from struct import Struct
from typing import NamedTuple

import google_crc32c

from pykvd.store.mvcc.integrity.store_checksum import STEP_RECORDS
from pykvd.store.mvcc.record import MAIN_SHIFT

#: The running CRC of all records is remembered at intervals of this many revisions.
STEP = 1024
#: How many past CRCs are remembered. Two members can be compared while one lags by fewer revisions
#: than these CRCs span.
REMEMBERED = 512
#: How many of the remembered CRCs are sent to other members for a comparison.
OFFERED = 16

#: From this average record size on, one CRC call for each record costs less than joining the
#: records for a single call.
_UNJOINED_BYTES = 1024
_STATE = Struct(">QQI")


class CrcCheckpoint(NamedTuple):
    """The checksum of all records up to a revision."""

    revision: int
    crc: int


class Digest:
    """A running CRC of all records that were ever written, by which members are compared.

    `origin` is the first record's revision, 0 before there is one. The store's thread writes the
    digest; another thread may read `at` and `newest`.
    """

    # A CrcCheckpoint is immutable, so it is safe as a default argument.
    def __init__(self, origin: int = 0, last: CrcCheckpoint = CrcCheckpoint(0, 0)) -> None:  # noqa: B008
        self.origin = origin
        self.newest = last
        """The checksum after the last commit, which always ends with a complete revision."""
        self._checkpoints: dict[int, int] = {}

    @classmethod
    def decode(cls, data: bytes) -> "Digest":
        """Decode a digest from its entry in the table `meta`."""
        origin, revision, crc = _STATE.unpack(data)
        return cls(origin, CrcCheckpoint(revision, crc))

    def encode(self) -> bytes:
        """Encode the digest, to be stored in the same transaction as the records that it covers."""
        return _STATE.pack(self.origin, *self.newest)

    def extend(self, ids: Sequence[int], records: Sequence[bytes]) -> None:
        """Add the records of a commit: at least one, ids ascending, complete revisions."""
        first = ids[0] >> MAIN_SHIFT
        last = ids[-1] >> MAIN_SHIFT
        self.origin = self.origin or first
        crc = self.newest.crc
        start = 0
        # The CRC is remembered at the end of every block of STEP revisions. Compute each block's
        # end from the next record, instead of counting through the blocks: after a restore,
        # billions of revisions may lie between two records.
        while start < len(ids):
            revision = ids[start] >> MAIN_SHIFT
            boundary = revision - revision % STEP + STEP - 1
            if boundary > last:
                break
            end = bisect_right(ids, ((boundary + 1) << MAIN_SHIFT) - 1, start)
            crc, start = _extend(crc, records[start:end]), end
            self._remember(boundary, crc)
        self.newest = CrcCheckpoint(last, _extend(crc, records[start:]))

    def _remember(self, revision: int, crc: int) -> None:
        self._checkpoints[revision] = crc
        if len(self._checkpoints) > REMEMBERED:
            del self._checkpoints[next(iter(self._checkpoints))]

    @property
    def checkpoints(self) -> list[CrcCheckpoint]:
        """Return the latest (revision, checksum) pairs, for a comparison with another member."""
        remembered = list(self._checkpoints.items())[-OFFERED:]
        return [*(CrcCheckpoint(*each) for each in remembered), self.newest]

    def at(self, revision: int) -> int | None:
        """The checksum up to a revision, or None if it is not remembered."""
        newest = self.newest
        return newest.crc if newest.revision == revision else self._checkpoints.get(revision)


class Recount:
    """Computes a digest anew from the stored records, to find out whether they have changed.

    That is only possible while compaction has not removed any record that the digest covers.
    """

    def __init__(self, recorded: Digest, compact_revision: int) -> None:
        self._recorded = recorded
        self._first = recorded.origin << MAIN_SHIFT
        self._possible = recorded.origin > max(compact_revision, 0)
        self._found = CrcCheckpoint(0, 0)

    def add(self, ids: Sequence[int], records: Sequence[bytes]) -> None:
        """Add the next records."""
        if self._possible:
            covered = records[bisect_left(ids, self._first) :]
            self._found = CrcCheckpoint(ids[-1] >> MAIN_SHIFT, _extend(self._found.crc, covered))

    @property
    def difference(self) -> str:
        """Describe how the recomputed checksum differs from the stored one; empty if it does not.

        The text is also empty if that is unknown.
        """
        found = self._found
        recorded = self._recorded
        if not self._possible or found == recorded.newest:
            return ""
        return (
            f"the checksum of revisions {recorded.origin} to {found.revision} is {found.crc:08x}, "
            f"where {recorded.newest.crc:08x} up to {recorded.newest.revision} was written"
        )


def _extend(crc: int, records: Sequence[bytes]) -> int:
    for start in range(0, len(records), STEP_RECORDS):
        part = records[start : start + STEP_RECORDS]
        if sum(map(len, part)) < _UNJOINED_BYTES * len(part):
            part = [b"".join(part)]
        crc = reduce(google_crc32c.extend, part, crc)
    return crc

"""A checksum of the records that are in the file now, checked before the file is copied.

The digest covers what compaction has removed too, so it cannot be computed anew. This one is a sum
of the records' ids and CRCs: a commit adds what it writes and subtracts what it removes.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from struct import Struct
from typing import NamedTuple

from google_crc32c import value as crc32c

SEAL_KEY = b"seal"
#: Records and bytes that are summed at once: a millisecond or two, and few reads of the disk.
STEP_RECORDS = 2000
STEP_BYTES = 256 << 10

_FORMAT = Struct(">QQ")
_MASK = (1 << 64) - 1


class Seal(NamedTuple):
    """The number of records and their checksum."""

    records: int = 0
    total: int = 0

    def encode(self, digest: bytes) -> bytes:
        """Encode for the table `meta`, which has `digest` after the same commit."""
        return _FORMAT.pack(*self) + digest

    @classmethod
    def decode(cls, data: bytes, records: int, digest: bytes) -> "Seal | None":
        """Read back what `encode` wrote; None if it is not for a file with these two values.

        A program that does not know the seal changes one of them when it writes or removes records.
        """
        if len(data) < _FORMAT.size or data[_FORMAT.size :] != digest:
            return None
        seal = cls(*_FORMAT.unpack_from(data))
        return seal if seal.records == records else None

    def changed(self, ids: Sequence[int], values: Iterable[bytes], sign: int = 1) -> "Seal":
        """The seal with these records, or without them if `sign` is -1."""
        added = sign * (sum(ids) + sum(map(crc32c, values)))
        return Seal(self.records + sign * len(ids), (self.total + added) & _MASK)

    def without(self, other: "Seal") -> "Seal":
        """The seal without the records of another."""
        return Seal(self.records - other.records, (self.total - other.total) & _MASK)


def total(records: Iterable[tuple[int, bytes]]) -> Seal:
    """The seal of all the records."""
    return deque(sums(records), maxlen=1)[0]


def sums(records: Iterable[tuple[int, bytes]]) -> Iterator[Seal]:
    """Yield the running seal after each step; the last one covers all records."""
    seal, size = Seal(), 0
    ids: list[int] = []
    values: list[bytes] = []
    for record_id, value in records:
        ids.append(record_id)
        values.append(value)
        size += len(value)
        if size >= STEP_BYTES or len(ids) >= STEP_RECORDS:
            seal, size, ids, values = seal.changed(ids, values), 0, [], []
            yield seal
    yield seal.changed(ids, values)

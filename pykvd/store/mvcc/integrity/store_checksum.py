"""A checksum of the records that are in the file now.

The digest covers what compaction has removed too, so it cannot be computed anew. This one is a sum:
a commit adds what it writes and subtracts what it removes. It has the ids of all records, so that
none can go missing, and the CRCs of those that have no checksum of their own.
"""

from collections.abc import Iterable, Mapping, Sequence
from struct import Struct
from typing import NamedTuple

from google_crc32c import value as crc32c

from pykvd.store.mvcc.tables import DIGEST_KEY

STORE_CHECKSUM_KEY = b"seal"
RECORDS_DIFFER = "stored records differ from their checksum"
#: Records and bytes that are summed at once: a millisecond or two, and few reads of the disk.
STEP_RECORDS = 2000
STEP_BYTES = 256 << 10
#: `Digest.encode` before the first record.
NO_DIGEST = bytes(20)

_FORMAT = Struct(">QQ")
_MASK = (1 << 64) - 1


class StoreChecksum(NamedTuple):
    """The number of records and their checksum."""

    records: int = 0
    total: int = 0

    def encode(self, digest: bytes) -> bytes:
        """Encode for the table `meta`, which has `digest` after the same commit."""
        return _FORMAT.pack(*self) + digest

    @classmethod
    def decode(cls, data: bytes, records: int, digest: bytes) -> "StoreChecksum | None":
        """Read back what `encode` wrote; None if it is not for a file with these two values.

        A program without this checksum changes one of them when it writes or removes records.
        """
        if len(data) < _FORMAT.size or data[_FORMAT.size :] != digest:
            return None
        checksum = cls(*_FORMAT.unpack_from(data))
        return checksum if checksum.records == records else None

    def changed(
        self, ids: Sequence[int], values: Iterable[bytes], sign: int = 1
    ) -> "StoreChecksum":
        """The checksum with these ids and the CRCs of `values`, or without them if `sign` is -1."""
        added = sign * (sum(ids) + sum(map(crc32c, values)))
        return StoreChecksum(self.records + sign * len(ids), (self.total + added) & _MASK)

    def plus(self, other: "StoreChecksum") -> "StoreChecksum":
        """The checksum with the records of another."""
        return StoreChecksum(self.records + other.records, (self.total + other.total) & _MASK)

    def without(self, other: "StoreChecksum") -> "StoreChecksum":
        """The checksum without the records of another."""
        return StoreChecksum(self.records - other.records, (self.total - other.total) & _MASK)


def stored_checksum(meta: Mapping[bytes, bytes], records: int) -> StoreChecksum | None:
    """The checksum in the table `meta` of a file with this many records; None if it has none."""
    return StoreChecksum.decode(
        meta.get(STORE_CHECKSUM_KEY, b""), records, meta.get(DIGEST_KEY) or NO_DIGEST
    )

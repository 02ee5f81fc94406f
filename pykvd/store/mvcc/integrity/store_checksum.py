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
#: The most records and bytes that are checksummed at once; they take a millisecond or two, and few
#: reads of the disk.
STEP_RECORDS = 2000
STEP_BYTES = 256 << 10
#: The encoded `Digest` of a store that has no record yet.
NO_DIGEST = bytes(20)

_FORMAT = Struct(">QQ")
_MASK = (1 << 64) - 1


class StoreChecksum(NamedTuple):
    """The number of records and their checksum."""

    records: int = 0
    total: int = 0

    def encode(self, digest: bytes) -> bytes:
        """Encode the checksum for the table `meta`, tied to the same commit's running CRC."""
        return _FORMAT.pack(*self) + digest

    @classmethod
    def decode(cls, data: bytes, records: int, digest: bytes) -> "StoreChecksum | None":
        """Decode a stored checksum; None unless it matches the file's record count and digest.

        A program without this checksum changes one of those two when it writes or removes records.
        """
        if len(data) < _FORMAT.size or data[_FORMAT.size :] != digest:
            return None
        checksum = cls(*_FORMAT.unpack_from(data))
        return checksum if checksum.records == records else None

    def changed(
        self, ids: Sequence[int], values: Iterable[bytes], sign: int = 1
    ) -> "StoreChecksum":
        """Return the checksum after adding these records, or removing them if `sign` is -1."""
        added = sign * (sum(ids) + sum(map(crc32c, values)))
        return StoreChecksum(self.records + sign * len(ids), (self.total + added) & _MASK)

    def plus(self, other: "StoreChecksum") -> "StoreChecksum":
        """Return the checksum of this checksum's records together with those of `other`."""
        return StoreChecksum(self.records + other.records, (self.total + other.total) & _MASK)

    def without(self, other: "StoreChecksum") -> "StoreChecksum":
        """Return the checksum that remains after removing the records of `other`."""
        return StoreChecksum(self.records - other.records, (self.total - other.total) & _MASK)


def stored_checksum(meta: Mapping[bytes, bytes], records: int) -> StoreChecksum | None:
    """The checksum in the table `meta` of a file with this many records; None if it has none."""
    return StoreChecksum.decode(
        meta.get(STORE_CHECKSUM_KEY, b""), records, meta.get(DIGEST_KEY) or NO_DIGEST
    )

"""The checksum that follows each record in a file of format 3 (docs/adr/0016).

It is the CRC-32C of the record's LMDB key and bytes, changed by a constant so that the CRC of key,
record and checksum together is zero. So is then the CRC of any number of them in a row, and one
call checks a whole batch.
"""

from functools import reduce
from operator import itemgetter
from typing import Final

from google_crc32c import extend
from google_crc32c import value as crc32c

CHECKSUM_BYTES: Final = 4
#: The four bytes, little endian, whose CRC-32C is zero.
_TO_ZERO: Final = 0x9BE09BAB
#: From this average record size on, one CRC call for each record costs less than joining the
#: records for a single call.
_UNJOINED_BYTES: Final = 4 << 10
_WITHOUT_CHECKSUM: Final = itemgetter(slice(-CHECKSUM_BYTES))


def with_checksums(keys: list[bytes], records: list[bytes]) -> list[bytes]:
    """Return the records with their checksums appended, as they are stored in the file."""
    return [
        record + (crc ^ _TO_ZERO).to_bytes(CHECKSUM_BYTES, "little")
        for record, crc in zip(records, map(extend, map(crc32c, keys), records), strict=True)
    ]


def is_intact(key: bytes, stored: bytes) -> bool:
    """Whether a stored record matches its checksum."""
    return not extend(crc32c(key), stored)


def are_intact(keys: list[bytes], stored: list[bytes], size: int) -> bool:
    """Return whether all stored records match their checksums; `size` is about their bytes."""
    parts = keys + stored
    parts[::2] = keys
    parts[1::2] = stored
    if size < _UNJOINED_BYTES * len(stored):
        return not crc32c(b"".join(parts))
    return not reduce(extend, parts, 0)


def all_intact(joined: list[bytes]) -> bool:
    """Return whether all records match their checksums; each is given joined to its key."""
    if sum(map(len, joined)) < _UNJOINED_BYTES * len(joined):
        return not crc32c(b"".join(joined))
    return not reduce(extend, joined, 0)


def without_checksums(stored: list[bytes]) -> list[bytes]:
    """Return the stored records without their trailing checksums."""
    return list(map(_WITHOUT_CHECKSUM, stored))

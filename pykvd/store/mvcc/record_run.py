"""Consecutive records of a file, which are converted together by calls that loop in C."""

from itertools import compress, repeat
from struct import unpack
from typing import Final

from google_crc32c import extend

from pykvd.store.mvcc.integrity.record_checksum import CHECKSUM_BYTES, without_checksums
from pykvd.store.mvcc.record import ID_BYTES, SUB_SHIFT, TOMBSTONE, body_of, keys_of

#: The length of a record's key in etcd's database: main revision, `_`, sub-revision. A tombstone's
#: key has a `t` after that.
_ETCD_KEY_BYTES: Final = 17
#: A template for a record's key in etcd's database, as a Pascal string: the first byte is the
#: length, which decides whether the final `t` counts.
_ETCD_KEY: Final = bytes(1 + _ETCD_KEY_BYTES) + b"t"
#: A translation table from the last byte of a record's id to the length of the record's key in
#: etcd's database.
_LENGTHS: Final = bytes([_ETCD_KEY_BYTES + (byte & TOMBSTONE) for byte in range(256)])
#: Translation tables that shift ids right by SUB_SHIFT byte by byte: the bits that stay in a byte,
#: and the bits that move to the next byte.
_SHIFTED: Final = bytes([byte >> SUB_SHIFT for byte in range(256)])
_CARRIED: Final = bytes([(byte << 8 >> SUB_SHIFT) % 256 for byte in range(256)])
#: A slice end beyond any record's length, which keeps the whole record.
_WHOLE: Final = 1 << 40


class RecordRun:
    """A batch of consecutive, checked records, as LMDB's keys and values.

    With `checksums` the values still end with their checksums.
    """

    def __init__(self, keys: list[bytes], values: list[bytes], *, checksums: bool) -> None:
        self.keys = keys
        self._values = values
        self._checksums = checksums

    def ids(self) -> list[int]:
        """The ids of the records."""
        return list(map(int.from_bytes, self.keys))

    def records(self) -> list[bytes]:
        """Return the records as framed KeyValues, without their checksums."""
        return without_checksums(self._values) if self._checksums else self._values

    def names(self) -> list[bytes]:
        """The keys that the records change."""
        return keys_of(self._values)

    def only(self, chosen: list[bool]) -> "RecordRun":
        """Return a batch of only those records whose flag in the list `chosen` is true."""
        keys = list(compress(self.keys, chosen))
        values = list(compress(self._values, chosen))
        return RecordRun(keys, values, checksums=self._checksums)

    def hashed(self, crc: int) -> int:
        """Extend a CRC-32C by the records as etcd stores them (`hash.py`)."""
        end = -CHECKSUM_BYTES if self._checksums else _WHOLE
        parts = self.keys * 2
        parts[::2] = _etcd_keys(b"".join(self.keys))
        parts[1::2] = [
            each[2:end] if each[1] < 128 else each[3:end] if each[2] < 128 else body_of(each)[:end]
            for each in self._values
        ]
        return int(extend(crc, b"".join(parts)))


def run_of(records: list[tuple[int, bytes]]) -> RecordRun:
    """Build a `RecordRun`, a batch of records, from pairs of id and encoded KeyValue."""
    keys = list(map(int.to_bytes, [each[0] for each in records], repeat(ID_BYTES)))
    return RecordRun(keys, [each[1] for each in records], checksums=False)


def _etcd_keys(ids: bytes) -> tuple[bytes, ...]:
    """Convert concatenated record ids to the records' keys in etcd's database, in bulk."""
    lengths = ids[ID_BYTES - 1 :: ID_BYTES].translate(_LENGTHS)
    width = len(_ETCD_KEY)
    table = bytearray(_ETCD_KEY * len(lengths))
    for at, column in enumerate([lengths, *_key_columns(ids)]):
        table[at::width] = column
    return unpack(f"{width}p" * len(lengths), table)


def _key_columns(ids: bytes) -> list[bytes]:
    """Compute the etcd keys of concatenated record ids column by column.

    The first column has the first byte of each key, the next the second byte, up to the 17th.
    """
    count = len(ids) // ID_BYTES
    main = [ids[at::ID_BYTES] for at in range(8)]
    sub = b"".join([ids[at::ID_BYTES] for at in range(8, ID_BYTES)])
    carried = int.from_bytes(sub[:-count].translate(_CARRIED))
    sub = (int.from_bytes(sub.translate(_SHIFTED)) | carried).to_bytes(len(sub))
    shifted = [sub[at * count : (at + 1) * count] for at in range(4)]
    return [*main, b"_" * count, *[bytes(count)] * 4, *shifted]

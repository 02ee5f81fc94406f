"""Consecutive records of a file, which are converted together by calls that loop in C."""

from itertools import compress, repeat
from struct import unpack
from typing import Final

from google_crc32c import extend

from pykvd.store.mvcc.integrity.record_checksum import CHECKSUM_BYTES, without_checksums
from pykvd.store.mvcc.record import ID_BYTES, SUB_SHIFT, TOMBSTONE, body_of

#: A key of etcd's database as a Pascal string: length, main revision, `_`, sub-revision, `t`.
_ETCD_KEY: Final = bytes(9) + b"_" + bytes(8) + b"t"
#: That length by the last byte of an id; only a tombstone's includes the `t`.
_LENGTHS: Final = bytes([17 + (byte & TOMBSTONE) for byte in range(256)])
_SHIFTED: Final = bytes([byte >> SUB_SHIFT for byte in range(256)])
#: More bytes than any record has.
_WHOLE: Final = 1 << 40


class RecordRun:
    """LMDB's keys and values of checked records; the values may still end with `checksums`."""

    def __init__(self, keys: list[bytes], values: list[bytes], *, checksums: bool) -> None:
        self.keys = keys
        self._values = values
        self._checksums = checksums

    def ids(self) -> list[int]:
        """The ids of the records."""
        return list(map(int.from_bytes, self.keys))

    def records(self) -> list[bytes]:
        """The framed KeyValues."""
        return without_checksums(self._values) if self._checksums else self._values

    def only(self, chosen: list[bool]) -> "RecordRun":
        """The records whose place in `chosen` is true."""
        keys, values = list(compress(self.keys, chosen)), list(compress(self._values, chosen))
        return RecordRun(keys, values, checksums=self._checksums)

    def hashed(self, crc: int) -> int:
        """Extend a CRC-32C by the records as etcd stores them (`hash.py`)."""
        end = -CHECKSUM_BYTES if self._checksums else _WHOLE
        parts = self.keys * 2
        parts[::2] = _etcd_keys(self.keys)
        parts[1::2] = [
            each[2:end] if each[1] < 128 else each[3:end] if each[2] < 128 else body_of(each)[:end]
            for each in self._values
        ]
        return int(extend(crc, b"".join(parts)))


def run_of(records: list[tuple[int, bytes]]) -> RecordRun:
    """A run of these ids and framed KeyValues."""
    keys = list(map(int.to_bytes, [each[0] for each in records], repeat(ID_BYTES)))
    return RecordRun(keys, [each[1] for each in records], checksums=False)


def _etcd_keys(keys: list[bytes]) -> tuple[bytes, ...]:
    """`hash.record_key` for many ids: each assignment copies one byte of all of them."""
    ids, width = b"".join(keys), len(_ETCD_KEY)
    shifted = (int.from_bytes(ids) >> SUB_SHIFT).to_bytes(len(ids))
    table = bytearray(_ETCD_KEY * len(keys))
    table[::width] = ids[ID_BYTES - 1 :: ID_BYTES].translate(_LENGTHS)
    for at in range(8):
        table[1 + at :: width] = ids[at::ID_BYTES]
    # In `shifted` the first byte of the sub-revision has bits of the main revision.
    table[14::width] = ids[8::ID_BYTES].translate(_SHIFTED)
    for at in range(9, ID_BYTES):
        table[6 + at :: width] = shifted[at::ID_BYTES]
    return unpack(f"{width}p" * len(keys), table)

"""The data of a log object: records of keys, entries of the small tables, and their times.

    format 2 only: count of steps (4 bytes), the steps
    count of table changes (4 bytes), whether they are complete (1 byte), the table changes
    format 2 only: the log index of each table change (8 bytes)
    count of records (4 bytes), bytes of an id (1 byte), the ids, the records as the store has them

A step is an entry of the Raft log that changed something: its index, its time and the revision
before it, 8 bytes each. A record includes its own length. Table changes include the revision at
which they were made. So a restore can stop at any revision, and before any step.
"""

import sys
from array import array
from collections.abc import Iterable, Iterator, Sequence
from itertools import dropwhile
from struct import Struct
from struct import error as StructError  # noqa: N812 - `struct.error` is a class
from typing import NamedTuple

from pykvd.common.etcd.protowire import read_varint
from pykvd.store.mvcc.errors import UncertainTimeError
from pykvd.store.mvcc.record import ID_BYTES, MAIN_SHIFT
from pykvd.store.mvcc.revision_times import TOLERANCE_NS
from pykvd.store.mvcc.tables import (
    ALARM_TABLE,
    AUTH_TABLE,
    COMPACT_KEY,
    LEASE_TABLE,
    META_TABLE,
    QUOTA_KEY,
    ROLE_TABLE,
    TIME_TABLE,
    USER_TABLE,
)

#: The tables that a restored cluster keeps; it gets new members and a new log position.
TABLES = (LEASE_TABLE, ALARM_TABLE, AUTH_TABLE, USER_TABLE, ROLE_TABLE, TIME_TABLE)
#: A log object stores this many numbers for each Raft entry that changed something: its index, its
#: time, and the revision before it.
STEP = 3
_STEPS = Struct(">I")
_HEAD = Struct(">IB")
_COUNT = Struct(">IB")
#: The bytes of a record id in a log object, up to revision 2**32. Later ids need more.
_SHORT_ID = 8
_CHANGE = Struct(">QBIi")
_DELETED = -1


class TableChange(NamedTuple):
    """A write to a small table, such as users or leases, while the store was at `revision`.

    A `value` of None deletes the row.
    """

    revision: int
    table: str
    key: bytes
    value: bytes | None
    entry: int = 0
    """The index in the Raft log; 0 in format 1."""


class Step(NamedTuple):
    """A Raft entry that changed something: its index, its time, and the revision before it.

    The index is 0 in format 1.
    """

    entry: int
    time_ns: int
    before: int


def first_after(steps: Sequence[Step], time_ns: int) -> Step | None:
    """Return the first of the archived Raft entries `steps` that is after `time_ns`, or None.

    Raises UncertainTimeError if a step with a much earlier timestamp follows it.
    """
    rest = list(dropwhile(lambda each: each.time_ns <= time_ns, steps))
    if any(each.time_ns < time_ns - TOLERANCE_NS for each in rest):
        raise UncertainTimeError
    return rest[0] if rest else None


class Changes(NamedTuple):
    """The content of an archived log: key records, other table changes and Raft entry times.

    The records are in ascending order.

    `complete` (format 1) means that `tables` begins with all entries as a new leader found them;
    they replace the entries of earlier objects. `steps` (format 2) has STEP numbers for each step.
    """

    ids: Sequence[int]
    records: Sequence[bytes]
    tables: Sequence[TableChange]
    complete: bool = False
    steps: Sequence[int] = ()

    def encode(self, version: int) -> Iterator[bytes]:
        """Yield the bytes of a log object, in pieces; `records` may already be joined."""
        if version > 1:
            yield _STEPS.pack(len(self.steps) // STEP) + _packed(self.steps)
        yield _HEAD.pack(len(self.tables), self.complete)
        for revision, table, key, value, _ in self.tables:
            size = _DELETED if value is None else len(value)
            name = table.encode()
            yield _CHANGE.pack(revision, len(name), len(key), size) + name + key + (value or b"")
        if version > 1:
            yield _packed([each.entry for each in self.tables])
        if not self.ids or self.ids[-1] >> 8 * _SHORT_ID == 0:
            yield _COUNT.pack(len(self.ids), _SHORT_ID) + _packed(self.ids)
        else:
            yield _COUNT.pack(len(self.ids), ID_BYTES)
            yield b"".join([each.to_bytes(ID_BYTES, "big") for each in self.ids])
        yield from self.records

    @classmethod
    def decode(cls, data: bytes, version: int) -> "Changes":
        """Decode the content of a log object. Raises ValueError."""
        try:
            return cls._decode(data, version)
        except (StructError, IndexError, UnicodeDecodeError) as error:
            raise ValueError(f"not a list of changes: {error}") from None

    @classmethod
    def _decode(cls, data: bytes, version: int) -> "Changes":
        steps: Sequence[int] = ()
        offset = 0
        if version > 1:
            steps, offset = _unpacked(data, _STEPS.size, STEP * _STEPS.unpack_from(data)[0])
        count, complete = _HEAD.unpack_from(data, offset)
        tables, offset = _table_changes(data, offset + _HEAD.size, count)
        if version > 1:
            entries, offset = _unpacked(data, offset, count)
            tables = [each._replace(entry=at) for each, at in zip(tables, entries, strict=True)]
        count, width = _COUNT.unpack_from(data, offset)
        if width not in (_SHORT_ID, ID_BYTES):
            raise IndexError(f"ids of {width} bytes")
        offset += _COUNT.size
        end = offset + count * width
        if end > len(data):
            raise IndexError(f"{count} ids in {len(data)} bytes")
        ids = [
            int.from_bytes(data[start : start + width], "big")
            for start in range(offset, end, width)
        ]
        return cls(ids, list(_split(data, end, count)), tables, bool(complete), steps)


def _packed(numbers: Iterable[int]) -> bytes:
    words = array("Q", numbers)
    if sys.byteorder == "little":
        words.byteswap()
    return words.tobytes()


def _unpacked(data: bytes, offset: int, count: int) -> tuple[Sequence[int], int]:
    """Read `count` numbers of eight bytes; return them and the offset after them."""
    words = Struct(f">{count}Q")
    return words.unpack_from(data, offset), offset + words.size


def _table_changes(data: bytes, offset: int, count: int) -> tuple[list[TableChange], int]:
    """Decode `count` table changes; return them and the offset after them."""
    tables = []
    for _ in range(count):
        revision, name_size, key_size, value_size = _CHANGE.unpack_from(data, offset)
        name_at = offset + _CHANGE.size
        key_at = name_at + name_size
        value_at = key_at + key_size
        offset = value_at + max(value_size, 0)
        value = None if value_size == _DELETED else data[value_at:offset]
        table = data[name_at:key_at].decode()
        tables.append(TableChange(revision, table, data[key_at:value_at], value))
    return tables, offset


def _split(data: bytes, offset: int, count: int) -> Iterator[bytes]:
    for _ in range(count):
        size, start = read_varint(data, offset + 1)
        yield data[offset : start + size]
        offset = start + size
    if offset != len(data):
        raise IndexError(f"{len(data)} bytes, and records end at {offset}")


def is_kept(table: str, key: bytes) -> bool:
    """Return whether the archive keeps this row of a small table."""
    return table in TABLES or (
        table == META_TABLE and (key == COMPACT_KEY or key.startswith(QUOTA_KEY))
    )


def revision_of(record_id: int) -> int:
    """Return the revision that the record with this id belongs to."""
    return record_id >> MAIN_SHIFT


def sampled_revision(value: bytes) -> int:
    """Return the revision in a (time, revision) sample of the table `time`.

    The sample's key is the time of the change after that revision.
    """
    return int.from_bytes(value) & ((1 << 63) - 1)

"""The records of the write-ahead log and their encoding.

A frame is a 20-byte header and a payload, little-endian, without padding:

    length  u32   bytes of payload
    kind    u8    one of `RecordKind`
    magic   3 B   lets a scan find frames behind a corrupt one
    synced  u32   when this was written, all before this offset of the segment was durable
    prev    u32   checksum of the frame before (across segments): the chain
    crc     u32   CRC32C of the 16 bytes above and the payload, started from the segment's seed

The seed of a segment is the checksum of its first frame, the head, which has a random salt. So
bytes in a client's value cannot look like a frame. `synced` distinguishes a torn batch from
corruption (see `segment`): a crash may lose any sector written since the last sync, but none before
it.

Pure: bytes and values only.
"""

from __future__ import annotations

from enum import IntEnum
from struct import Struct
from typing import NamedTuple, TypeAlias

from google_crc32c import extend

from pykvd.common import formats

__all__ = [
    "HEADER_BYTES",
    "MAGIC",
    "MAGIC_OFFSET",
    "EntryRecord",
    "Frame",
    "FrameEncoder",
    "FrameError",
    "HardState",
    "Metadata",
    "NewerRecordError",
    "Record",
    "RecordKind",
    "SegmentHead",
    "Snapshot",
    "Synced",
    "decode_frame",
    "decode_record",
]

MAGIC = b"\xd7WL"
MAGIC_OFFSET = 5

_HEADER = Struct("<IB3sII")
_CRC = Struct("<I")
_HEAD = Struct("<8sIIQQ")
_VERSION = Struct("<8sI")
_HEAD_NAME = b"pykvdwal"
_HARD_STATE = Struct("<QQQ")
_ENTRY = Struct("<QQB")
_SNAPSHOT = Struct("<QQ")

HEADER_BYTES = _HEADER.size + _CRC.size


class RecordKind(IntEnum):
    """The kind of a frame; the numbers are part of the format."""

    HEAD = 1
    METADATA = 2
    HARD_STATE = 3
    ENTRY = 4
    SNAPSHOT = 5
    SYNCED = 6


class SegmentHead(NamedTuple):
    """First frame of a segment: its sequence number, and the salt of the log's checksums."""

    sequence: int
    first_index: int
    salt: int
    format: int = 1


class Metadata(NamedTuple):
    """Opaque identity of the member and the cluster; repeated in every segment."""

    data: bytes


class HardState(NamedTuple):
    """Raft's persistent state (Raft paper, figure 2), term and vote, and the known commit index."""

    term: int
    vote: int
    commit: int


class EntryRecord(NamedTuple):
    """One entry of the Raft log; `kind` (0..255) and `data` are the caller's."""

    term: int
    # The field `index` hides the method `tuple.index`, which mypy would report.
    index: int  # type: ignore[assignment]
    kind: int
    data: bytes


class Snapshot(NamedTuple):
    """A log record that says: the store has all entries up to (`index`, `term`) on disk."""

    # The field `index` hides the method `tuple.index`, which mypy would report.
    index: int  # type: ignore[assignment]
    term: int


class Synced(NamedTuple):
    """An empty log record, written on closing, whose header says that all before it is synced."""


Record: TypeAlias = Metadata | HardState | EntryRecord | Snapshot


class FrameError(Exception):
    """The bytes at an offset are not a frame of this segment; the text says why."""


class NewerRecordError(Exception):
    """A frame is intact, but from a version of the log's format that is unknown here."""

    def __init__(self, version: int, what: str = "") -> None:
        super().__init__(version, what)
        self.version = version
        self.what = what


class Frame(NamedTuple):
    """A frame with a correct checksum; its payload is at `start`..`end` in the segment."""

    kind: int
    start: int
    end: int
    synced: int
    prev: int
    crc: int


class FrameEncoder:
    """Makes the frames of one segment, in order, and keeps their checksum chain."""

    def __init__(self, seed: int, chain: int) -> None:
        self.seed = seed
        self.chain = chain

    @classmethod
    def start(cls, head: SegmentHead, chain: int, out: list[bytes]) -> FrameEncoder:
        """Begin a segment: its head goes to `out`; `chain` is the last checksum before it."""
        encoder = cls(0, chain)
        packed = _HEAD.pack(_HEAD_NAME, head.format, head.salt, head.sequence, head.first_index)
        encoder._frame(RecordKind.HEAD, packed, b"", 0, out)
        encoder.seed = encoder.chain
        return encoder

    def encode(self, record: Record | Synced, synced: int, out: list[bytes]) -> int:
        """Add the record's buffers to `out` (entry data is not copied); return their bytes.

        Raises `struct.error`, without adding anything, if a number is out of range.
        """
        # Use `isinstance` instead of `match`, whose class patterns take longer than the rest of
        # encoding a frame.
        if isinstance(record, EntryRecord):
            fixed = _ENTRY.pack(record.term, record.index, record.kind)
            return self._frame(RecordKind.ENTRY, fixed, record.data, synced, out)
        if isinstance(record, HardState):
            return self._frame(RecordKind.HARD_STATE, _HARD_STATE.pack(*record), b"", synced, out)
        if isinstance(record, Snapshot):
            return self._frame(RecordKind.SNAPSHOT, _SNAPSHOT.pack(*record), b"", synced, out)
        if isinstance(record, Metadata):
            return self._frame(RecordKind.METADATA, b"", record.data, synced, out)
        return self._frame(RecordKind.SYNCED, b"", b"", synced, out)

    def _frame(self, kind: int, fixed: bytes, data: bytes, synced: int, out: list[bytes]) -> int:
        length = len(fixed) + len(data)
        header = _HEADER.pack(length, kind, MAGIC, synced, self.chain)
        crc = extend(extend(self.seed, header + fixed), data)
        out.append(b"".join((header, _CRC.pack(crc), fixed)))
        if data:
            out.append(data)
        self.chain = crc
        return HEADER_BYTES + length


def decode_frame(data: bytes, offset: int, seed: int) -> Frame:
    """Read the frame at `offset` and verify its own checksum; the caller checks the chain.

    Raises `FrameError`.
    """
    start = offset + HEADER_BYTES
    if start > len(data):
        raise FrameError("the header is cut short")
    length, kind, magic, synced, prev = _HEADER.unpack_from(data, offset)
    if magic != MAGIC:
        raise FrameError("no record begins here")
    end = start + length
    if end > len(data):
        raise FrameError("the record is longer than the file")
    (crc,) = _CRC.unpack_from(data, offset + _HEADER.size)
    if extend(extend(seed, data[offset : offset + _HEADER.size]), data[start:end]) != crc:
        raise FrameError("the checksum does not match")
    return Frame(kind, start, end, synced, prev, crc)


def decode_head(payload: bytes) -> SegmentHead:
    """Read the head of a segment; raises `FrameError` for another file, or `NewerRecordError`.

    Name and version come first in every version.
    """
    if payload[: len(_HEAD_NAME)] != _HEAD_NAME or len(payload) < _VERSION.size:
        raise FrameError("the segment has no head")
    _, version = _VERSION.unpack_from(payload)
    if version > formats.LOG:
        raise NewerRecordError(version)
    if len(payload) != _HEAD.size:
        raise FrameError("the segment has no head")
    _, _, salt, sequence, first_index = _HEAD.unpack(payload)
    return SegmentHead(sequence, first_index, salt, version)


def decode_record(kind: int, payload: bytes) -> Record | Synced:
    """Decode a verified frame; raises `NewerRecordError` for an unknown kind or size."""
    if kind == RecordKind.ENTRY and len(payload) >= _ENTRY.size:
        term, index, entry_kind = _ENTRY.unpack_from(payload)
        return EntryRecord(term, index, entry_kind, payload[_ENTRY.size :])
    if kind == RecordKind.HARD_STATE and len(payload) == _HARD_STATE.size:
        return HardState(*_HARD_STATE.unpack(payload))
    if kind == RecordKind.SNAPSHOT and len(payload) == _SNAPSHOT.size:
        return Snapshot(*_SNAPSHOT.unpack(payload))
    if kind == RecordKind.METADATA:
        return Metadata(payload)
    if kind == RecordKind.SYNCED and not payload:
        return Synced()
    raise NewerRecordError(formats.LOG + 1, f"record kind {kind} of {len(payload)} bytes")

"""Reads one segment: its records, and the state of its end.

An end is one of these:
- clean: only zeros follow the last record (segments are extended with zeros ahead of the writes);
- torn: a crash came between a write and its sync. Any of the sectors written since the last sync
  may be missing, in any order, so good records may follow a bad one. None of the batch was
  acknowledged, and all of it is cut;
- corrupt: according to `synced` in a later good record, the bad bytes were durable before it was
  written. A crash cannot cause that, and nothing may be cut.

Corruption in the very last batch of a log that was not closed cannot be recognised, because there
is no later record. It is treated as torn.

Pure: bytes and values only.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from pykvd.store.wal.record import (
    HEADER_BYTES,
    MAGIC,
    MAGIC_OFFSET,
    Frame,
    FrameError,
    Record,
    RecordKind,
    SegmentHead,
    Synced,
    decode_frame,
    decode_head,
    decode_record,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["Corruption", "SegmentReader"]

_ZEROS = bytes(1 << 16)


def _content_end(data: bytes) -> int:
    """The offset after the last byte that is not zero; `rstrip` alone would copy the segment."""
    end = len(data)
    while data.endswith(_ZEROS, 0, end):
        end -= len(_ZEROS)
    start = max(0, end - len(_ZEROS))
    return start + len(data[start:end].rstrip(b"\0"))


class Corruption(NamedTuple):
    """The first bad record; `torn` if a crash during a write explains it."""

    offset: int
    reason: str
    torn: bool


class SegmentReader:
    """Reads the records from one segment's bytes, and finds out how the segment ends.

    After `records()` is exhausted, `end` is the offset after the last good record, `chain` its
    checksum, `synced` the highest offset that a good record confirms as durable, and `corruption`
    is None for a clean end.
    """

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._content_end = _content_end(data)
        self.head: SegmentHead | None = None
        self.first_prev = 0
        self.seed = 0
        self.chain = 0
        self.end = 0
        self.synced = 0
        self.corruption: Corruption | None = None

    def read_head(self) -> SegmentHead:
        """Read the first frame, which is synced before the file gets its name.

        Raises `FrameError`, `NewerRecordError`.
        """
        frame = decode_frame(self._data, 0, 0)
        if frame.kind != RecordKind.HEAD:
            raise FrameError("the segment has no head")
        self.head = decode_head(self._data[frame.start : frame.end])
        self.first_prev = frame.prev
        self.seed = self.chain = frame.crc
        self.end = frame.end
        return self.head

    def records(self) -> Iterator[tuple[int, Record]]:
        """Yield (offset, record) of every good record; call `read_head` first.

        Raises `NewerRecordError` for an intact record of an unknown kind.
        """
        while self.end < self._content_end:
            offset = self.end
            try:
                frame, record = self._next(offset)
            except FrameError as bad:
                self.corruption = self._classify(offset, str(bad))
                return
            self.chain = frame.crc
            self.end = frame.end
            self.synced = frame.synced
            if not isinstance(record, Synced):
                yield offset, record

    def _next(self, offset: int) -> tuple[Frame, Record | Synced]:
        frame = decode_frame(self._data, offset, self.seed)
        if frame.prev != self.chain:
            raise FrameError("the record does not continue the one before it")
        return frame, decode_record(frame.kind, self._data[frame.start : frame.end])

    def _classify(self, offset: int, reason: str) -> Corruption:
        witness = self._find_witness(offset)
        if witness is None:
            return Corruption(offset, reason, torn=True)
        return Corruption(offset, f"{reason}, yet it was synced before byte {witness}", torn=False)

    def _find_witness(self, offset: int) -> int | None:
        """Find a later good frame that proves the bytes at `offset` were synced; return its offset.

        Returns None if there is no such frame.
        """
        at = self._data.find(MAGIC, offset + MAGIC_OFFSET)
        while at >= 0:
            try:
                frame = decode_frame(self._data, at - MAGIC_OFFSET, self.seed)
            except FrameError:
                pass
            else:
                if frame.synced > offset:
                    return frame.start - HEADER_BYTES
            at = self._data.find(MAGIC, at + 1)
        return None

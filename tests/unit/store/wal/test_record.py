"""The record codec: everything written reads back, and nothing else does."""

from __future__ import annotations

import struct

import pytest
from google_crc32c import extend
from hypothesis import given
from hypothesis import strategies as st

from pykvd.common.formats import LOG
from pykvd.store.wal import EntryRecord, HardState, Record
from pykvd.store.wal.record import (
    HEADER_BYTES,
    FrameEncoder,
    FrameError,
    NewerRecordError,
    RecordKind,
    SegmentHead,
    Synced,
    decode_frame,
    decode_head,
    decode_record,
)
from pykvd.store.wal.segment import SegmentReader
from tests.unit.store.wal.support import records


def encode(items: list[Record | Synced], synced: int = 0) -> tuple[bytes, int]:
    """The bytes of a segment with these records, and its seed."""
    buffers: list[bytes] = []
    encoder = FrameEncoder.start(SegmentHead(0, 1, 99), 7, buffers)
    for item in items:
        encoder.encode(item, synced, buffers)
    return b"".join(buffers), encoder.seed


@given(st.lists(st.one_of(records, st.just(Synced())), max_size=6), st.integers(0, 2**32 - 1))
def test_records_round_trip_in_order(items: list[Record | Synced], synced: int) -> None:
    data, seed = encode(items, synced)
    head = decode_frame(data, 0, 0)
    assert decode_head(data[head.start : head.end]) == SegmentHead(0, 1, 99)
    assert head.prev == 7
    offset, chain = head.end, head.crc
    for item in items:
        frame = decode_frame(data, offset, seed)
        assert (frame.prev, frame.synced) == (chain, synced)
        assert decode_record(frame.kind, data[frame.start : frame.end]) == item
        offset, chain = frame.end, frame.crc
    assert offset == len(data)


def test_an_encoded_entry_has_the_documented_byte_layout() -> None:
    buffers: list[bytes] = []
    size = FrameEncoder(seed=5, chain=0x01020304).encode(
        EntryRecord(2, 3, 4, b"value"), 16, buffers
    )
    payload = struct.pack("<QQB", 2, 3, 4) + b"value"
    header = struct.pack("<IB3sII", len(payload), RecordKind.ENTRY, b"\xd7WL", 16, 0x01020304)
    frame = header + struct.pack("<I", extend(5, header + payload)) + payload
    assert b"".join(buffers) == frame
    assert size == len(frame) == HEADER_BYTES + len(payload)


def test_encoding_a_wal_entry_reuses_its_data_buffer_instead_of_copying_it() -> None:
    data = bytes(1000)
    buffers: list[bytes] = []
    FrameEncoder(0, 0).encode(EntryRecord(1, 1, 0, data), 0, buffers)
    assert any(buffer is data for buffer in buffers)


@given(records, st.data())
def test_any_changed_byte_of_a_frame_is_noticed(record: Record, data: st.DataObject) -> None:
    buffers: list[bytes] = []
    size = FrameEncoder(3, 4).encode(record, 0, buffers)
    whole = bytearray(b"".join(buffers))
    position = data.draw(st.integers(0, size - 1))
    whole[position] ^= data.draw(st.integers(1, 255))
    with pytest.raises(FrameError):
        decode_frame(bytes(whole), 0, 3)


def test_a_frame_from_another_segment_fails_its_checksum() -> None:
    data, seed = encode([HardState(1, 2, 3)])
    offset = decode_frame(data, 0, 0).end
    with pytest.raises(FrameError, match="checksum"):
        decode_frame(data, offset, seed ^ 1)


@pytest.mark.parametrize(
    ("kind", "payload"),
    [
        (0, b""),
        (7, b""),
        (7, bytes(24)),
        (RecordKind.SNAPSHOT, bytes(17)),
        (RecordKind.HARD_STATE, bytes(23)),
        (RecordKind.ENTRY, bytes(16)),
        (RecordKind.SYNCED, b"x"),
    ],
)
def test_a_wal_record_of_unknown_kind_or_size_is_refused_as_from_a_newer_version(
    kind: int, payload: bytes
) -> None:
    with pytest.raises(NewerRecordError) as caught:
        decode_record(kind, payload)
    assert (caught.value.version, caught.value.what) == (
        LOG + 1,
        f"record kind {int(kind)} of {len(payload)} bytes",
    )


def test_a_segment_header_of_a_newer_version_or_of_garbage_is_refused() -> None:
    with pytest.raises(NewerRecordError) as caught:
        decode_head(struct.pack("<8sI", b"pykvdwal", LOG + 1))
    assert caught.value.version == LOG + 1
    for other in (b"", b"pykvdwal", bytes(32)):
        with pytest.raises(FrameError, match="no head"):
            decode_head(other)


def test_a_record_with_an_out_of_range_number_raises_and_encodes_nothing() -> None:
    buffers: list[bytes] = []
    encoder = FrameEncoder(0, 0)
    with pytest.raises(struct.error):
        encoder.encode(EntryRecord(1, 2**64, 0, b""), 0, buffers)
    assert (buffers, encoder.chain) == ([], 0)


def test_a_frame_with_a_right_checksum_but_another_magic_is_refused() -> None:
    header = struct.pack("<IB3sII", 0, RecordKind.ENTRY, b"XYZ", 0, 0)
    with pytest.raises(FrameError, match="no record begins here"):
        decode_frame(header + struct.pack("<I", extend(0, header)), 0, 0)


@pytest.mark.parametrize("change", [lambda head: head[:-1], lambda head: head + b"\0"])
def test_a_segment_header_of_the_wrong_size_is_refused(change) -> None:
    data, _ = encode([])
    with pytest.raises(FrameError, match="no head"):
        decode_head(change(data[HEADER_BYTES:]))


def test_a_segment_that_starts_with_an_entry_imitating_a_header_is_refused() -> None:
    data, _ = encode([])
    head = data[HEADER_BYTES:]
    header = struct.pack("<IB3sII", len(head), RecordKind.ENTRY, b"\xd7WL", 0, 0)
    segment = header + struct.pack("<I", extend(0, header + head)) + head
    with pytest.raises(FrameError, match="no head"):
        SegmentReader(segment).read_head()

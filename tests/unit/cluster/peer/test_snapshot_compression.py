"""Chunks are compressed only while both ends wait, and unpacked within a limit."""

import os
from itertools import count

import pytest

from pykvd.cluster.peer import snapshot_compression
from pykvd.cluster.peer.snapshot_compression import Packer, unpack

DATA = b"a pod " * 1000


def packer(*, receiver_waits: bool, seconds: float) -> Packer:
    made = Packer()
    made.receiver_waits = receiver_waits
    made.waited(seconds)
    return made


@pytest.mark.parametrize(
    ("receiver_waits", "seconds", "packed"),
    [(False, 1.0, 0), (True, 0.0, 0), (True, 0.05, 2), (True, 60.0, 4)],
)
def test_snapshot_chunks_are_compressed_only_while_sender_and_receiver_wait_for_the_network(
    monkeypatch, receiver_waits, seconds, packed
) -> None:
    monkeypatch.setattr(snapshot_compression, "perf_counter", count(0, 0.03).__next__)
    sender = packer(receiver_waits=receiver_waits, seconds=seconds)
    assert sum(sender.pack(DATA) is not None for _ in range(10)) == packed


def test_incompressible_chunks_are_sent_uncompressed() -> None:
    assert packer(receiver_waits=True, seconds=1).pack(os.urandom(1000)) is None


def test_decompressing_a_snapshot_chunk_rejects_oversized_truncated_or_invalid_frames() -> None:
    frame, size = packer(receiver_waits=True, seconds=1).pack(DATA), len(DATA)
    assert unpack(frame, size) == DATA
    for bad, limit in [(frame, size - 1), (frame[:-1], size), (frame * 2, size), (b"junk", size)]:
        with pytest.raises(ValueError, match="frame"):
            unpack(bad, limit)

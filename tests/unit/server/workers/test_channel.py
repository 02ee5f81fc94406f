"""The channel: what is sent arrives, in order and whole, however the bytes are cut."""

from __future__ import annotations

import asyncio
import socket
from typing import TYPE_CHECKING

import pytest

from pykvd.server.workers.channel import Channel

if TYPE_CHECKING:
    from collections.abc import Iterator

    from pykvd.server.workers.channel import Handler

Record = tuple[int, int, int, bytes]
RECORDS: list[Record] = [(1, 7, 0, b""), (2, 2**32 - 1, 5, b"x" * 300), (1, 0, 2**32 - 1, b"y")]


class Recorder:
    """Handlers that keep what they are given; `all_heard` is set by so many records."""

    def __init__(self, expected: int = 0) -> None:
        self.heard: list[Record] = []
        self.all_heard = asyncio.Event()
        self._expected = expected
        self.handlers = {kind: self._handler(kind) for kind in (1, 2)}

    def _handler(self, kind: int) -> Handler:
        def hear(number: int, extra: int, payload: bytes) -> None:
            self.heard.append((kind, number, extra, payload))
            if len(self.heard) == self._expected:
                self.all_heard.set()

        return hear


@pytest.fixture
def pair() -> Iterator[tuple[socket.socket, socket.socket]]:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        yield ours, theirs


async def test_records_sent_over_a_worker_channel_arrive_complete_and_in_order(
    pair: tuple[socket.socket, socket.socket],
) -> None:
    recorder, ended = Recorder(2 * len(RECORDS) + 1), asyncio.Event()
    loop = asyncio.get_running_loop()
    receiver = Channel(recorder.handlers, ended.set)
    sender = Channel({}, lambda: None)
    large = (2, 1, 1, bytes(3 << 20))
    await loop.create_unix_connection(lambda: receiver, sock=pair[0])
    await loop.create_unix_connection(lambda: sender, sock=pair[1])
    for record in (*RECORDS, large, *RECORDS):
        sender.send(*record)
    await recorder.all_heard.wait()
    assert recorder.heard == [*RECORDS, large, *RECORDS]
    sender.close()
    await ended.wait()


@pytest.mark.parametrize("size", [1, 11, 12, 13, 100, 10_000])
async def test_a_record_batch_split_across_socket_reads_is_reassembled(
    pair: tuple[socket.socket, socket.socket], size: int
) -> None:
    sender, recorder = Channel({}, lambda: None), Recorder()
    await asyncio.get_running_loop().create_unix_connection(lambda: sender, sock=pair[0])
    for record in RECORDS:
        sender.send(*record)
        sender.flush()
    sent = pair[1].recv(1 << 20)
    receiver = Channel(recorder.handlers, lambda: None)
    for start in range(0, len(sent), size):
        receiver.data_received(sent[start : start + size])
    assert recorder.heard == RECORDS
    sender.close()


async def test_a_flood_of_worker_channel_messages_does_not_starve_other_event_loop_callbacks(
    pair: tuple[socket.socket, socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    """With no time at all each batch is handled in a turn of its own."""
    monkeypatch.setattr("pykvd.server.workers.channel.WORKER_SLICE_S", -1)
    loop, recorder, turns = asyncio.get_running_loop(), Recorder(len(RECORDS)), []
    receiver, sender = Channel(recorder.handlers, lambda: None), Channel({}, lambda: None)

    def turn() -> None:
        turns.append(len(recorder.heard))
        if len(recorder.heard) < len(RECORDS):
            loop.call_soon(turn)

    await loop.create_unix_connection(lambda: sender, sock=pair[0])
    for record in RECORDS:
        sender.send(*record)
        sender.flush()
    await loop.create_unix_connection(lambda: receiver, sock=pair[1])
    turn()
    await recorder.all_heard.wait()
    assert recorder.heard == RECORDS
    assert {1, 2} <= set(turns)
    sender.close()

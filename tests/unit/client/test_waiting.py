"""Waits whose history is compacted before their watch begins: what happened is found otherwise."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from pykvd.client.core.engine import Engine
from pykvd.client.core.pool import Pool
from pykvd.client.core.steps import Open, Receive, Send, Step
from pykvd.client.recipes.waiting import until_deleted
from pykvd.pb import kv_pb2
from pykvd.pb import rpc_pb2 as rpc
from tests.unit.client.plans import Clock, play

if TYPE_CHECKING:
    from google.protobuf.message import Message

START = 5
"""The revision that the waits begin with."""
NOW = 9


class Server:
    """One stream after the other: the first watch is refused, the next one has an event."""

    def __init__(self, pair: kv_pb2.KeyValue | None, event: kv_pb2.Event) -> None:
        header = rpc.ResponseHeader(revision=NOW)
        self._found = rpc.RangeResponse(header=header, kvs=[pair] if pair else [])
        self._messages: list[Message] = [
            rpc.WatchResponse(header=header, created=True, canceled=True, compact_revision=NOW),
            rpc.WatchResponse(header=header, created=True),
            rpc.WatchResponse(header=header, events=[event]),
        ]
        self.starts: list[int] = []

    def __call__(self, step: Step) -> object:
        if isinstance(step, Open):
            return self
        if isinstance(step, Receive):
            return self._messages.pop(0).SerializeToString()
        assert isinstance(step, Send)
        return self._found.SerializeToString()

    def send(self, message: bytes) -> None:
        self.starts.append(rpc.WatchRequest.FromString(message).create_request.start_revision)

    def close(self) -> None:
        """The stream."""


def pair(created: int, changed: int) -> kv_pb2.KeyValue:
    return kv_pb2.KeyValue(key=b"k", create_revision=created, mod_revision=changed)


@pytest.mark.parametrize(
    ("found", "starts"),
    [
        (None, [START]),  # deleted
        (pair(7, 7), [START]),  # deleted and made again
        (pair(2, 7), [START, NOW + 1]),  # still there
    ],
)
def test_waiting_for_a_deletion_rereads_the_key_if_the_history_is_compacted(
    found: kv_pb2.KeyValue | None, starts: list[int]
) -> None:
    clock = Clock()
    server = Server(found, kv_pb2.Event(type=kv_pb2.Event.DELETE, kv=pair(0, NOW + 2)))
    play(until_deleted(Engine(Pool("a"), clock=clock), b"k", START, None), server, clock)
    assert server.starts == starts

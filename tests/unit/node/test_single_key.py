"""Reads and writes of one key that are recognised in their bytes, beside the general way."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from pykvd.apply.commands import Command
from pykvd.apply.single_key import key_in, plain_put
from pykvd.pb.rpc_pb2 import PutRequest, RangeRequest, RangeResponse
from pykvd.server.member import Server

if TYPE_CHECKING:
    from tests.unit.node.machine import Machine


@pytest.mark.parametrize(
    "request_",
    [
        RangeRequest(),
        RangeRequest(key=b"k", range_end=b"l"),
        RangeRequest(key=b"k", serializable=True),
        RangeRequest(key=b"k", revision=2),
        RangeRequest(key=b"k", keys_only=True),
        RangeRequest(key=b"k" * 128),
        RangeRequest(range_end=b"l"),
    ],
)
def test_only_plain_reads_of_one_key_are_recognised(request_: RangeRequest) -> None:
    assert key_in(request_.SerializeToString()) is None


@pytest.mark.parametrize("key", [b"k", b"\0", b"k" * 127])
def test_plain_reads_are_recognised(key: bytes) -> None:
    assert key_in(RangeRequest(key=key).SerializeToString()) == key


KEYS = (b"k", b"empty", b"none", b"8\x01", b"k8\x01", b"\n\x01k", b"\x00")


async def test_both_ways_give_the_same_answers() -> None:
    """A limit of 1 changes nothing for one key, and keeps a request from being recognised."""
    async with Server(port=None) as server, server.client() as client:
        assert server.in_process
        await client.put(b"k", bytes(300))
        await client.put(b"k8\x01", b"1")
        await client.put(b"8\x01", b"2")
        await client.put(b"empty", b"")
        for key in KEYS:
            for serializable in (False, True):
                short = RangeRequest(key=key, serializable=serializable)
                general = RangeRequest(key=key, serializable=serializable, limit=1)
                answers: list[object] = []
                for request in (short, general):
                    message = request.SerializeToString()
                    server.in_process.call(
                        "/etcdserverpb.KV/Range", message, {}, None, answers.append
                    )
                assert answers[0] == answers[1]
                assert isinstance(answers[0], bytes)
                response = RangeResponse.FromString(answers[0])
                assert [kv.key for kv in response.kvs] == [key] * response.count


@pytest.mark.parametrize("key", [b"k", b"\x12\x01", b"k" * 127, b"k" * 128, b"k" * 20_000])
@pytest.mark.parametrize("value", [b"v", bytes(127), bytes(128), bytes(16_383), bytes(16_384)])
def test_plain_puts_are_recognised(key: bytes, value: bytes) -> None:
    request = PutRequest(key=key, value=value)
    found = plain_put(request.SerializeToString())
    assert found
    assert (found.key, found.value, found.message) == (key, value, request)


@pytest.mark.parametrize(
    "request_",
    [
        PutRequest(),
        PutRequest(key=b"k"),
        PutRequest(value=b"v"),
        PutRequest(key=b"k", value=b"v", lease=1),
        PutRequest(key=b"k", value=b"v", prev_kv=True),
        PutRequest(key=b"k", ignore_value=True),
        PutRequest(key=b"k", value=b"v", ignore_lease=True),
    ],
)
def test_puts_with_options_are_not(request_: PutRequest) -> None:
    assert plain_put(request_.SerializeToString()) is None


def test_broken_puts_are_not() -> None:
    """They take the general way, where protobuf refuses them."""
    whole = PutRequest(key=b"k" * 200, value=bytes(200)).SerializeToString()
    assert all(plain_put(whole[:size]) is None for size in range(len(whole)))
    assert plain_put(whole + b"\0") is None
    assert plain_put(b"\x08" + whole[1:]) is None


def test_a_plain_put_takes_a_key_from_its_lease(machine: Machine) -> None:
    machine.grant(7)
    machine.put(b"k", lease=7)
    request = plain_put(PutRequest(key=b"k", value=b"2").SerializeToString())
    assert request
    machine.applier.apply(Command.PUT, request)
    assert not machine.applier.lessor.leases[7].keys
    assert machine.get(b"k") == [(b"k", b"2")]

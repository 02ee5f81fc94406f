"""Calls to the leader: which errors are repeated, whatever their text, and what callers get."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from pykvd.cluster.node.peers import Peers
from pykvd.common.etcd.errors import Code, Failure, RpcError
from tests.unit.cluster.node.running import CONFIG


def follower(outcomes, leader=2):
    config = CONFIG._replace(heartbeat_interval=0.0)
    peers = Peers(SimpleNamespace(member_id=1, leader=leader, stopping=False, config=config), str)
    peers.network = SimpleNamespace(call=AsyncMock(side_effect=outcomes))
    return peers


@pytest.mark.parametrize(
    "code", ["UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED", "INTERNAL", "RESOURCE_EXHAUSTED"]
)
async def test_only_a_repeatable_call_is_repeated(code):
    outcomes = [RpcError(Code[code], "any text"), b"answer"]
    assert await follower(outcomes).repeat_at_leader("kind", b"") == b"answer"
    with pytest.raises(RpcError, match="any text"):
        await follower(outcomes).ask_leader("kind", b"")


async def test_a_refusal_reaches_the_caller():
    peers = follower([RpcError(Code.NOT_FOUND, Failure.NO_LEADER.text), b"answer"])
    with pytest.raises(RpcError, match="NOT_FOUND"):
        await peers.repeat_at_leader("kind", b"")


@pytest.mark.parametrize(("leader", "failure"), [(0, Failure.NO_LEADER), (2, Failure.TIMEOUT)])
async def test_the_last_error_is_one_of_the_api(leader, failure):
    peers = follower(RpcError(Code.UNAVAILABLE, "peer 2 is unreachable"), leader)
    with pytest.raises(RpcError, match=failure.text):
        await peers.repeat_at_leader("kind", b"", 0.01)

"""Calls to the leader: which errors are repeated, whatever their text, and what callers get."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from pykvd.cluster.node.peers import Peers
from pykvd.cluster.peer.limits import PeerLimits
from pykvd.common.etcd.errors import Code, Failure, RpcError
from tests.unit.cluster.node.running import CONFIG, turn

#: Two followers together must not exceed what their leader answers.
AT_ONCE = PeerLimits().max_calls // 2
PAYLOADS = [b"%d" % number for number in range(3 * AT_ONCE)]


class Local(SimpleNamespace):
    member_id, stopping, config = 1, False, CONFIG._replace(heartbeat_interval=0.0)
    is_leader = property(lambda self: self.leader == self.member_id)


def follower(outcomes, leader=2):
    peers = Peers(Local(leader=leader), str)
    peers.network = SimpleNamespace(call=AsyncMock(side_effect=outcomes))
    return peers


@pytest.mark.parametrize(
    "code", ["UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED", "INTERNAL", "RESOURCE_EXHAUSTED"]
)
async def test_a_call_to_the_leader_is_retried_only_if_it_is_marked_retryable(code):
    outcomes = [RpcError(Code[code], "any text"), b"answer"]
    assert await follower(outcomes).retry_at_leader("kind", b"") == b"answer"
    with pytest.raises(RpcError, match="any text"):
        await follower(outcomes).ask_leader("kind", b"")


async def test_a_non_retryable_error_from_the_leader_reaches_the_caller():
    peers = follower([RpcError(Code.NOT_FOUND, Failure.NO_LEADER.text), b"answer"])
    with pytest.raises(RpcError, match="NOT_FOUND"):
        await peers.retry_at_leader("kind", b"")


@pytest.mark.parametrize(("leader", "failure"), [(0, Failure.NO_LEADER), (2, Failure.TIMEOUT)])
async def test_exhausted_retries_at_the_leader_end_with_a_standard_etcd_error(leader, failure):
    peers = follower(RpcError(Code.UNAVAILABLE, "peer 2 is unreachable"), leader)
    with pytest.raises(RpcError, match=failure.text):
        await peers.retry_at_leader("kind", b"", 0.01)


class Backlog:
    """Member 1 with a call for each of PAYLOADS. Nobody answers until `answers` is set."""

    def __init__(self, leader, seconds=0.0):
        self.local = Local(leader=leader)
        self.peers = Peers(self.local, str)
        self.peers.network = self
        self.peers.serve("kind", lambda payload: self.call(1, "kind", payload, 0))
        self.answers = asyncio.Event()
        self.called = {1: [], 2: [], 3: []}
        self.tasks = [
            asyncio.create_task(self.peers.retry_at_leader("kind", each, seconds))
            for each in PAYLOADS
        ]

    async def call(self, member, _kind, payload, _seconds):
        self.called[member].append(payload)
        await self.answers.wait()
        return payload

    async def elect(self, leader):
        self.local.leader = leader
        self.peers.leader_changed()
        await turn()


@pytest.mark.parametrize("before", [0, 2])
async def test_queued_calls_are_sent_to_a_new_leader_only_a_bounded_number_at_a_time(before):
    backlog = Backlog(before)
    await turn()
    await backlog.elect(3)
    assert len(backlog.called[2]) <= AT_ONCE
    assert sorted(backlog.called[3]) == sorted(PAYLOADS[:AT_ONCE])
    backlog.answers.set()
    assert await asyncio.gather(*backlog.tasks) == PAYLOADS
    assert backlog.called[3][AT_ONCE:] == PAYLOADS[AT_ONCE:]


@pytest.mark.parametrize("before", [0, 1, 2])
async def test_a_member_that_becomes_leader_runs_all_calls_it_had_queued_for_forwarding_at_once(
    before,
):
    backlog = Backlog(before)
    await turn()
    backlog.called[1].clear()
    await backlog.elect(1)
    assert sorted(backlog.called[1]) == sorted(PAYLOADS)
    await backlog.elect(3)
    assert len(backlog.called[3]) == AT_ONCE
    backlog.answers.set()
    assert await asyncio.gather(*backlog.tasks) == PAYLOADS


async def test_cancelled_calls_to_the_leader_free_slots_for_queued_calls():
    backlog = Backlog(2)
    await turn()
    for task in backlog.tasks[: 2 * AT_ONCE]:
        task.cancel()
    await turn()
    assert backlog.called[2][AT_ONCE:] == PAYLOADS[2 * AT_ONCE :]
    backlog.answers.set()
    assert await asyncio.gather(*backlog.tasks[2 * AT_ONCE :]) == PAYLOADS[2 * AT_ONCE :]


@pytest.mark.parametrize(("seconds", "failure"), [(0.01, Failure.NO_LEADER), (0, Failure.STOPPED)])
async def test_queued_calls_to_the_leader_fail_on_stop_or_timeout_like_running_calls(
    seconds, failure
):
    backlog = Backlog(0, seconds)
    await turn()
    backlog.local.stopping = failure is Failure.STOPPED
    errors = await asyncio.gather(*backlog.tasks, return_exceptions=True)
    assert {error.message for error in errors} == {failure.text}

"""A stream of renewals while the leader does not answer: its backlog is bounded."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from pykvd.api.v3.access import Access
from pykvd.api.v3.keep_alive import KeepAliveStream
from pykvd.cluster.node.peers import CALLS_AT_ONCE
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.pb import rpc_pb2 as rpc
from tests.unit.cluster.node.running import HeldLog, start_node, turn

LEASES = list(range(1, 3 * CALLS_AT_ONCE))


@pytest.fixture
async def node(tmp_path):
    node, _ = await start_node(tmp_path, HeldLog)
    yield node
    node.close()


class Member:
    """Has got a renewal for each of LEASES. The leader answers with the id as the TTL."""

    def __init__(self, node, *, leads=False):
        self.asked, self.answers, self.error = [], asyncio.Event(), None
        self.stream = Mock(done=False)
        self.stream.finish.side_effect = lambda *_: setattr(self.stream, "done", True)
        local = SimpleNamespace(is_leader=leads, config=node.local.config)
        renewals = Mock(renew_here=lambda _: None, forward=AsyncMock(return_value=None))
        self.time_left = node.peers.time_left
        access = Access(node.applier, node.committer, node.audit)
        self.receiver = KeepAliveStream(
            local, node.applier, self, None, access, renewals, self.stream
        )
        for lease in LEASES:
            self.receiver.message_received(rpc.LeaseKeepAliveRequest(ID=lease).SerializeToString())

    async def retry_at_leader(self, _kind, payload, _seconds):
        self.asked.append(lease := rpc.LeaseKeepAliveRequest.FromString(payload).ID)
        await self.answers.wait()
        if self.error:
            raise self.error
        return b"%d" % lease


async def test_a_keep_alive_stream_stops_reading_until_the_leader_responds_to_its_backlog(node):
    member = Member(node)
    member.receiver.half_closed()
    await turn()
    assert member.asked == LEASES[:CALLS_AT_ONCE]
    assert [name for name, *_ in member.stream.mock_calls] == ["pause_reading"]
    member.answers.set()
    while not member.stream.done:
        await turn()
    sent = [call.args[0] for call in member.stream.send.call_args_list]
    answers = map(rpc.LeaseKeepAliveResponse.FromString, sent)
    assert [(each.ID, each.TTL) for each in answers] == [(lease, lease) for lease in LEASES]
    member.stream.resume_reading.assert_called_once_with()
    member.stream.finish.assert_called_once_with()


@pytest.mark.parametrize("end", ["the client leaves", "a renewal fails"])
async def test_an_ended_keep_alive_stream_forwards_no_more_renewals(node, end):
    member = Member(node)
    await turn()
    if end == "the client leaves":
        member.receiver.closed()
    member.error = RpcError(Code.UNAVAILABLE, "etcdserver: no leader")
    member.answers.set()
    await turn()
    assert member.asked == LEASES[:CALLS_AT_ONCE]


async def test_a_leader_processes_all_renewals_without_pausing_the_stream(node):
    """While its disk stalls no renewal is answered, but each must keep its lease."""
    member = Member(node, leads=True)
    await turn()
    assert member.asked == LEASES
    member.stream.pause_reading.assert_not_called()
    member.answers.set()
    await turn()
    assert member.stream.send.call_count == len(LEASES)

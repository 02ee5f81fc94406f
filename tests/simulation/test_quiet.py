"""A member leaves out what nobody waits for: ticks while it is idle, and haste for a third copy."""

import pytest

from pykvd.cluster.node.ticker import IDLE_TICK_S
from pykvd.pb import rpc_pb2 as rpc
from pykvd.raft import NONE, MessageKind
from tests.simulation.simulator.operation import Method
from tests.simulation.simulator.script import Script
from tests.simulation.simulator.world import HEARTBEAT_SECONDS


@pytest.mark.parametrize(
    ("size", "writes", "pause"),
    [(1, False, IDLE_TICK_S), (1, True, HEARTBEAT_SECONDS), (3, False, HEARTBEAT_SECONDS)],
)
def test_raft_ticks_slow_down_only_in_an_idle_single_member_cluster(
    monkeypatch, size, writes, pause
):
    with Script(size=size) as script:
        script.run(2)
        leader, ticks = script.leader, []
        monkeypatch.setattr(leader.node.leader.leadership, "tick", ticks.append)
        while len(ticks) <= 20:
            if writes:
                script.put(leader, b"k")
            script.run(0.01)
        assert (ticks[20] - ticks[0]) / 20 == pytest.approx(pause, rel=0.1)
        assert not leader.node.ticker.late_ticks


@pytest.mark.parametrize("size", [3, 5])
def test_the_leader_sends_appends_first_to_the_proposing_follower_if_the_two_form_a_quorum(
    monkeypatch, size
):
    def record(messages, *, at_once, partner):
        if any(each.kind is MessageKind.APPEND and each.entries for each in messages):
            partners.append(partner)
        send(messages, at_once=at_once, partner=partner)

    with Script(size=size) as script:
        script.run(2)
        network = script.leader.node.peers.network
        send, partners = network.send, []
        monkeypatch.setattr(network, "send", record)
        for process in script.members:
            script.put(process, b"k")
            script.run(0.5)
            is_enough = size == 3 and process is not script.leader
            assert set(partners) == {process.id if is_enough else NONE}
            partners.clear()


def test_concurrent_lease_renewals_at_a_follower_are_batched_into_few_calls_to_the_leader(
    monkeypatch,
):
    def record(member, kind, *rest):
        kinds.append(kind)
        return call(member, kind, *rest)

    with Script(size=3) as script:
        follower = script.followers[0]
        script.do(follower, Method.GRANT, rpc.LeaseGrantRequest(ID=7, TTL=60))
        script.run(1)
        call, kinds = follower.node.peers.network.call, []
        monkeypatch.setattr(follower.node.peers.network, "call", record)
        request = rpc.LeaseKeepAliveRequest(ID=7)
        renewals = [script.ask(follower, Method.KEEP_ALIVE, request) for _ in range(100)]
        script.run(1)
        assert {each.response.TTL for each in renewals} == {60}
        assert 0 < sum(kind.startswith("lease") for kind in kinds) <= 10

"""Raft goes on while the driver holds a Ready back; nothing may act on what that Ready replaces."""

from unittest.mock import Mock

import pytest

from pykvd.cluster.node.read.reads import BATCH_DELAY_MAX_S
from pykvd.common.etcd.errors import Failure
from pykvd.common.version import build
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.membership import Action, Member
from tests.simulation.simulator.host import peer_url
from tests.simulation.simulator.network import NetworkConditions
from tests.simulation.simulator.operation import Method
from tests.simulation.simulator.script import Script

pytestmark = pytest.mark.quick


def test_a_follower_installs_a_snapshot_despite_continuous_read_index_requests():
    network = NetworkConditions(delay=0.03, jitter=0.0)
    settings = {"snapshot_count": 5, "snapshot_catchup": 0, "iteration_seconds": 0.001}
    with Script(**settings, network=network) as script:
        leader, behind = script.leader, script.followers[0]
        script.isolate(behind)
        for _ in range(12):
            revision = script.put(leader, b"k")
        script.reconnect()
        script.until_exactly(lambda: behind.snapshots_coming)
        while behind.node.store.revision < revision:
            script.ask(behind, Method.RANGE, rpc.RangeRequest(key=b"k"))
            script.run(2 * BATCH_DELAY_MAX_S)
        assert script.world.counts["Ready deferred"]
        assert script.world.counts["snapshot installed"] == 1


@pytest.mark.skipif(build() == "compiled", reason="changes a compiled class")
def test_a_leaders_read_is_batched_while_earlier_read_index_rounds_are_pending():
    """With rounds of their own, messages piled up at a slow leader of five (seed 9960113)."""
    with Script() as script:
        leader = script.leader
        driver = leader.node.driver
        script.isolate(leader)  # so that no round ends, and no message defers a Ready
        driver._process_later = Mock(wraps=driver._process_later)
        for _ in range(3):
            driver._process_later.reset_mock()
            script.ask(leader, Method.RANGE, rpc.RangeRequest(key=b"k"))
            script.run(0.05)
        assert leader.node.raft.reads_overlap()
        assert driver._process_later.called


def depose_while_a_change_is_synced(script):
    """Returns the former leader, which is cut off and whose log hangs, and its successor."""
    old, others = script.leader, script.followers
    script.world.operator.ask(old, Action.UPDATE, Member(old.id, "", (peer_url(old.id),)))
    script.until_exactly(lambda: old.node.driver.changing)
    old.disk.hung.add("log")
    script.isolate(old)
    script.until(lambda: any(each.node.local.keeps_leases for each in others))
    script.until(lambda: not old.node.raft.leader)
    assert old.node.driver.changing
    return old, next(each for each in others if each.node.local.is_leader)


def test_a_deposed_leader_does_not_end_a_lease_that_its_successor_renews():
    with Script() as script:
        script.do(script.leader, Method.GRANT, rpc.LeaseGrantRequest(ID=1, TTL=5))
        old, new = depose_while_a_change_is_synced(script)
        script.reconnect()
        for seconds in range(8):
            if seconds == 5:
                old.disk.hung.clear()
            assert script.do(new, Method.KEEP_ALIVE, rpc.LeaseKeepAliveRequest(ID=1)).TTL == 5
            script.run(1.0)


def test_move_leader_at_a_deposed_leader_fails_with_not_leader():
    with Script() as script:
        old, new = depose_while_a_change_is_synced(script)
        moving = script.ask(old, Method.MOVE_LEADER, rpc.MoveLeaderRequest(targetID=new.id))
        script.run(0.1)
        assert moving.error == Failure.NOT_LEADER.text
        old.disk.hung.clear()

"""Members with different flags keep their promises. Each script ends with the check of leases."""

import pytest

from pykvd.cluster.node.config import NodeConfig
from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.simulator import variety
from tests.simulation.simulator.operation import Method, Outcome
from tests.simulation.simulator.script import Script

pytestmark = pytest.mark.quick

SHORT = rpc.LeaseGrantRequest(ID=1, TTL=1)
RENEWAL = rpc.LeaseKeepAliveRequest(ID=1)


def test_the_simulation_varies_each_setting_of_a_node_or_says_why_not():
    assert sorted([*variety.VALUES, *variety.NOT_DRAWN]) == sorted(NodeConfig._fields)


def restart(script, process, **settings):
    process.config = process.config._replace(**settings)
    process.crash()
    process.start()
    script.until(lambda: process.serving)


def make_leader(script, process):
    script.run(3.0)
    script.do(script.leader, Method.MOVE_LEADER, rpc.MoveLeaderRequest(targetID=process.id))
    assert script.leader is process


def wait_for_expiry(script):
    script.until(lambda: 1 in script.world.checks.truth.lease_ends)


def test_a_lease_lives_for_the_minimum_ttl_of_the_follower_that_granted_it():
    with Script() as script:
        patient = script.followers[0]
        restart(script, patient, election_timeout=10.0)
        assert script.do(patient, Method.GRANT, SHORT).TTL == 15
        assert script.do(patient, Method.KEEP_ALIVE, RENEWAL).TTL == 15
        wait_for_expiry(script)


def test_a_leader_with_a_higher_minimum_renews_a_lease_for_the_ttl_that_its_successor_knows():
    with Script() as script:
        patient, usual = script.followers
        restart(script, patient, election_timeout=10.0)
        make_leader(script, patient)
        assert script.do(usual, Method.GRANT, SHORT).TTL == 2
        assert script.do(usual, Method.KEEP_ALIVE, RENEWAL).TTL == 2
        patient.kill()
        wait_for_expiry(script)


@pytest.mark.parametrize(("before", "after", "ttl"), [(10.0, 1.2, 15), (1.2, 10.0, 2)])
def test_a_lease_keeps_its_ttl_when_the_log_is_replayed_under_another_election_timeout(
    before, after, ttl
):
    with Script(size=1) as script:
        (process,) = script.members
        restart(script, process, election_timeout=before, batch_interval=60.0)
        assert ttl == script.do(process, Method.GRANT, SHORT).TTL
        assert process.disk.applied()[0] < process.node.committer.index, "nothing to replay"
        restart(script, process, election_timeout=after, batch_interval=0.1)
        assert ttl == script.do(process, Method.KEEP_ALIVE, RENEWAL).TTL
        wait_for_expiry(script)


@pytest.mark.parametrize("others", [0.6, 1.2])
def test_a_successor_with_a_shorter_election_timeout_honours_the_old_leaders_last_renewal(others):
    with Script() as script:
        patient = script.followers[0]
        restart(script, patient, election_timeout=10.0)
        make_leader(script, patient)
        for follower in script.followers:
            restart(script, follower, election_timeout=others)
        script.do(patient, Method.GRANT, SHORT)
        script.run(3.0)
        script.do(patient, Method.KEEP_ALIVE, RENEWAL)
        script.isolate(patient)
        for _ in range(160):
            script.ask(patient, Method.KEEP_ALIVE, RENEWAL)
            script.run(0.05)
        wait_for_expiry(script)


@pytest.mark.parametrize("heartbeat", [0.1, 1.0])
def test_a_leader_whose_disk_stalls_renews_at_once_whatever_its_heartbeat_interval(heartbeat):
    with Script() as script:
        for process in script.members:
            restart(script, process, election_timeout=10.0, heartbeat_interval=heartbeat)
        leader = script.leader
        script.do(leader, Method.GRANT, SHORT)
        script.run(2.0)
        leader.disk.hung.add("log")
        script.put(script.followers[0], b"k")
        for _ in range(30):
            renewal = script.ask(leader, Method.KEEP_ALIVE, RENEWAL)
            script.run(0.1)
            assert renewal.outcome is Outcome.ANSWERED


@pytest.mark.parametrize("heartbeat", [0.1, 0.2, 0.24])
def test_a_leader_with_distant_followers_renews_at_once_though_its_disk_stalls(heartbeat):
    with Script() as script:
        for process in script.members:
            restart(script, process, election_timeout=10.0, heartbeat_interval=heartbeat)
        leader = script.leader
        script.do(leader, Method.GRANT, rpc.LeaseGrantRequest(ID=1, TTL=60))
        script.world.network.conditions.delay = 0.15
        script.run(2.0)
        leader.disk.hung.add("log")
        script.put(script.followers[0], b"k")
        renewals = []
        for _ in range(60):
            renewals.append(script.ask(leader, Method.KEEP_ALIVE, RENEWAL))
            script.run(0.03)
        script.run(0.4)
        assert all(each.outcome is Outcome.ANSWERED for each in renewals)

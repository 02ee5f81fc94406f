"""While a majority is healthy, its calls finish and leases end (`simulator/liveness.py`)."""

import pytest

from pykvd.pb import rpc_pb2 as rpc
from tests.harness.models import new_seeds
from tests.simulation.simulator import liveness
from tests.simulation.simulator.disk import DiskSpeed
from tests.simulation.simulator.liveness import CALL_SECONDS, TROUBLES, LivenessWorld
from tests.simulation.simulator.operation import Method
from tests.simulation.simulator.plan import Plan
from tests.simulation.simulator.run import run_world
from tests.simulation.simulator.script import Script
from tests.simulation.simulator.world import ELECTION_SECONDS

RENEWAL = rpc.LeaseKeepAliveRequest(ID=1)
#: The time at which a world without drawn faults heals its majority.
HEALING = 5.0


@pytest.mark.quick
@pytest.mark.parametrize("seed", range(len(TROUBLES)))
def test_a_majority_makes_progress_after_faults_are_healed_for_fixed_seeds(seed):
    run_world(LivenessWorld(seed))


def test_the_liveness_check_does_not_expect_an_ungranted_lease_to_end():
    """Seed 2616662320."""
    with Script(quiet_seconds=12.0) as script:
        assert script.do(script.leader, Method.KEEP_ALIVE, RENEWAL).TTL == 0


def calm_world(monkeypatch, trouble, size=3, broken="frozen"):
    """The first member of the majority leads, and the minority breaks at the healing."""
    monkeypatch.setattr(liveness, "BROKEN", (broken,))
    plan = Plan(size=size, seconds=HEALING, quiet_seconds=8.0, clients=0, watchers=0)
    world = LivenessWorld(0, trouble, plan)
    world.scheduler.at(HEALING - 2, lambda: world.faults.transfer(world._majority[0].id))
    return world


def put_at(world, time):
    """Returns a list that gets the call."""

    def put():
        request = rpc.PutRequest(key=b"k0", value=b"%d" % world.next_number)
        calls.append(world.clients[0].start(world.leader(), Method.PUT, request))

    calls = []
    world.scheduler.at(time, put)
    return calls


def test_a_write_stuck_in_a_slow_sync_finishes_soon_after_faults_are_healed(monkeypatch):
    """Seed 9960937."""

    def slow_down():
        for member in world.members.values():
            member.disk.speed = DiskSpeed(sync=(0.9, 0.9))

    world = calm_world(monkeypatch, "broken connections")
    world.scheduler.at(HEALING - 0.1, slow_down)
    calls = put_at(world, HEALING - 0.1)
    run_world(world)
    assert HEALING < calls[0].returned < HEALING + CALL_SECONDS


def test_a_leader_transfer_to_a_just_frozen_member_delays_a_write_past_the_usual_limit(monkeypatch):
    """Seed 9970984."""
    world = calm_world(monkeypatch, "broken connections")
    world.scheduler.at(HEALING + 0.001, lambda: world.faults.transfer(world._others[0].id))
    calls = put_at(world, HEALING + 0.01)
    run_world(world)
    assert calls[0].returned - calls[0].invoked > CALL_SECONDS


def test_the_liveness_check_tolerates_slow_lease_renewals_when_the_leader_is_backlogged(
    monkeypatch,
):
    """Such a renewal waits in its queue three times (seeds 9962001, 9963241 and 9963861)."""

    def grant_and_renew():
        if world._majority[0].message_seconds:
            request = rpc.LeaseKeepAliveRequest(ID=client.grant(liveness.TTL))
            renewals.append(client.start(follower, Method.KEEP_ALIVE, request))
        world.scheduler.after(0.3, grant_and_renew)

    world, renewals = calm_world(monkeypatch, "slow leader", size=5, broken="as it is"), []
    client, follower = world.clients[1], world._majority[1]
    grant_and_renew()
    run_world(world)
    one_backlog = liveness.BACKLOG_MAX * 0.002
    slowest = max(each.returned - each.invoked for each in renewals)
    assert slowest > CALL_SECONDS + one_backlog


@pytest.mark.long
@pytest.mark.parametrize("chunk", range(24))
def test_a_majority_makes_progress_after_faults_are_healed_for_fresh_seeds(chunk):
    for seed in new_seeds(chunk, 20):
        run_world(LivenessWorld(seed))


@pytest.mark.parametrize("priorities", [(), (2, 1, 1)])
def test_in_a_partial_partition_the_member_that_reaches_both_sides_becomes_stable_leader(
    priorities,
):
    with Script(priorities=priorities) as script:
        leader, (middle, far) = script.leader, script.followers
        script.cut([leader], [far])
        script.run(5 * ELECTION_SECONDS)
        term = middle.node.raft.term
        script.put(far, b"k1")
        script.run(25 * ELECTION_SECONDS)
        assert (script.leader, middle.node.raft.term) == (middle, term)


def test_a_leader_with_a_hung_log_hands_over_although_it_reaches_only_one_follower():
    with Script(patience=(6.0,)) as script:
        leader, (middle, far) = script.leader, script.followers
        script.cut([leader], [far])
        leader.disk.hung.add("log")
        script.put(middle, b"k1")


def grant(script, ttl, lease=1):
    script.do(script.leader, Method.GRANT, rpc.LeaseGrantRequest(ID=lease, TTL=ttl))
    return script.world.checks.truth.lease_ends


@pytest.mark.quick
@pytest.mark.parametrize("arrival", [0.0, 3.0])
def test_a_renewal_that_arrives_while_a_single_member_is_paused_keeps_the_lease(arrival):
    with Script(size=1, patience=(30.0,), checkpoint_seconds=10.0) as script:
        grant(script, 10)
        ended = grant(script, 10, lease=2)
        script.leader.pause(16.0)
        script.run(arrival)
        assert script.do(script.leader, Method.KEEP_ALIVE, RENEWAL).TTL == 10
        script.run(1.0)
        assert list(ended) == [2]


def test_a_lease_expires_although_its_member_is_paused_again_and_again():
    with Script(size=1) as script:
        ended = grant(script, 3)
        for _ in range(6):
            script.leader.pause(2.0)
            script.run(2.1)
        assert 1 in ended


def kill_leader(script):
    leader = script.leader
    leader.kill()
    script.run(1.0)
    leader.start()
    script.run(7.0)


@pytest.mark.parametrize(("size", "ttl", "kills"), [(3, 60, 14), (1, 10, 11)])
def test_only_an_unrenewed_lease_ends_while_leaders_keep_crashing(size, ttl, kills):
    with Script(size=size, checkpoint_seconds=10.0) as script:
        grant(script, 10)
        ended = grant(script, ttl, lease=2)
        for _ in range(kills):
            kill_leader(script)
            script.do(script.leader, Method.KEEP_ALIVE, RENEWAL)
        assert list(ended) == [2]


def test_time_without_a_leader_is_not_deducted_from_a_leases_ttl():
    with Script() as script:
        grant(script, 20)
        script.until(lambda: all(m.node.applier.lessor.leases[1].remaining for m in script.members))
        for process in script.members:
            script.isolate(process)
        script.run(30.0)
        script.reconnect()
        script.run(12.0)
        assert script.do(script.leader, Method.KEEP_ALIVE, RENEWAL).TTL == 20

"""While a majority is healthy, its calls finish and leases end (`simulator/liveness.py`)."""

import pytest

from pykvd.pb import rpc_pb2 as rpc
from tests.harness.models import new_seeds
from tests.simulation.simulator.liveness import TROUBLES, LivenessWorld
from tests.simulation.simulator.operation import Method
from tests.simulation.simulator.run import run_world
from tests.simulation.simulator.script import Script
from tests.simulation.simulator.world import ELECTION_SECONDS

RENEWAL = rpc.LeaseKeepAliveRequest(ID=1)


@pytest.mark.quick
@pytest.mark.parametrize("seed", range(len(TROUBLES)))
def test_a_healed_majority_makes_progress(seed):
    run_world(LivenessWorld(seed))


@pytest.mark.parametrize(
    "seed",
    [9960113, 9960937, 9970984, 367659285],
    ids=["slow leader of five", "slow sync at the healing", "successor freezes", "slow log"],
)
def test_runs_that_once_missed_a_bound(seed):
    run_world(LivenessWorld(seed))


@pytest.mark.parametrize("seed", [9962001, 9963241, 9963861])
def test_runs_in_which_a_renewal_queued_three_times(seed):
    run_world(LivenessWorld(seed))


@pytest.mark.long
@pytest.mark.parametrize("chunk", range(24))
def test_a_healed_majority_makes_progress_in_new_runs(chunk):
    for seed in new_seeds(chunk, 20):
        run_world(LivenessWorld(seed))


@pytest.mark.parametrize("priorities", [(), (2, 1, 1)])
def test_the_lead_goes_to_the_member_that_reaches_both_ends_of_a_cut_and_stays(priorities):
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
def test_a_renewal_that_arrives_while_a_lone_member_stands_still_counts(arrival):
    with Script(size=1, patience=(30.0,), checkpoint_seconds=10.0) as script:
        grant(script, 10)
        ended = grant(script, 10, lease=2)
        script.leader.pause(16.0)
        script.run(arrival)
        assert script.do(script.leader, Method.KEEP_ALIVE, RENEWAL).TTL == 10
        script.run(1.0)
        assert list(ended) == [2]


def test_a_lease_ends_although_its_member_stands_still_again_and_again():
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


def test_time_without_a_leader_is_not_deducted():
    with Script() as script:
        grant(script, 20)
        script.until(lambda: all(m.node.applier.lessor.leases[1].remaining for m in script.members))
        for process in script.members:
            script.isolate(process)
        script.run(30.0)
        script.reconnect()
        script.run(12.0)
        assert script.do(script.leader, Method.KEEP_ALIVE, RENEWAL).TTL == 20

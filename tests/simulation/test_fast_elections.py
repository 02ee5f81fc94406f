"""Elections on evidence (ADR 18), on virtual time: when they happen, who wins, what is kept."""

from __future__ import annotations

import errno

import pytest

from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.simulator.disk import DiskSpeed
from tests.simulation.simulator.network import NetworkConditions
from tests.simulation.simulator.operation import Method, Outcome
from tests.simulation.simulator.script import Script
from tests.simulation.simulator.world import ELECTION_SECONDS, HEARTBEAT_SECONDS

AT_ONCE = HEARTBEAT_SECONDS / 2
RENEWAL = rpc.LeaseKeepAliveRequest(ID=1)

sizes = pytest.mark.parametrize("size", [3, 5])


def cluster(size=3, sync=0.002, delay=0.002, **settings):
    disk, network = DiskSpeed(sync=(0.002, sync)), NetworkConditions(delay / 2, delay / 2)
    return Script(size=size, disk=disk, network=network, **settings)


def settled(script):
    """The leader, some time after the start and at any phase of the ticks."""
    for process in script.members:
        process.pause(script.world.rng.uniform(1, 2) * HEARTBEAT_SECONDS)
    script.run(2 * ELECTION_SECONDS + script.world.rng.random())
    return script.leader


def next_election(script):
    """The seconds until it and its winner. It must take one term, and be the only one."""
    elections, now = script.world.checks.raft.elections, script.world.scheduler.now
    last = elections[-1]
    script.until(lambda: elections[-1] is not last)
    assert elections[-1].term == last.term + 1
    return elections[-1].time - now, elections[-1].member


def restart(*processes):
    for process in processes:
        process.kill()
    for process in processes:
        process.start()


# When, and who


@sizes
@pytest.mark.quick
def test_a_killed_leader_is_replaced_at_once(size):
    with cluster(size) as script:
        settled(script).kill()
        seconds, winner = next_election(script)
        assert (seconds < AT_ONCE, winner) == (True, 2)


@sizes
def test_a_leader_that_vanishes_without_refusing_connections_is_replaced_in_3_heartbeats(size):
    with cluster(size) as script:
        leader = settled(script)
        leader.kill()
        leader.refuses = False
        assert next_election(script)[0] < 3 * HEARTBEAT_SECONDS + AT_ONCE


def test_two_leaders_killed_in_a_row_are_each_replaced_at_once():
    with cluster(5) as script:
        for _ in range(2):
            script.put(script.leader, b"k1")
            script.leader.kill()
            assert next_election(script)[0] < AT_ONCE


@pytest.mark.parametrize("may_campaign", [True, False])
def test_a_leader_that_restarts_before_any_refused_connection_causes_a_prompt_election(
    may_campaign,
):
    with cluster() as script:
        leader = settled(script)
        restart(leader)
        leader.node.raft.allow_campaigns(allowed=may_campaign)
        seconds, winner = next_election(script)
        assert (seconds < AT_ONCE, winner) == (True, 1 if may_campaign else 2)


@pytest.mark.in_ci
@sizes
@pytest.mark.parametrize("seed", range(3))
def test_a_frozen_leader_is_replaced_within_the_election_timeout_and_a_heartbeat(size, seed):
    with cluster(size, seed=seed) as script:
        leader = settled(script)
        script.ask(leader, Method.RANGE, rpc.RangeRequest(key=b"k1"))  # sends a last heartbeat
        script.run(0.005)
        leader.pause(5.0)
        assert -0.005 < next_election(script)[0] - ELECTION_SECONDS < HEARTBEAT_SECONDS + 0.02


@sizes
def test_after_all_members_are_killed_a_restarted_majority_elects_a_leader_at_once(size):
    with cluster(size) as script:
        settled(script)
        for process in script.members:
            process.kill()
        for process in script.members[size // 2 :]:
            script.run(0.7)
            process.start()
        assert next_election(script)[0] < AT_ONCE


@pytest.mark.parametrize(
    ("priorities", "behind", "expected"),
    [
        ((3, 1, 2), 0, 3),
        ((3, 2, 1), 2, 3),
        ((1, 0, 1), 0, 3),
        ((1, 0, 1), 3, 2),
        ((9, 1, 4, 3, 2), 3, 4),
    ],
)
def test_the_member_with_the_newest_log_wins_the_election_and_priority_breaks_ties(
    priorities, behind, expected
):
    with cluster(len(priorities), priorities=priorities) as script:
        leader = settled(script)
        script.world.network.cut([leader.id], [behind])
        script.put(leader, b"k1")
        leader.kill()
        script.reconnect()
        seconds, winner = next_election(script)
        assert (seconds < AT_ONCE, winner) == (True, expected)


def test_a_frozen_preferred_candidate_delays_the_election_by_two_heartbeats_at_most():
    with cluster(5) as script:
        settled(script).kill()
        script.world.members[2].pause(5.0)
        assert next_election(script)[0] < 2 * HEARTBEAT_SECONDS + AT_ONCE


@pytest.mark.in_ci("*-3")
@sizes
@pytest.mark.parametrize(("sync", "delay"), [(0.02, 0.002), (0.2, 0.002), (0.002, 0.1), (0.2, 0.1)])
def test_slow_disks_and_links_split_no_votes(size, sync, delay):
    with cluster(size, sync, delay) as script:
        for _ in range(4):
            leader = settled(script)
            leader.kill()
            assert next_election(script)[0] < 2 * sync + 8 * delay
            leader.start()


@pytest.mark.parametrize(
    ("size", "without_polls", "is_fast"),
    [(3, 1, False), (3, 2, False), (5, 1, False), (5, 2, True)],
)
def test_failover_is_fast_only_if_the_leader_and_a_majority_have_fast_elections(
    size, without_polls, is_fast
):
    with cluster(size, without_polls=(without_polls,)) as script:
        leader = settled(script)
        script.put(leader, b"k1")
        leader.kill()
        assert (next_election(script)[0] < 3 * HEARTBEAT_SECONDS) == is_fast


def test_a_leader_restarted_to_turn_fast_elections_on_is_replaced_at_once():
    with cluster(without_polls=(1,)) as script:
        leader = settled(script)
        leader.never_polls = False
        restart(leader)
        assert next_election(script)[0] < AT_ONCE


def test_an_election_succeeds_when_a_member_without_fast_elections_is_a_rival_candidate():
    for seed in range(4):
        with cluster(delay=0.1, seed=seed, without_polls=(3,)) as script:
            settled(script).kill()
            script.run(HEARTBEAT_SECONDS * (2 + seed / 4))
            old = script.world.members[3]
            old.loop.run(lambda node=old.node: (node.raft.campaign(), node.driver.process()))
            next_election(script)


@pytest.mark.in_ci("1-*")
@pytest.mark.parametrize("without_polls", [(), (2,), (2, 3)])
@pytest.mark.parametrize("writes", [1, 2])  # the second puts the first one's commit into the log
@pytest.mark.parametrize("seed", range(5))
def test_a_crash_looping_former_leader_does_not_disrupt_the_new_leader(seed, writes, without_polls):
    with cluster(seed=seed, without_polls=without_polls) as script:
        broken, healthy = settled(script), script.followers[0]
        script.world.faults.heal()  # from now on a failed member restarts within the timeout
        broken.disk.error = errno.ENOSPC, ("store",)
        for _ in range(writes):
            script.put(broken, b"k1")
        script.run(6 * ELECTION_SECONDS)
        term, life = healthy.node.raft.term, broken.life
        script.run(2 * ELECTION_SECONDS)
        assert healthy.node.raft.term == term
        assert broken.life > life + 2
        script.put(healthy, b"k2")


def test_restarting_all_members_just_after_an_election_still_elects_a_leader_at_once():
    with cluster() as script:
        settled(script).kill()
        for process in script.members:
            process.disk.hung.add("store")
        script.put(script.leader, b"k1")
        restart(*script.members)
        assert next_election(script)[0] < AT_ONCE


# False evidence


def reset_all(script):
    script.world.faults.reset(script.members, script.members)


def reject_a_minority(script):
    """Until just before the leader would hand over to a member that reaches all."""
    script.world.faults.reject([script.leader], script.followers[: len(script.members) // 2])
    script.world.scheduler.after(1.9 * ELECTION_SECONDS, script.reconnect)


def restart_a_shared_proxy(script):
    """It opens the leader's ports last."""
    leader, followers = script.leader, script.followers
    script.world.faults.reject(script.members, script.members)
    script.run(0.2)
    script.reconnect()
    reset_all(script)
    script.world.faults.reject([leader], followers)
    script.run(0.2)
    script.reconnect()


def restart_a_minority(script):
    restart(*script.followers[: len(script.members) // 2])


@sizes
@pytest.mark.parametrize(
    "event", [reset_all, reject_a_minority, restart_a_shared_proxy, restart_a_minority]
)
def test_connection_resets_and_proxy_or_follower_restarts_cause_no_election(size, event):
    with cluster(size) as script:
        term = settled(script).node.raft.term
        event(script)
        script.run(4 * ELECTION_SECONDS)
        assert {each.node.raft.term for each in script.members} == {term}, "an election"


# A deposed leader that lives on


def rejected(script, leader):
    script.world.faults.reject([leader], script.followers)


def frozen(script, leader):
    script.isolate(leader)
    leader.pause(4.0)


def others_restarted(script, leader):
    script.isolate(leader)
    restart(*script.followers)


def renewed_at_both(script, leader):
    rejected(script, leader)
    next_election(script)
    script.do(script.leader, Method.KEEP_ALIVE, RENEWAL)


@pytest.mark.parametrize(
    ("event", "without_polls"),
    [
        (rejected, ()),
        (frozen, ()),
        (renewed_at_both, ()),
        (rejected, (1,)),
        (others_restarted, ()),
        (others_restarted, (1,)),
    ],
)
def test_a_fast_election_never_expires_a_renewed_lease_early(event, without_polls):
    """The checks at the end of a script compare the lease's end with its last renewal."""
    for seed, size in enumerate((3, 5, 3, 3)):
        with cluster(
            size, seed=seed, without_polls=without_polls, checkpoint_seconds=60.0
        ) as script:
            leader = settled(script)
            script.do(leader, Method.GRANT, rpc.LeaseGrantRequest(ID=1, TTL=8))
            script.run(2 * HEARTBEAT_SECONDS)
            event(script, leader)
            while leader.node.local.is_leader:
                script.ask(leader, Method.KEEP_ALIVE, RENEWAL)
                script.run(0.05)
            script.until(lambda: 1 in script.world.checks.truth.lease_ends)


@pytest.mark.quick
@pytest.mark.parametrize("phase", range(4))
def test_a_leader_whose_quorum_heartbeat_acks_are_stale_does_not_confirm_a_lease_renewal(phase):
    with cluster(delay=HEARTBEAT_SECONDS) as script:
        leader = settled(script)
        script.do(leader, Method.GRANT, rpc.LeaseGrantRequest(ID=1, TTL=60))
        script.run(2 * ELECTION_SECONDS + phase * HEARTBEAT_SECONDS)
        leader.pause(ELECTION_SECONDS)
        script.run(ELECTION_SECONDS / 2)  # the answers arrive, and wait for the leader
        rejected(script, leader)
        script.run(ELECTION_SECONDS / 2)
        renewal = script.ask(leader, Method.KEEP_ALIVE, RENEWAL)
        script.run(3 * HEARTBEAT_SECONDS)
        assert leader.node.local.is_leader
        assert renewal.outcome is not Outcome.ANSWERED


def test_a_leader_with_recent_heartbeat_acks_renews_a_lease_without_contacting_followers():
    with cluster() as script:
        leader = settled(script)
        script.do(leader, Method.GRANT, rpc.LeaseGrantRequest(ID=1, TTL=60))
        script.run(2 * ELECTION_SECONDS)
        script.isolate(leader)
        assert script.do(leader, Method.KEEP_ALIVE, RENEWAL).TTL == 60


def test_a_deposed_leader_answers_no_read():
    with cluster() as script:
        old = settled(script)
        rejected(script, old)
        next_election(script)
        script.put(script.leader, b"k1")
        read = script.ask(old, Method.RANGE, rpc.RangeRequest(key=b"k1"))
        script.run(HEARTBEAT_SECONDS)
        assert old.node.local.is_leader
        assert read.outcome is not Outcome.ANSWERED

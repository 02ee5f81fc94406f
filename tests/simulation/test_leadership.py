"""The lead moves away from a bad disk and to a higher priority, and otherwise stays."""

from __future__ import annotations

import pytest

from pykvd.cluster.autopilot.leadership import PAUSE
from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.simulator.disk import DiskSpeed
from tests.simulation.simulator.lasting import RECOVERY_SECONDS
from tests.simulation.simulator.member import Process
from tests.simulation.simulator.operation import Method, Outcome
from tests.simulation.simulator.script import Script
from tests.simulation.simulator.world import ELECTION_SECONDS

PAUSE_SECONDS = PAUSE * ELECTION_SECONDS
SLOW = DiskSpeed(sync=(0.1, 0.2))


def keep_writing(script: Script, process: Process, seconds: float) -> None:
    end = script.world.scheduler.now + seconds
    while script.world.scheduler.now < end:
        script.put(process, b"k")
        script.run(0.5)


def elections(script: Script) -> list[int]:
    return [each.member for each in script.world.checks.raft.elections]


def test_lease_renewal_succeeds_within_three_election_timeouts_after_the_leaders_wal_hangs() -> (
    None
):
    with Script(patience=(12.0,)) as script:
        sick, (follower, _) = script.leader, script.followers
        sick.disk.hung.add("log")
        begun = script.world.scheduler.now
        script.do(follower, Method.GRANT, rpc.LeaseGrantRequest(ID=7, TTL=5))
        renewed = script.do(follower, Method.KEEP_ALIVE, rpc.LeaseKeepAliveRequest(ID=7))
        assert renewed.TTL == 5
        assert script.world.scheduler.now - begun < 3 * ELECTION_SECONDS
        assert script.leader is not sick
        script.until(lambda: 7 not in follower.node.applier.lessor.leases)


@pytest.mark.parametrize("file", ["log", "store"])
def test_a_leader_whose_wal_or_store_hangs_transfers_leadership_and_fails_health_checks(
    file: str,
) -> None:
    with Script() as script:
        sick, disks = script.leader, script.leader.node.leader.leadership.disks
        sick.disk.hung.add(file)
        script.put(script.followers[0], b"k")
        script.run(2 * ELECTION_SECONDS)
        assert script.leader is not sick
        script.run(2 * ELECTION_SECONDS)
        assert f"the {file} in {sick.disk.directory}" in disks.unready()
        script.run(14.0)
        assert not disks.dead()
        script.run(2.0)
        assert f"the {file} in {sick.disk.directory}" in disks.dead()
        sick.disk.hung.clear()
        script.run(1.0)
        assert (disks.unready(), disks.dead(), getattr(disks, file).stalls) == ("", "", 1)


def test_a_leader_with_a_hung_wal_keeps_leadership_if_no_other_member_could_be_elected() -> None:
    """No other member could be elected, and this one still renews leases."""
    with Script() as script:
        sick, (follower, dead) = script.leader, script.followers
        script.do(follower, Method.GRANT, rpc.LeaseGrantRequest(ID=7, TTL=10))
        script.run(0.1)
        dead.crash()
        sick.disk.hung.add("log")
        put = script.ask(
            follower, Method.PUT, rpc.PutRequest(key=b"k", value=b"%d" % script.number)
        )
        script.run(5 * ELECTION_SECONDS)
        assert put.outcome is not Outcome.ANSWERED
        assert script.world.leader() is sick


def test_a_leader_with_a_much_slower_disk_transfers_leadership_after_a_delay() -> None:
    with Script() as script:
        slow, follower = script.leader, script.followers[0]
        slow.disk.speed = SLOW
        keep_writing(script, follower, PAUSE_SECONDS)
        assert script.leader is slow
        keep_writing(script, follower, PAUSE_SECONDS)
        assert script.leader is not slow


@pytest.mark.parametrize("sync", [(0.1, 0.2), (1.5, 2.5)])
def test_leadership_does_not_move_when_all_disks_are_equally_slow(
    sync: tuple[float, float],
) -> None:
    with Script(patience=(12.0,)) as script:
        before = elections(script)
        for each in script.members:
            each.disk.speed = DiskSpeed(sync=sync, commit=sync)
        keep_writing(script, script.followers[0], 3 * PAUSE_SECONDS)
        assert elections(script) == before


def test_the_highest_priority_member_becomes_leader_after_a_delay_and_stays_leader() -> None:
    with Script(priorities=(1, 2, 5)) as script:
        first, _, preferred = script.members
        script.run(PAUSE_SECONDS - 2)
        assert script.leader is first
        script.run(5.0)
        assert script.leader is preferred
        script.run(2 * PAUSE_SECONDS)
        assert elections(script) == [first.id, preferred.id]


@pytest.mark.parametrize("trouble", ["slow", "hung", "behind"])
def test_leadership_is_not_transferred_to_an_unhealthy_high_priority_member(trouble: str) -> None:
    with Script(priorities=(1, 1, 5), snapshot_count=5, snapshot_catchup=0) as script:
        first, _, preferred = script.members
        if trouble == "behind":
            script.world.plan.snapshot_seconds = 1000.0
            preferred.crash()
            keep_writing(script, first, 6.0)
            preferred.start()
        preferred.disk.speed = SLOW if trouble == "slow" else preferred.disk.speed
        preferred.disk.hung |= {"store"} if trouble == "hung" else set()
        keep_writing(script, first, 2 * PAUSE_SECONDS)
        assert elections(script) == [first.id]
        assert not first.node.raft.status().transferee
        script.world.plan.snapshot_seconds = 0.2
        script.world.plan.quiet_seconds = 30.0


@pytest.mark.in_ci
@pytest.mark.parametrize("seed", range(3))
def test_a_priority_0_member_is_not_elected_while_other_members_can_lead(seed: int) -> None:
    with Script(seed=seed, priorities=(0, 1, 1)) as script:
        for end in (Process.crash, Process.stop, Process.crash):
            leader = script.leader
            script.run(2.0)
            end(leader)
            script.until(lambda: script.world.leader() not in (None, leader))  # noqa: B023
            script.until(lambda: not leader.running)  # noqa: B023
            leader.start()
        assert 1 not in elections(script)


def test_a_priority_0_member_leads_only_until_another_member_has_caught_up() -> None:
    with Script(priorities=(0, 1, 1)) as script:
        leader, (witness, behind) = script.leader, script.followers
        behind.crash()
        script.put(leader, b"k")
        leader.crash()
        behind.start()
        script.until(lambda: script.world.leader() is witness)
        script.run(3 * ELECTION_SECONDS)
        assert script.leader is behind


def test_a_priority_0_leader_waits_before_handing_back_to_a_member_that_just_crashed() -> None:
    """One that kept crashing left the cluster without a leader most of the time (seed 7501087)."""
    with Script(priorities=(0, 2, 0)) as script:
        sick = script.members[1]
        script.until(lambda: script.world.leader() is sick)
        script.run(1.0)
        sick.crash()
        witness = script.leader
        sick.start()
        script.run(PAUSE_SECONDS / 2)
        assert script.leader is witness
        script.run(PAUSE_SECONDS)
        assert script.leader is sick


def test_a_leader_whose_defragmentation_hangs_transfers_leadership() -> None:
    with Script() as script:
        sick = script.leader
        script.run(1.0)
        sick.disk.hung.add("store")
        sick.loop.run(lambda: sick.loop.create_task(sick.node.store.backend.defragment()))
        script.put(sick, b"k")
        script.run(2 * ELECTION_SECONDS)
        assert script.leader is not sick


def test_two_priority_0_members_elect_a_leader_soon_after_a_partition_between_them_heals() -> None:
    """Each round is three timeouts late (seed 8001661)."""
    with Script(priorities=(2, 0, 0)) as script:
        preferred, one, other = script.members
        script.until(lambda: script.world.leader() is preferred)
        script.cut([one], [other])
        preferred.crash()
        script.run(5.5)
        script.reconnect()
        script.run(RECOVERY_SECONDS - 5.5)
        assert script.world.leader() in (one, other)


def test_a_member_without_a_leader_fails_requests_only_after_the_request_timeout() -> None:
    with Script(patience=(30.0,)) as script:
        lonely = script.followers[0]
        script.do(lonely, Method.GRANT, rpc.LeaseGrantRequest(ID=7, TTL=20))
        script.isolate(lonely)
        script.until(lambda: not lonely.node.local.leader)
        asked = [
            script.ask(lonely, Method.PUT, rpc.PutRequest(key=b"k", value=b"%d" % script.number)),
            script.ask(lonely, Method.RANGE, rpc.RangeRequest(key=b"k")),
            script.ask(lonely, Method.ALARM, rpc.AlarmRequest()),
            script.ask(lonely, Method.KEEP_ALIVE, rpc.LeaseKeepAliveRequest(ID=7)),
        ]
        script.run(5 + 2 * ELECTION_SECONDS - 0.5)
        assert not any(each.error or each.repeated for each in asked)
        script.run(1.5)
        assert all(each.error or each.repeated for each in asked)

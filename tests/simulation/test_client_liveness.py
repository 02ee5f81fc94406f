"""With a minority of members broken, the client is delayed once at most (bounds: ADR 18)."""

from __future__ import annotations

import asyncio
from contextlib import contextmanager, suppress

import pytest

from tests.simulation.simulator.application import DELAY, application
from tests.simulation.simulator.disk import DiskSpeed
from tests.simulation.simulator.network import NetworkConditions
from tests.simulation.simulator.script import Script
from tests.simulation.simulator.world import ELECTION_SECONDS, HEARTBEAT_SECONDS

OUTAGE = 25.0
TIMEOUT = 10.0
#: From the first unanswered call until a member gets no more.
NOTICED = 1.0
#: Until the next call goes to each of five members.
ROUND = 1.5
#: Until a watch has left a broken member: with other calls to tell, and by keepalive alone.
WATCH_BUSY, WATCH_IDLE = 8.0, 18.0

FAULTS = {
    "cut off": lambda script, member: script.isolate(member),
    "mute": lambda script, member: script.world.network.cut([member.id], script.world.members),
    "frozen": lambda _, member: member.pause(OUTAGE + TIMEOUT),
    "powered off": lambda _, member: member.crash(),
}
faults = pytest.mark.parametrize("fault", FAULTS)
seeds = pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 20))]
)


@contextmanager
def cluster(size=3, seed=0):
    """Without the check of the history at the end, which does not know the program's calls."""
    disk, network = DiskSpeed(sync=(0.002, 0.002)), NetworkConditions(0.001, 0.001)
    script = Script(seed=seed, size=size, disk=disk, network=network)
    with script.__enter__()._exits:
        yield script


def slow(calls):
    return [each for each in calls if each.error or each.seconds > HEARTBEAT_SECONDS]


def watch(app):
    """Watch at the first endpoint."""
    return app.start(app.follow(app.do(app.client.watch("app/", prefix=True).__aenter__())))


async def hold_lease(client):
    return await client.lease(6).__aenter__()


@pytest.mark.in_ci("0-*")
@faults
@seeds
def test_a_broken_member_slows_at_most_one_call_of_a_client(fault, seed):
    with cluster(seed=seed) as script:
        members = [*script.followers, script.leader]
        with application(script, members) as app:
            app.do(app.keep_calling(seed % 2 * 2, waits=True))  # with connections, or without
            FAULTS[fault](script, members[0])
            app.do(app.keep_calling(OUTAGE - 6, waits=True))
            assert len(slow(app.calls)) <= 1


@pytest.mark.in_ci("0-*")
@faults
@seeds
def test_calls_watches_and_leases_fail_over_from_a_broken_minority_of_members(fault, seed):
    size, with_leader = (3, 5, 5, 3)[seed % 4], seed % 2
    with cluster(size, seed) as script:
        members = [*script.followers, script.leader][:: -1 if with_leader else 1]
        with application(script, members) as app:
            watching, lease = watch(app), app.do(hold_lease(app.client))
            app.do(app.keep_calling(2, waits=False))
            broken = script.world.scheduler.now
            for member in members[: size // 2]:
                FAULTS[fault](script, member)
            app.do(app.keep_calling(OUTAGE - 6, waits=False))
            script.run(HEARTBEAT_SECONDS)

            led = max(broken, script.world.checks.raft.elections[-1].time)
            assert not [each for each in slow(app.calls) if each.began > led + ROUND + NOTICED]
            assert max(each.seconds for each in app.calls) < TIMEOUT + DELAY
            assert all(each.error.maybe_applied for each in app.calls if each.error)
            assert not lease.lost.is_set()
            assert not watching.done()
            for key, written in app.written.items():
                assert app.seen[key] < max(led + WATCH_BUSY, written + HEARTBEAT_SECONDS)


@pytest.mark.parametrize("fault", ["cut off", "frozen", "powered off"])
def test_an_idle_watch_moves_off_a_broken_member_without_other_calls(fault):
    with cluster() as script, application(script, [*script.followers, script.leader]) as app:
        watch(app)
        FAULTS[fault](script, script.followers[0])
        script.put(script.leader, b"app/")
        script.run(5 * ELECTION_SECONDS + NOTICED if fault == "cut off" else WATCH_IDLE)
        assert b"app/" in app.seen


def test_a_cancelled_call_also_makes_the_client_avoid_a_frozen_member():
    async def impatient():
        with suppress(TimeoutError):
            await asyncio.wait_for(app.call(), 1.5)

    with cluster() as script, application(script, script.members) as app:
        FAULTS["frozen"](script, script.followers[0])
        for _ in range(12):
            app.do(impatient())
        assert len(app.calls) == 11


def test_client_calls_do_not_fail_over_to_a_partitioned_member_while_the_majority_pauses():
    with cluster() as script, application(script, script.members) as app:
        alone, *majority = *script.followers, script.leader
        script.isolate(alone)
        app.do(app.keep_calling(15, waits=False))
        app.calls.clear()
        for each in majority:
            each.pause(2.5)
        app.do(app.keep_calling(5, waits=False))
        assert not any(each.error for each in app.calls)


@faults
def test_a_member_that_recovers_gets_calls_again(fault):
    with cluster() as script, application(script, script.members) as app:
        member = script.followers[0]
        FAULTS[fault](script, member)
        app.do(app.keep_calling(12, waits=False))
        script.reconnect()
        member.start()
        script.until(lambda: member.loop.paused_until < script.world.scheduler.now)
        app.do(app.keep_calling(10, waits=False))
        assert len({app.do(app.client.maintenance.status()).member_id for _ in range(3)}) == 3


@pytest.mark.in_ci("0-*")
@pytest.mark.parametrize("fault", [None, "cut off", "frozen", "powered off"])
@seeds
def test_calls_during_an_election_succeed_as_soon_as_a_leader_is_elected(fault, seed):
    with cluster(5, seed) as script, application(script, script.members) as app:
        leader, (broken, *voters) = script.leader, script.followers
        if fault:
            FAULTS[fault](script, broken)
        else:
            voters.append(broken)
        app.do(app.keep_calling(5, waits=False))
        app.calls.clear()
        for each in voters:  # a long election
            script.isolate(each)
        app.kill(leader)
        script.until(lambda: not any(each.node.local.leader for each in voters))
        calling = app.start(app.keep_calling(5, waits=False))
        script.run(0.5)
        script.reconnect()
        if fault == "cut off":
            script.isolate(broken)
        script.until(calling.done)
        elected = script.world.checks.raft.elections[-1].time
        for call in app.calls:
            assert not call.error
            assert call.began + call.seconds < max(elected, call.began) + HEARTBEAT_SECONDS / 4

"""Concurrent writes stay near their floor on slow links, and share entries on busy processors."""

from __future__ import annotations

import pytest

from pykvd.cluster.node.write import proposals
from pykvd.cluster.node.write.entry_limit import EntryLimit
from tests.simulation.simulator.speeds import Puts, charge_cpu, cluster, set_speed

#: Seconds of a sync and of a round trip.
FAST, NEAR, FAR = (0.0002, 0.0002), (0.002, 0.001), (0.01, 0.03)
#: Seconds of CPU time for an entry and for a Put.
QUICK_CPU, BUSY_CPU = (0.00015, 0.00001), (0.0005, 0.0001)


def begin(script, role, cpu=QUICK_CPU):
    for each in script.members:
        charge_cpu(each, *cpu)
    return Puts(script, script.leader if role == "leader" else script.followers[0])


def floor(speed, role):
    return speed[0] + speed[1] * (1 if role == "leader" else 2)


def add_callers(script, puts, callers):
    for number in range(callers):
        script.world.scheduler.after(number * 1e-5, puts.add_caller)
    puts.measure(3 * callers)


@pytest.mark.in_ci("(0.002, 0.001)-leader", "(0.01, 0.03)-follower")
@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("speed", [NEAR, FAR], ids=str)
def test_randomly_timed_concurrent_puts_take_little_more_than_the_disk_and_network_minimum(
    speed, role
):
    with cluster(speed, from_start=True) as script:
        puts = begin(script, role)
        puts.add_rate(200)
        assert puts.measure(300).seconds < (1.15 if speed is FAR else 1.3) * floor(speed, role)


@pytest.mark.in_ci("leader")
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_many_concurrent_puts_on_a_slow_link_are_batched_yet_stay_near_the_minimum_latency(role):
    with cluster(FAR, from_start=True) as script:
        puts = begin(script, role)
        add_callers(script, puts, 200)
        seconds, batch = puts.measure(1000)
    assert seconds < 1.3 * floor(FAR, role)
    assert batch > 20


def test_put_latency_settles_near_the_new_minimum_after_the_network_slows_down():
    with cluster(FAST, from_start=True) as script:
        puts = begin(script, "leader")
        puts.add_rate(50)
        puts.measure(10)
        set_speed(script, FAR)
        puts.measure(30)
        puts.add_rate(150)
        assert puts.measure(300).seconds < 1.15 * floor(FAR, "leader")


@pytest.mark.in_ci("fast disks")
@pytest.mark.parametrize(
    ("speed", "cpu", "callers", "forgets"),
    [
        pytest.param(FAST, BUSY_CPU, 20, False, id="fast disks"),
        pytest.param(NEAR, BUSY_CPU, 20, False, id="near members"),
        pytest.param(FAST, BUSY_CPU, 150, True, id="base latency learnt under load"),
        pytest.param((0.002, 0.005), (0.002, 0.0015), 20, False, id="throttled"),
    ],
)
def test_proposal_pacing_does_not_shrink_write_batches_when_the_cpu_is_the_bottleneck(
    monkeypatch, speed, cpu, callers, forgets
):
    def batch():
        with cluster(speed, from_start=True) as script:
            puts = begin(script, "leader", cpu)
            add_callers(script, puts, callers)
            if forgets:  # as after an election
                script.leader.node.writes.proposals._limit = EntryLimit(1 << 20)
            return puts.measure(10 * callers).batch

    paced = batch()
    monkeypatch.setattr(proposals, "MAX_PACED", 0)
    assert paced >= 0.98 * batch()


def test_a_cut_off_follower_keeps_a_bounded_number_of_paced_proposals_in_flight():
    with cluster(FAR, from_start=True) as script:
        puts, follower = begin(script, "follower"), script.followers[0]
        puts.add_rate(200)
        puts.measure(20)
        script.isolate(follower)
        script.run(0.6)
        assert len(follower.node.writes.proposals._waiting) == proposals.MAX_PACED

"""All members stop, as before a restore: with right clocks, every archived time restores."""

from dataclasses import replace
from itertools import permutations

import pytest

from tests.simulation.simulator.archive_stops import Signal, Stop
from tests.simulation.simulator.archive_world import CALM, ArchiveWorld, archiving
from tests.simulation.simulator.operation import Method
from tests.simulation.simulator.run import run_world

#: One member stops alone. The others follow together, and the slower one then has no majority.
SIGNALS = {"first": Signal(0.0), "quick": Signal(2.0), "slow": Signal(2.0, drain_seconds=1.0)}


def run_stop(stop: Stop) -> ArchiveWorld:
    with archiving():
        world = ArchiveWorld(0, calm=replace(CALM, seconds=0.0, quiet_seconds=4.0))
        world.stops = [stop]
        run_world(world)
    return world


@pytest.mark.in_ci("slow-quick-first-*")
@pytest.mark.parametrize("idle_seconds", [12.0, 3.0])
@pytest.mark.parametrize("write", [Method.PUT, Method.GRANT], ids=["key", "lease"])
@pytest.mark.parametrize("order", [*permutations(SIGNALS)], ids="-".join)
def test_backups_can_restore_to_just_before_a_cluster_shutdown_whatever_the_stop_order(
    order, write, idle_seconds
):
    signals = tuple(SIGNALS[each] for each in order)
    world = run_stop(Stop(30.0, 1000.0, (write, write), idle_seconds, signals))
    assert world.counts["all members stopped"]
    assert world.counts["covered time"]

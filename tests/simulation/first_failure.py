"""The search for a seed at which a check of the simulation fails."""

from __future__ import annotations

import pytest

from tests.simulation.simulator.plan import Plan, draw_plan
from tests.simulation.simulator.run import SeedFailed, run_world
from tests.simulation.simulator.world import World

SEEDS = 200


def first_failure(faults: tuple[str, ...], **settings: object) -> str:
    """The first line of what the first of up to `SEEDS` failing seeds says."""
    for seed in range(SEEDS):
        world = World(seed, plan=_plan(seed, faults, settings))
        try:
            run_world(world)
        except SeedFailed as failure:
            return str(failure).split("\n")[0]
    pytest.fail(f"not noticed in {SEEDS} runs")


def _plan(seed: int, faults: tuple[str, ...], settings: dict[str, object]) -> Plan:
    plan = draw_plan(World.rng_of(seed, "plan"))
    plan.faults = faults
    for name, value in settings.items():
        setattr(plan, name, value)
    return plan

"""A seed is a run: the same one each time, in each process."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.simulation.simulator.run import SeedFailed, run_seed, run_world
from tests.simulation.simulator.world import World

ROOT = Path(__file__).parents[2]
SEEDS = (1, 17, *(pytest.param(seed, marks=pytest.mark.long) for seed in (14, 35)))
#: The seeds reach different parts of the simulator. Replace one that no longer draws its event.
EVENTS = {1: "member add", 17: "disaster", 14: "host added", 35: "lasting: slow disk"}


@pytest.mark.in_ci
@pytest.mark.parametrize("seed", SEEDS)
def test_rerunning_a_simulation_seed_gives_an_identical_trace(seed: int) -> None:
    first = run_seed(seed)
    assert first.counts[EVENTS[seed]]
    assert first.lines(messages=True) == run_seed(seed).lines(messages=True)


@pytest.mark.in_ci
@pytest.mark.parametrize("hash_seed", [0, 1])
def test_a_simulation_seed_gives_an_identical_trace_in_a_process_with_another_hash_seed(
    hash_seed: int,
) -> None:
    """Whatever order sets of str and bytes have there."""
    shown = subprocess.run(
        [sys.executable, "-m", "tests.simulation", "--seed", "17", "--messages"],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": str(hash_seed)},
        capture_output=True,
        text=True,
        check=True,
    ).stdout
    world = run_seed(17)
    expected = [str(world.plan), *world.lines(messages=True), "seed 17 holds"]
    assert shown.splitlines() == expected


def test_different_seeds_give_different_simulation_plans_and_traces() -> None:
    first, second = run_seed(1), run_seed(2)
    assert first.plan != second.plan
    assert first.lines(messages=True) != second.lines(messages=True)


def test_a_simulation_failure_message_names_its_seed_and_ends_with_the_last_trace_events(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def break_a_promise(_: World) -> None:
        raise AssertionError("a promise was broken")

    monkeypatch.setattr(World, "_check", break_a_promise)
    world = World(3)
    with pytest.raises(SeedFailed) as caught:
        run_world(world)
    text = str(caught.value).split("\n")
    assert text[0] == "seed 3: AssertionError: a promise was broken"
    assert text[-60:] == world.lines(messages=True)[-60:]

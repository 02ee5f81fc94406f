"""Many clusters, each with its own mix of faults: see `make sim`."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

from tests.harness.excuses import assert_few_skip
from tests.harness.models import new_seeds
from tests.simulation.simulator.rare import never_reached
from tests.simulation.simulator.run import attempt, run_seed

SEEDS = 40
QUICK_SEEDS = 10
SEEDS_FOR_RARE_PATHS = 1000


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(seed, marks=pytest.mark.quick if seed < QUICK_SEEDS else pytest.mark.long)
        for seed in range(SEEDS)
    ],
)
def test_cluster_invariants_hold_under_random_faults_for_fixed_seeds(seed: int) -> None:
    run_seed(seed)


def test_one_snapshot_is_enough_although_large_batches_follow_it() -> None:
    """Over 1 MiB is written during the transfer."""
    run_seed(255790740)


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_each_invariant_check_is_skipped_in_only_a_small_share_of_simulated_runs() -> None:
    shares = {"lives of leases": 0.2, "ends of leases": 0.1, "that wrong clocks are corrected": 0.1}
    shares["that times are known"] = 0.4  # a quarter of the runs have a wrong clock
    assert_few_skip([run_seed(seed).counts for seed in range(QUICK_SEEDS, SEEDS + 20)], shares)


def test_a_simulation_run_leaks_no_file_descriptors() -> None:
    """Thousands of runs share a process."""
    directory = run_seed(0).directory
    files = [each.resolve() for each in Path("/dev/fd").iterdir()]
    assert [each for each in files if each.is_relative_to(directory)] == []


@pytest.mark.long
@pytest.mark.parametrize("chunk", range(40))
def test_cluster_invariants_hold_under_random_faults_for_fresh_seeds(chunk: int) -> None:
    """A failure names its seed."""
    for seed in new_seeds(chunk, 50):
        run_seed(seed)


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_the_simulation_seeds_together_reach_every_listed_rare_code_path() -> None:
    counts = Counter[str]()
    for seed in range(SEEDS_FOR_RARE_PATHS):
        result = attempt(seed)
        assert not result.failure
        counts += result.counts
        if not never_reached(counts):
            return
    assert never_reached(counts) == []

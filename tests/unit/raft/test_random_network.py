"""Clusters on a network and disks that do their worst, step by random step.

Checked after every step (figure 3 of the paper): election safety, log matching, leader
completeness and state machine safety; that reads are linearizable and membership changes go one
by one. In the end the faults stop, and the cluster must elect a leader and agree.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.harness.models import new_seed
from tests.unit.raft.world import World, run

if TYPE_CHECKING:
    from collections.abc import Sequence

SEEDS = 50


def check_seeds(seeds: Sequence[int]) -> None:
    """Run all seeds; the failing one is named."""
    progress = answered = 0
    for seed in seeds:
        try:
            world = run(World(seed))
        except Exception as error:
            raise AssertionError(f"seed {seed}: {error}") from error
        progress += world.checker.commit
        answered += world.checker.answered
    # The faults leave room for work, or nothing would have been tested.
    assert progress > 8 * len(seeds)
    assert answered > len(seeds)


@pytest.mark.parametrize("block", range(5))
def test_raft_safety_holds_on_a_faulty_network_for_fixed_seeds(block: int) -> None:
    check_seeds(range(block * SEEDS // 5, (block + 1) * SEEDS // 5))


@pytest.mark.long
@pytest.mark.parametrize("block", range(20))
def test_raft_safety_holds_on_a_faulty_network_for_fresh_seeds(block: int) -> None:
    check_seeds([new_seed() for _ in range(500)])

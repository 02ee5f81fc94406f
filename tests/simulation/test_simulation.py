"""Many clusters, each with its own mix of faults: see `make sim` and `make sim-many`."""

from __future__ import annotations

import secrets

import pytest

from tests.simulation.run import run_seed

SEEDS = 100
CHUNK = 10


@pytest.mark.parametrize("first", range(0, SEEDS, CHUNK))
def test_clusters_keep_their_promises_whatever_goes_wrong(first: int) -> None:
    for seed in range(first, first + CHUNK):
        run_seed(seed)


@pytest.mark.long
@pytest.mark.parametrize("chunk", range(40))
def test_clusters_keep_their_promises_in_new_runs(chunk: int) -> None:
    """A failure names its seed."""
    for _ in range(50):
        run_seed(secrets.randbits(32))

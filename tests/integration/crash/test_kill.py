"""`kill -9` at random moments: a few rounds in every test run, many with `-m long`.

The long version is also `python -m tests.integration.crash --rounds 200`, which takes a seed.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import pytest

from tests.harness import ETCD, PYKVD, Kind
from tests.harness.models import new_seed
from tests.integration.crash.campaign import Campaign, on_slow_disk

if TYPE_CHECKING:
    from pathlib import Path


def play(kind: Kind, home: Path, rounds: int) -> int:
    """That many rounds with a random seed, which is printed; returns the acknowledged writes."""
    seed = new_seed()
    print(f"seed {seed}")
    with Campaign(kind, home, seed) as campaign:
        for _ in range(rounds):
            campaign.round()
        return campaign.acknowledged


def test_killing_the_server_at_random_moments_loses_no_acknowledged_write(tmp_path: Path) -> None:
    assert play(PYKVD, tmp_path, rounds=3) > 0


@pytest.mark.long
def test_killing_a_server_on_a_slow_disk_loses_no_acknowledged_write(tmp_path: Path) -> None:
    assert play(on_slow_disk(PYKVD), tmp_path, rounds=3) > 0


@pytest.mark.etcd
@pytest.mark.skipif(not ETCD.installed(), reason="etcd is not installed")
def test_the_lost_write_checker_passes_when_a_real_etcd_is_killed(tmp_path: Path) -> None:
    assert play(ETCD, tmp_path, rounds=1) > 0


@pytest.mark.long
@pytest.mark.timeout(0)
@pytest.mark.parametrize("campaign", range(8))
@pytest.mark.parametrize("kind", [PYKVD, on_slow_disk(PYKVD)], ids=["fast", "slow"])
def test_many_rounds_of_killing_the_server_lose_no_acknowledged_write(
    kind: Kind, campaign: int, tmp_path: Path
) -> None:
    assert play(kind, tmp_path, rounds=int(os.environ.get("PYKVD_TEST_ROUNDS", "25"))) > 0

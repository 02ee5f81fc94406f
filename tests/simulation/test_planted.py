"""The simulation finds faults that are planted on purpose, with nothing arranged for them."""

from __future__ import annotations

import pytest

from tests.simulation.simulator.planted import FAULTS, find

FOUND_SOON = (
    "empty page ends stream",
    "progress before start",
    "old id given again",
    "sweep beside reads",
)
SOON = 20
#: Seeds that have found a fault late. Trying them first only saves time: if a change of the
#: generator makes one useless, the search begins at 0.
FOUND_BY = {
    "answer ends batch": 22,
    "late is refused": 77,
    "late by our clock": 18,
    "end of log cut": 76,
    "store without log": 27,
    "emptied member votes": 27,
    "snapshot removed early": 64,
    "renewals unconfirmed": 74,
    "reads by the clock": 35,
    "new command too early": 107,
    "level of those present": 134,
    "majority ignored": 14,
    "dead learner stays": 14,
    "failed sync ignored": 37,
    "corruption spreads": 30,
    "half an entry stored": 22,
    "swept keys twice": 909,
    "quota counts twice": 81,
    "quota ignores deletions": 20,
    "quota's use not stored": 19,
}


@pytest.mark.parametrize("name", FAULTS)
def test_every_planted_fault_patches_a_name_that_still_exists(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`setattr` raises for a name that is gone, which only the long tests would show."""
    FAULTS[name][1](monkeypatch)


@pytest.mark.parametrize("name", FOUND_SOON)
def test_selected_injected_bugs_are_detected_within_a_few_seeds(name: str) -> None:
    assert find(name, most=SOON).seeds


@pytest.mark.long
@pytest.mark.parametrize("name", FAULTS)
def test_the_simulation_detects_every_injected_bug(name: str) -> None:
    assert (name in FOUND_BY and find(name, first=FOUND_BY[name], most=1).seeds) or find(name).seeds


@pytest.mark.long
def test_the_simulation_detects_a_snapshot_file_removed_too_early_within_100_seeds() -> None:
    assert "No such file" in find("snapshot removed early", most=100).failure

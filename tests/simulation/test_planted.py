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
    assert find(name).seeds


@pytest.mark.long
def test_the_simulation_detects_a_snapshot_file_removed_too_early_within_100_seeds() -> None:
    assert "No such file" in find("snapshot removed early", most=100).failure

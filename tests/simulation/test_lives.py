"""The rule for starting and leading, in every life of up to five machines and three events."""

import pytest

from pykvd.cluster.autopilot import startup_policy
from tests.simulation.simulator.lives import MACHINES, explore

#: The lives of a cluster of each size are checked in so many parts.
PARTS = {1: 1, 2: 1, 3: 1, 4: 3, MACHINES: 8}


@pytest.mark.in_ci("1-3", "3-2")
@pytest.mark.parametrize(("size", "events"), [(1, 3), (2, 3), (3, 2), (MACHINES, 1)])
def test_member_startup_and_rejoin_rules_are_safe_in_all_short_failure_sequences(size, events):
    assert explore(size, events) > 30


@pytest.mark.long
@pytest.mark.parametrize(
    ("size", "part"), [(size, n) for size in PARTS for n in range(PARTS[size])]
)
def test_member_startup_and_rejoin_rules_are_safe_in_all_sequences_of_three_failure_events(
    size, part
):
    assert explore(size, 3, part, PARTS[size]) > 300


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "broken", "size", "shown"),
    [
        ("LISTEN", 0.0, MACHINES, "bootstraps beside a cluster|could have heard"),
        ("_with_entries", lambda *_: startup_policy.Serve(), 2, "could have heard"),
        ("knows_more", lambda *_: False, 2, "leads alone"),
        ("_has_removed", lambda *_: True, 2, "has lost nothing"),
    ],
)
def test_the_exhaustive_search_of_failure_sequences_detects_each_injected_startup_bug(
    name, broken, size, shown, monkeypatch
):
    monkeypatch.setattr(startup_policy, name, broken)
    with pytest.raises(AssertionError, match=shown):
        explore(size, 3)

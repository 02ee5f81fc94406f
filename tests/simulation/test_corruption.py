"""A member that has lost a part of its directory says so, and is whole again with it."""

from __future__ import annotations

import pytest

from tests.simulation.simulator.corruption import KINDS
from tests.simulation.simulator.script import Script


@pytest.mark.parametrize("kind", ["log lost", "store lost", "directory emptied"])
def test_half_a_member_is_refused(kind: str) -> None:
    with Script() as script:
        damaged = script.followers[0]
        script.put(script.leader, b"k0")
        damaged.crash()
        damaged.damage.strike(kind)
        assert script.world.counts[f"{kind}: refused"] == 1
        damaged.start()
        script.put(script.leader, b"k1")


@pytest.mark.parametrize("kind", KINDS)
def test_nothing_that_can_be_proven_is_missing(kind: str) -> None:
    """`Damage` checks it; what the first stroke met is the old directory of the second."""
    with Script(snapshot_count=5, snapshot_catchup=0) as script:
        damaged = script.followers[0]
        for _ in range(4):
            for number in range(12):
                script.put(script.leader, b"k%d" % (number % 3))
            damaged.crash()
            damaged.damage.strike("log lost")
            damaged.damage.strike(kind)
            damaged.start()
            script.until(lambda: damaged.serving)

"""A value that has changed on one member's disk stays there."""

from __future__ import annotations

from tests.simulation.rot import KEY, RIGHT
from tests.simulation.script import Script


def test_a_corrupt_leader_hands_over_instead_of_sending_its_store() -> None:
    with Script(snapshot_count=5, snapshot_catchup=0) as script:
        corrupt, (healthy, behind) = script.leader, script.followers
        behind.crash()
        script.world.rot.write()
        for _ in range(30):
            revision = script.put(corrupt, b"k")
        script.compact(corrupt, revision)
        script.run(1.0)
        script.world.rot.strike(corrupt)
        assert script.world.rot.victim is corrupt
        behind.start()
        script.until(lambda: behind.serving)
        assert script.leader is healthy
        assert RIGHT in behind.node.store.get(KEY)
        assert corrupt.node.corruption

"""The members' own changes of the membership, where chance would take long to bring them to it."""

from __future__ import annotations

from tests.simulation.simulator.fleet import is_changing
from tests.simulation.simulator.script import Script


def test_autopilot_drops_a_dead_members_pending_removal_if_it_returns_after_a_leader_change() -> (
    None
):
    """The dead member is back by then, and its vote is needed: others have gone."""
    with Script(
        size=5, autopilot=True, remove_dead_after=1.5, min_members=3, quiet_seconds=30.0
    ) as script:
        leader = script.leader
        dead, *others = script.followers
        script.run(2.0)
        dead.crash()
        script.until_exactly(lambda: is_changing(leader))
        script.isolate(leader)
        script.until(lambda: script.world.leader() in others)
        dead.start()
        script.until(lambda: dead.serving)
        gone = [each for each in others if each is not script.leader][:2]
        for process in gone:
            process.crash()
        script.reconnect()
        script.run(1.0)
        assert dead.id in script.leader.node.local.membership.members
        for process in gone:
            process.start()

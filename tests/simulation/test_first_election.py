"""One founder calls the first election of a new cluster at once, and no later one."""

from __future__ import annotations

import pytest

from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.simulator.disk import DiskSpeed
from tests.simulation.simulator.operation import Method
from tests.simulation.simulator.script import Script
from tests.simulation.simulator.world import ELECTION_SECONDS, HEARTBEAT_SECONDS

#: A vote takes longer to be stored than a tick lasts.
SLOW = (1.5 * HEARTBEAT_SECONDS, 1.5 * HEARTBEAT_SECONDS)


def elections(script: Script) -> list[tuple[int, int]]:
    """The terms that had a leader, and that leader."""
    return [(each.term, each.member) for each in script.world.checks.raft.elections]


@pytest.mark.parametrize("pre_vote", [True, False])
def test_a_new_cluster_elects_its_first_leader_before_one_election_timeout_has_passed(
    pre_vote: bool,
) -> None:
    with Script(pre_vote=pre_vote) as script:
        assert script.world.scheduler.now < ELECTION_SECONDS
        assert elections(script) == [(2, 1)]


@pytest.mark.parametrize("pre_vote", [True, False])
def test_the_first_candidate_wins_in_one_term_although_slow_disks_delay_the_votes(
    pre_vote: bool,
) -> None:
    with Script(pre_vote=pre_vote, disk=DiskSpeed(sync=SLOW)) as script:
        assert elections(script) == [(2, 1)]


@pytest.mark.parametrize("pre_vote", [True, False])
def test_the_first_leader_does_not_campaign_against_the_target_of_its_leader_transfer(
    pre_vote: bool,
) -> None:
    with Script(pre_vote=pre_vote) as script:
        script.world.plan.disk.sync = SLOW
        script.do(script.leader, Method.MOVE_LEADER, rpc.MoveLeaderRequest(targetID=2))
        script.run(3 * ELECTION_SECONDS)
        assert elections(script) == [(2, 1), (3, 2)]


@pytest.mark.parametrize(("pre_vote", "winner"), [(True, 1), (False, 3)])
def test_repeated_campaign_calls_do_not_restart_an_election_in_progress(
    pre_vote: bool, winner: int
) -> None:
    """An embedded cluster calls every few milliseconds until its members serve."""
    with Script(pre_vote=pre_vote) as script:
        script.run(ELECTION_SECONDS)  # until all logs are equal, so that any member can win
        for process in script.members:
            process.crash()
        script.world.plan.disk.sync = SLOW
        for process in script.members:
            process.start()
        script.run(HEARTBEAT_SECONDS)
        caller = script.members[2]
        for _ in range(150):
            caller.loop.run(caller.node.ticker.campaign)
            script.run(0.005)
        assert elections(script) == [(2, 1), (3, winner)]

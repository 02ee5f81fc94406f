"""Whatever the members report, the lead comes to rest, and never with one that is unfit."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvd.cluster.autopilot.leadership import PAUSE, Move, Report, TransferPolicy, Voter
from tests.harness.models import model_settings


def report(priority: int, wait: float, file: str, sync: float | None, corrupt: bool) -> Report:
    return Report(priority, slowest=wait, sync=sync, corrupt=corrupt, **{f"{file}_wait": wait})


REPORTS = st.builds(
    report,
    st.integers(0, 3),
    st.sampled_from([0.0, 0.0, 0.0, 0.4, 0.9, 1.5, 30.0]),
    st.sampled_from(["log", "store"]),
    st.sampled_from([None, 0.001, 0.005, 0.011, 0.025, 0.05, 0.1, 0.3]),
    st.sampled_from([False, False, False, True]),
)


def first_move(reports: list[Report], leader: int) -> Move | None:
    succession = TransferPolicy(leader, 1.0)
    others = [Voter(number, each) for number, each in enumerate(reports) if number != leader]
    moves = (
        succession.next_move(reports[leader], others, len(reports), float(second))
        for second in range(PAUSE + 1)
    )
    return next(filter(None, moves), None)


@model_settings(max_examples=500)
@given(st.lists(REPORTS, min_size=2, max_size=5))
def test_leadership_transfers_never_cycle_and_never_go_to_an_unfit_member(
    reports: list[Report],
) -> None:
    leaders = [0]
    while move := first_move(reports, leaders[-1]):
        assert move.to not in leaders
        assert reports[move.to].log_wait < 1.0
        assert not reports[move.to].corrupt
        leaders.append(move.to)


def test_a_leader_transfer_skips_a_candidate_that_reaches_too_few_voters() -> None:
    hung, healthy = report(1, 2.0, "log", None, False), Report()
    cut_off = Report(priority=9, reaches=[0])
    assert first_move([hung, cut_off, healthy], 0).to == 2


def test_a_leader_transfer_skips_a_candidate_whose_wal_has_begun_to_hang() -> None:
    """Its median has only the syncs that have finished (seed 2122648153)."""
    stalled, hanging = report(1, 1.5, "store", 0.005, False), report(1, 0.4, "log", 0.004, False)
    assert first_move([stalled, hanging, Report(sync=0.005)], 0).to == 2


def test_a_leader_whose_disk_delays_lease_renewals_steps_down_sooner_than_a_merely_slow_one() -> (
    None
):
    """Renewing a new lease waits for up to two of the leader's syncs (seed 367659285)."""

    def moves(sync: float) -> list[int]:
        succession, others = TransferPolicy(0, 1.0), [Voter(1, Report(sync=0.005))]
        return [at for at in range(15) if succession.next_move(Report(sync=sync), others, 2, at)]

    assert (moves(0.1), moves(0.3)) == ([PAUSE], [2, 2 + PAUSE])


HUNG, CORRUPT = Report(store_wait=1.0), Report(corrupt=True)
#: "When a leader hands over" of the manual: the reports of the leader and of member 1, and after
#: how many seconds the lead moves. Member 2 lags, and can only vote.
HANDOVERS = {
    "a write hangs": (HUNG, Report(slowest=0.4), 0),
    "the other disk has waited too": (HUNG, Report(slowest=0.6), None),
    "the other log hangs too": (Report(store_wait=9), Report(log_wait=2, slowest=2), None),
    "the other member is stopping": (HUNG, Report(stopping=True), None),
    "the store is corrupt": (CORRUPT, Report(priority=0, slowest=0.9), 0),
    "corrupt, and the other disk has hung": (CORRUPT, Report(slowest=1.0), None),
    "slow": (Report(sync=0.03), Report(sync=0.005), 10),
    "slower, but under 20 ms": (Report(sync=0.015), Report(sync=0.001), None),
    "slow, but not five times": (Report(sync=0.03), Report(sync=0.008), None),
    "slow beside priority 0": (Report(sync=0.3), Report(priority=0, sync=0.001), None),
    "a higher priority, and all disks slow": (Report(sync=0.3), Report(priority=2, sync=0.3), 10),
    "a higher priority, but fewer links": (Report(reaches=[1, 2]), Report(2, reaches=[0]), None),
    "links of an older release are unknown": (Report(reaches=[1, 2]), Report(priority=2), 10),
    "more links": (Report(reaches=[1]), Report(reaches=[0, 2]), 2),
    "more links, but priority 0": (Report(reaches=[1]), Report(priority=0, reaches=[0, 2]), None),
    "the leader has priority 0": (Report(priority=0), Report(), 0),
}


def seconds_to_move(own: Report, other: Report, failed: tuple[int, ...] = ()) -> int | None:
    succession = TransferPolicy(0, 1.0, failed)
    others = [Voter(1, other), Voter(2, Report(), caught_up=False)]
    return next((at for at in range(15) if succession.next_move(own, others, 3, at)), None)


@pytest.mark.parametrize(("own", "other", "seconds"), HANDOVERS.values(), ids=HANDOVERS)
def test_a_leader_hands_over_after_a_delay_that_depends_on_its_health_and_priority(
    own: Report, other: Report, seconds: int | None
) -> None:
    assert seconds_to_move(own, other) == seconds


def test_leadership_returns_to_a_recently_failed_leader_only_after_ten_healthy_seconds() -> None:
    assert seconds_to_move(Report(priority=0), Report(), failed=(1,)) == 10


@pytest.mark.parametrize("sync", [0.005, None])
def test_a_slow_leader_hands_over_to_the_member_with_the_fastest_known_disk(
    sync: float | None,
) -> None:
    assert first_move([Report(sync=0.1), Report(sync=sync), Report(sync=0.004)], 0).to == 2

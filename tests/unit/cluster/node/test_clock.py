"""A member's clock beside those of the others."""

import pytest

from pykvd.cluster.node.clock import TOLERANCE_NS, ClusterClock

SECOND = 10**9
DAY = 86_400 * SECOND
NOW = 1000 * DAY


class Wall:
    """A clock that can be set; `elapsed` is what passes."""

    def __init__(self, error: int = 0) -> None:
        self.error = error
        self.elapsed = 0
        self.clock = ClusterClock(lambda: NOW + self.elapsed + self.error, lambda: self.elapsed)

    def compare(self, errors: list[int], members: int = 3) -> None:
        """The others tell their times, which are wrong by these."""
        self.clock.compare([NOW + error for error in errors], members)

    @property
    def shown_error(self) -> int:
        """How wrong the time is that the member goes by."""
        return self.clock.time_ns() - NOW - self.elapsed


@pytest.mark.parametrize("error", [-DAY, DAY])
def test_a_wrong_local_clock_is_corrected_to_the_time_of_the_majority(error: int) -> None:
    wall = Wall(error)
    assert wall.shown_error == error
    wall.compare([0])
    assert wall.shown_error == error, "one against one tells nothing"
    wall.compare([0, SECOND])
    assert abs(wall.shown_error) <= SECOND


def test_a_correct_local_clock_is_not_adjusted_to_a_minority_of_wrong_peers() -> None:
    wall = Wall()
    for others in ([DAY], [DAY, 0], [0, -DAY], [DAY, DAY, 0, SECOND]):
        wall.compare(others, 5 if len(others) == 4 else 3)
        assert wall.shown_error == 0


def test_a_clock_within_the_tolerance_of_its_peers_is_not_corrected() -> None:
    wall = Wall()
    wall.compare([TOLERANCE_NS, TOLERANCE_NS])
    assert wall.shown_error == 0


def test_a_wall_clock_jump_is_ignored_until_peers_confirm_it() -> None:
    wall = Wall()
    wall.compare([0, 0])
    for error in (DAY, 0, -DAY):
        wall.error = error
        assert wall.shown_error == 0
        wall.elapsed += SECOND
        assert wall.shown_error == 0
    # All clocks were wrong, and are set right.
    wall.compare([-DAY, -DAY])
    assert wall.shown_error == -DAY


def test_a_member_without_peers_follows_its_wall_clock_even_after_a_jump() -> None:
    wall = Wall()
    wall.compare([], 1)
    wall.error = DAY
    assert wall.shown_error == DAY


def test_a_local_clock_jump_in_the_middle_of_comparing_clocks_with_peers_is_still_corrected() -> (
    None
):
    """What was heard before counts against what the clock shows now."""
    wall = Wall()
    wall.compare([0])
    wall.error = DAY
    wall.compare([0, 0])
    assert wall.shown_error == 0

"""The members' clocks on the wall: what each showed, and when it was.

All are a little wrong; one may be wrong by a day, for a while or for good.
"""

from __future__ import annotations

from pykvd.store.mvcc.revision_times import RESOLUTION_NS, TOLERANCE_NS
from tests.simulation.simulator.loop import EPOCH

COMPARING_NS = 1_500_000_000
"""How wrong a clock may be that is corrected: half of the longest round trip."""
DRIFT_NS = 60 * RESOLUTION_NS
"""More than the difference between clocks that are set correctly."""


def right_time(now: float) -> int:
    """The time of day, in nanoseconds since the epoch, at a virtual time."""
    return round((EPOCH + now) * 1e9)


#: With this in place of 2026, recovered clusters begin at revisions of 13 digits here too.
REVISION_EPOCH_NS = right_time(-365 * 86400)


class Clocks:
    """Takes note whenever a member looks at its clock."""

    def __init__(self) -> None:
        self._right: dict[tuple[int, int], int] = {}
        self._ahead = self._behind = 0
        self.without_majority: set[tuple[int, int]] = set()
        """Member and time of proposals from before enough others had answered to outvote it."""
        self.drift_ns = COMPARING_NS
        """The largest error of a clock that is not set wrongly, or is corrected."""

    def read(self, shown_ns: int, now: float) -> None:
        """A member's clock shows a time."""
        error = shown_ns - right_time(now)
        self._ahead, self._behind = max(self._ahead, error), min(self._behind, error)
        if abs(error) < DRIFT_NS:
            self.drift_ns = max(self.drift_ns, COMPARING_NS + abs(error))

    def dated(self, member: int, time_ns: int, now: float) -> None:
        """A member gives a time to what it proposes."""
        self._right[member, time_ns] = right_time(now)

    def right(self, member: int, time_ns: int) -> int:
        """The right time when a member dated something like this; 0 for what has no date."""
        return self._right[member, time_ns] if member or time_ns else 0

    def uncorrected(self, member: int, time_ns: int) -> int:
        """The same, but `time_ns` if it is from a wrong clock that no majority could correct."""
        right = self.right(member, time_ns)
        stands = (member, time_ns) in self.without_majority and abs(time_ns - right) > DRIFT_NS
        return time_ns if stands else right

    @property
    def agree(self) -> bool:
        """Whether the clocks never differed by more than the timeline tolerates."""
        return self._ahead - self._behind < TOLERANCE_NS

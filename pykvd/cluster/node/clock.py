"""The wall clock, corrected while the clocks of most members differ from this member's.

Revisions get their times from the member that proposes them, so one wrong clock would spoil them.
"""

from collections.abc import Callable, Iterable

from pykvd.common import clocks
from pykvd.store.mvcc.revision_times import TOLERANCE_NS


class ClusterClock:
    """Gives the wall-clock time, corrected to that of the majority if this member's is wrong.

    Once a majority has agreed, a clock that is set while the process runs changes nothing until the
    next comparison: it may have been set right or wrong.
    """

    def __init__(
        self, own_ns: Callable[[], int], elapsed_ns: Callable[[], int] = clocks.monotonic_ns
    ) -> None:
        #: This member's uncorrected wall clock, in nanoseconds, which the other members compare
        #: with.
        self.own_ns = own_ns
        #: A monotonic clock in nanoseconds, which setting the wall clock does not affect.
        self.elapsed_ns = elapsed_ns
        self._origin = own_ns() - elapsed_ns()
        self._correction = 0
        #: Whether the clocks of a majority have agreed on the time; never true for a lone member.
        self.agreed = False

    def time_ns(self) -> int:
        """Return the corrected wall-clock time in nanoseconds since the epoch."""
        own = self.own_ns()
        origin = own - self.elapsed_ns()
        stepped, self._origin = origin - self._origin, origin
        if self.agreed and abs(stepped) > TOLERANCE_NS:
            self._correction -= stepped
        return own + self._correction

    def compare(self, origins_ns: Iterable[int], members: int) -> None:
        """Correct this member's clock if a majority of the members agrees on another time.

        Each of `origins_ns` is another member's time minus this member's `elapsed_ns` at that
        moment. `members` is the size of the cluster.
        """
        own = self.own_ns() - self.elapsed_ns()
        clocks = sorted((own, *origins_ns))
        middle = clocks[len(clocks) // 2]
        alike = sum(abs(each - middle) <= TOLERANCE_NS for each in clocks)
        if members == 1:
            self.agreed = False
            self._correction = 0
        elif 2 * alike > members:
            self.agreed = True
            self._origin = own
            self._correction = middle - own if abs(middle - own) > TOLERANCE_NS else 0

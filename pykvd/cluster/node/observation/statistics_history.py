"""Statistics of one member's last hour, for people without a monitoring system."""

from __future__ import annotations

from collections import deque
from itertools import accumulate
from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.common.histogram import DISK_BOUNDS
from pykvd.common.timer_coalescing import BEAT_S

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from pykvd.cluster.node.observation.request_timings import RequestTimings

#: Seconds between two samples of the member's request statistics.
STEP_S: Final = 10.0
#: The number of statistics samples that are kept, which makes an hour.
SAMPLES: Final = 360
#: The number of recent leader changes that are kept.
ELECTIONS: Final = 100
#: The operations in `RequestTimings.request_seconds` that count as reads; all others are writes.
READS: Final = frozenset({"Range", "ReadonlyTxn"})
_NOTHING: Final = [0] * (len(DISK_BOUNDS) + 1)


class Load(NamedTuple):
    """The number and latency of the reads or the writes in one sampling interval.

    Times are upper bounds in seconds, and 0 without requests.
    """

    requests: int
    median: float
    slowest: float
    """The 99th percentile."""


class StatisticsSample(NamedTuple):
    """The reads, writes and store size of the sampling interval that ended at `time_ns`."""

    time_ns: int
    reads: Load
    writes: Load
    size: int
    """Bytes of the store's file."""


class LeaderChange(NamedTuple):
    """A change of leader as this member saw it; a `leader` of 0 means that it was lost."""

    time_ns: int
    leader: int
    term: int


class StatisticsHistory:
    """Keeps this member's request statistics of the last hour, and the last leader changes."""

    def __init__(
        self, timings: RequestTimings, size: Callable[[], int], time_ns: Callable[[], int]
    ) -> None:
        self.samples: deque[StatisticsSample] = deque(maxlen=SAMPLES)
        self.elections: deque[LeaderChange] = deque(maxlen=ELECTIONS)
        self._timings = timings
        self._size = size
        self._time_ns = time_ns
        self._next = 0.0
        self._reads = self._writes = _NOTHING

    def sample(self, now: float) -> None:
        """Sample the request statistics if STEP_S has passed; `now` is the loop's time."""
        if now < self._next:
            return
        # Allow for calls that come a little early, because the timer is aligned with other timers.
        self._next = now + STEP_S - BEAT_S
        reads, self._reads = self._reads, self._counts(reads=True)
        writes, self._writes = self._writes, self._counts(reads=False)
        self.samples.append(
            StatisticsSample(
                self._time_ns(),
                _load(reads, self._reads),
                _load(writes, self._writes),
                self._size(),
            )
        )

    def _counts(self, *, reads: bool) -> list[int]:
        found = [
            seconds.counts
            for (name, _), seconds in self._timings.request_seconds.items()
            if (name in READS) is reads
        ]
        return [sum(bucket) for bucket in zip(_NOTHING, *found, strict=True)]

    def leader_changed(self, leader: int, term: int) -> None:
        """Record a change of leader with its term and the present time."""
        self.elections.append(LeaderChange(self._time_ns(), leader, term))


def _load(before: Sequence[int], after: Sequence[int]) -> Load:
    counts = [new - old for old, new in zip(before, after, strict=True)]
    total = sum(counts)
    return Load(total, _below(counts, total / 2), _below(counts, total * 0.99))


def _below(counts: Sequence[int], wanted: float) -> float:
    """Return the histogram bucket bound that covers `wanted` observations; 0 for none."""
    if not wanted:
        return 0.0
    bounds = (*DISK_BOUNDS, 2 * DISK_BOUNDS[-1])
    sums = accumulate(counts)
    return next(bound for bound, sum_ in zip(bounds, sums, strict=True) if sum_ >= wanted)

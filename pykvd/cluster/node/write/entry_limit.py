"""Chooses the size of entries: as small as keeps disks and network busy (ADR 14). Pure.

Every client waits for the entries before its own, so they should be small. But a slow disk or a
long round trip needs large ones. As in TCP Vegas, the limit grows while entries take hardly longer
than an empty one would, and shrinks when they queue. As in BBR, that base latency is measured again
and again: by small entries that travel alone, or under load by an empty one.

Where the base latency is long, small entries also leave at a steady pace, so that a command need
not wait for an earlier entry's commit.
"""

from collections import deque
from math import inf
from typing import Final

from pykvd.common.fairqueue import SECOND_COST
from pykvd.config.sizes import GRPC_OVERHEAD_BYTES, MAX_REQUEST_BYTES

#: Bounds of the cost of an entry; its last command may exceed them.
ENTRY_COST_MIN: Final = 256 << 10
ENTRY_COST_MAX: Final = 8 << 20
#: The size of an entry up to this cost adds nothing to its latency.
SMALL_COST: Final = 16 << 10
#: The base latency is measured again after this many seconds, or times itself if that is more.
PROBE_S: Final = 1.0
PROBE_LATENCIES: Final = 20
#: The base latency rises only if so many samples in a row are slow, and slower than a busy CPU
#: makes them.
SAMPLES: Final = 3
NOISE_S: Final = 0.015
#: The most base latency to believe of an entry that may have waited for other members' large ones.
SHARED_BASE_MAX_S: Final = 0.25
#: A disk is erratic if most of the recent entries took so long, and one is many times faster.
RECENT: Final = 8
ERRATIC_S: Final = 0.1
ERRATIC_FACTOR: Final = 4
#: Paced entries: how many leave in one base latency, and the least time between two.
PACES: Final = 8
PACE_MIN_S: Final = 0.002
#: Below this base latency the CPU time of more entries takes back what they gain.
PACED_BASE_S: Final = 0.005
#: The cost in flight for each second of base latency that leaves the CPU mostly idle.
PACED_COST: Final = SECOND_COST // 8


class EntryLimit:
    """The `cost` of a full entry. Times are seconds."""

    def __init__(self, largest: int) -> None:
        """With a last command of `largest` bytes an entry must still fit a message to a peer."""
        self._most = max(ENTRY_COST_MIN, min(ENTRY_COST_MAX, MAX_REQUEST_BYTES - largest))
        #: The highest cost of one command, which a member may have composed from a smaller request.
        self.command_cost = MAX_REQUEST_BYTES + GRPC_OVERHEAD_BYTES - self._most
        self.cost = ENTRY_COST_MIN
        #: When the base latency has to be measured again.
        self.probe_at = -inf
        #: The cost in flight up to which entries are paced, and the seconds between those.
        self.paced_cost = 0
        self.pace = PACE_MIN_S
        self._base = inf
        self._samples: deque[float] = deque(maxlen=SAMPLES)
        self._recent: deque[float] = deque([0.0] * RECENT, RECENT)
        #: The usual latency of an erratic disk, and for how many more entries that is the base.
        self._erratic = 0.0
        self._erratic_for = 0

    def observe(self, seconds: float, cost: int, *, full: bool) -> None:
        """Record the time from proposing an entry to its commit; `full` if commands wait."""
        self._base = min(self._base, seconds)
        self._set_pace(seconds)
        base = max(self._base, self._erratic_base(seconds)) if full else self._base
        # An entry may wait for the sync of the one before it, so twice the base is no queue yet.
        if seconds > 3.5 * base + 0.02:
            self.cost = max(ENTRY_COST_MIN, self.cost // 2)
        elif full and seconds < 2.5 * base + 0.01:
            # From the size that was measured: the entry after it is on its way already.
            grown = cost * 2 if seconds < 2.5 * base else cost * 5 // 4
            self.cost = min(self._most, 2 * self.cost, max(self.cost, grown))

    def _set_pace(self, seconds: float) -> None:
        """Pace entries only while they wait for a disk or a link, and not for each other."""
        base = self._base
        if base < PACED_BASE_S or seconds > 2.5 * base:
            self.paced_cost = 0
        else:
            self.paced_cost = min(ENTRY_COST_MIN, int(base * PACED_COST))
            self.pace = max(PACE_MIN_S, base / PACES)

    def _erratic_base(self, seconds: float) -> float:
        """A fast entry among slow ones shows that it is not their size that they wait for."""
        usual = sorted(self._recent)[RECENT // 2]
        self._recent.append(seconds)
        if usual >= max(ERRATIC_S, ERRATIC_FACTOR * seconds):
            self._erratic = usual
            self._erratic_for = 2 * RECENT
        self._erratic_for = max(0, self._erratic_for - 1)
        return self._erratic if self._erratic_for else 0.0

    def sample(self, now: float, seconds: float, others: int) -> None:
        """Record a small entry that travelled alone, but for `others` bytes of other members."""
        taken = seconds
        if others > SMALL_COST:
            seconds = min(SHARED_BASE_MAX_S, max(0.0, seconds - others / SECOND_COST))
        self._samples.append(seconds)
        least = min(self._samples)
        self._base = least if least >= NOISE_S else min(self._base, least)
        self._set_pace(taken)
        # A slow sample may be a hiccup, so it counts only if the next ones, taken at once, agree.
        agreed = seconds < max(NOISE_S, 1.5 * least)
        self.probe_at = now + max(PROBE_S, PROBE_LATENCIES * seconds) if agreed else now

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

#: The lowest limit on the size of a Raft entry, in bytes of cost.
ENTRY_COST_MIN: Final = 256 << 10
#: The highest limit on the size of a Raft entry, in bytes of cost; its last command may exceed it.
ENTRY_COST_MAX: Final = 8 << 20
#: Up to this many bytes of cost, the size of an entry adds nothing to its commit latency.
SMALL_COST: Final = 16 << 10
#: Shortest time, in seconds, between two measurements of the commit latency of an empty entry.
PROBE_S: Final = 1.0
#: On slow disks or links, two such measurements are this many times that latency apart.
PROBE_LATENCIES: Final = 20
#: The estimated latency of an empty entry rises only if this many samples in a row are slower.
SAMPLES: Final = 3
#: Samples of commit latency below this many seconds never raise the estimate: a busy CPU explains
#: them.
NOISE_S: Final = 0.015
#: A latency sample of an entry that may have waited for other members' large entries counts as at
#: most this many seconds.
SHARED_BASE_MAX_S: Final = 0.25
#: The number of recent entries whose commit latencies show whether the disk is erratic.
RECENT: Final = 8
#: A disk counts as erratic only if most recent entries took at least this many seconds to commit.
ERRATIC_S: Final = 0.1
#: A disk counts as erratic if one entry commits this many times faster than most recent entries.
ERRATIC_FACTOR: Final = 4
#: On a slow disk or link, this many small entries are proposed, evenly spaced, in one commit
#: latency.
PACES: Final = 8
#: Shortest time, in seconds, between two of those evenly spaced entries.
PACE_MIN_S: Final = 0.002
#: Below this commit latency, in seconds, entries are not paced: the CPU time of more entries would
#: take back what they gain.
PACED_BASE_S: Final = 0.005
#: The bytes of paced entries that may be in flight for each second of commit latency. This leaves
#: the CPU mostly idle.
PACED_COST: Final = SECOND_COST // 8


class EntryLimit:
    """Adapts the size limit of Raft entries, `cost`, to their commit latency in seconds."""

    def __init__(self, largest: int) -> None:
        """Start with the lowest entry size limit, and cap it so that entries fit a peer message.

        The cap leaves room for `largest` more bytes, by which an entry may exceed the limit.
        """
        self._most = max(ENTRY_COST_MIN, min(ENTRY_COST_MAX, MAX_REQUEST_BYTES - largest))
        #: The highest cost of one command, in bytes. A command that a member has composed may be
        #: larger than the client's request.
        self.command_cost = MAX_REQUEST_BYTES + GRPC_OVERHEAD_BYTES - self._most
        self.cost = ENTRY_COST_MIN
        #: When the commit latency of an empty entry has to be measured again, on the loop's clock.
        self.probe_at = -inf
        #: Further small entries are proposed at a steady pace while at most this many bytes are in
        #: flight.
        self.paced_cost = 0
        #: The seconds between two paced entries.
        self.pace = PACE_MIN_S
        self._base = inf
        self._samples: deque[float] = deque(maxlen=SAMPLES)
        self._recent: deque[float] = deque([0.0] * RECENT, RECENT)
        #: The usual commit latency of an erratic disk, in seconds, which replaces the base latency.
        self._erratic = 0.0
        #: For how many more entries the erratic disk's usual latency replaces the base latency.
        self._erratic_for = 0

    def observe(self, seconds: float, cost: int, *, full: bool) -> None:
        """Adjust the limit after an entry took `seconds` to commit; `full` if commands wait."""
        self._base = min(self._base, seconds)
        self._set_pace(seconds)
        base = max(self._base, self._erratic_base(seconds)) if full else self._base
        # An entry may wait for the sync of the previous entry, so twice the base latency does not
        # show a queue yet.
        if seconds > 3.5 * base + 0.02:
            self.cost = max(ENTRY_COST_MIN, self.cost // 2)
        elif full and seconds < 2.5 * base + 0.01:
            # Grow from the size of the measured entry, not from the current limit: the next entry
            # is on its way already.
            grown = cost * 2 if seconds < 2.5 * base else cost * 5 // 4
            self.cost = min(self._most, 2 * self.cost, max(self.cost, grown))

    def _set_pace(self, seconds: float) -> None:
        """Turn pacing on while entries wait for a slow disk or link, and not for each other."""
        base = self._base
        if base < PACED_BASE_S or seconds > 2.5 * base:
            self.paced_cost = 0
        else:
            self.paced_cost = min(ENTRY_COST_MIN, int(base * PACED_COST))
            self.pace = max(PACE_MIN_S, base / PACES)

    def _erratic_base(self, seconds: float) -> float:
        """Return the usual latency of an erratic disk, or 0 if the disk is not erratic.

        A fast entry among slow entries shows that their size is not what delays them.
        """
        usual = sorted(self._recent)[RECENT // 2]
        self._recent.append(seconds)
        if usual >= max(ERRATIC_S, ERRATIC_FACTOR * seconds):
            self._erratic = usual
            self._erratic_for = 2 * RECENT
        self._erratic_for = max(0, self._erratic_for - 1)
        return self._erratic if self._erratic_for else 0.0

    def sample(self, now: float, seconds: float, others: int) -> None:
        """Update the base latency from a small entry that was this member's only one in flight.

        `others` is the bytes of other members' entries that were applied meanwhile.
        """
        taken = seconds
        if others > SMALL_COST:
            seconds = min(SHARED_BASE_MAX_S, max(0.0, seconds - others / SECOND_COST))
        self._samples.append(seconds)
        least = min(self._samples)
        self._base = least if least >= NOISE_S else min(self._base, least)
        self._set_pace(taken)
        # A slow latency sample may be an outlier. So measure again at once, and raise the base
        # latency only if the next samples agree.
        agreed = seconds < max(NOISE_S, 1.5 * least)
        self.probe_at = now + max(PROBE_S, PROBE_LATENCIES * seconds) if agreed else now

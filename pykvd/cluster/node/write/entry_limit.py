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

#: The lowest value of the adaptive size limit for Raft entries. Sizes are "costs": a command's
#: bytes plus an allowance for the work of applying it.
ENTRY_COST_MIN: Final = 256 << 10
#: The highest value of the adaptive size limit for Raft entries, in bytes. An entry's last command
#: may exceed the limit.
ENTRY_COST_MAX: Final = 8 << 20
#: A Raft entry of up to this many bytes commits as fast as an empty one.
SMALL_COST: Final = 16 << 10
#: Shortest time, in seconds, between two measurements of the commit latency of an empty entry.
PROBE_S: Final = 1.0
#: On slow disks or links, the commit latency of an empty entry is measured less often: the pause
#: between measurements is this many times that latency.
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
#: On a slow disk or link, small Raft entries are proposed at even intervals ("paced") without
#: waiting for earlier ones to commit: this many within one commit latency.
PACES: Final = 8
#: Shortest time, in seconds, between two of those evenly spaced entries.
PACE_MIN_S: Final = 0.002
#: Below this commit latency, in seconds, no extra entries are proposed while earlier ones are in
#: flight: their CPU time would outweigh the latency that they save.
PACED_BASE_S: Final = 0.005
#: Limits the small entries that are proposed without waiting for earlier ones: this many bytes may
#: be in flight per second of commit latency. That leaves the CPU mostly idle.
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
        #: On a slow disk or link, further small entries are proposed at even intervals while at
        #: most this many bytes are in flight; 0 turns that off.
        self.paced_cost = 0
        #: The seconds between two small entries that are proposed while earlier ones are in flight.
        self.pace = PACE_MIN_S
        self._base = inf
        self._samples: deque[float] = deque(maxlen=SAMPLES)
        self._recent: deque[float] = deque([0.0] * RECENT, RECENT)
        #: If the disk's speed is erratic: its usual commit latency in seconds, against which
        #: entries are then judged instead of against the lowest latency seen.
        self._erratic = 0.0
        #: For how many more entries the disk counts as erratic, so that commit latencies are judged
        #: against its usual latency instead of its lowest.
        self._erratic_for = 0

    def observe(self, seconds: float, cost: int, *, full: bool) -> None:
        """Adjust the limit after an entry took `seconds` to commit; `full` if commands wait."""
        self._base = min(self._base, seconds)
        self._set_pace(seconds)
        base = max(self._base, self._erratic_base(seconds)) if full else self._base
        # Halve the entry size limit only well above twice the latency of an empty entry. Twice is
        # normal, since an entry may wait for the previous entry's sync before its own.
        if seconds > 3.5 * base + 0.02:
            self.cost = max(ENTRY_COST_MIN, self.cost // 2)
        elif full and seconds < 2.5 * base + 0.01:
            # The entry committed quickly, so allow larger ones. Grow from that entry's size, not
            # from the current limit: no entry as large as the limit has shown its latency yet.
            grown = cost * 2 if seconds < 2.5 * base else cost * 5 // 4
            self.cost = min(self._most, 2 * self.cost, max(self.cost, grown))

    def _set_pace(self, seconds: float) -> None:
        """Allow extra small entries in flight if a slow disk or link, not a queue, delays them."""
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
        """Update the estimated latency of an empty entry from a small one that travelled alone.

        `others` is the bytes of other members' entries that were applied meanwhile.
        """
        taken = seconds
        if others > SMALL_COST:
            seconds = min(SHARED_BASE_MAX_S, max(0.0, seconds - others / SECOND_COST))
        self._samples.append(seconds)
        least = min(self._samples)
        self._base = least if least >= NOISE_S else min(self._base, least)
        self._set_pace(taken)
        # A slow commit may be an outlier. So measure again at once, and raise the estimated latency
        # of an empty entry only if the next samples are slow too.
        agreed = seconds < max(NOISE_S, 1.5 * least)
        self.probe_at = now + max(PROBE_S, PROBE_LATENCIES * seconds) if agreed else now

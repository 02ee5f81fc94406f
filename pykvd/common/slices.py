"""Sizes the slices of bulk work, so that each keeps the disk only for a short time."""

from collections import deque

#: Bulk disk work is done in slices, and some are given the smallest size in order to measure the
#: disk's latency: the first FIRST_PROBES, and then one in every PROBE_EVERY.
FIRST_PROBES = 3
PROBE_EVERY = 16
#: Only this many of the newest measurements of the disk's latency are used.
PROBES_KEPT = 5
#: The most seconds by which a slice of disk work is lengthened to allow for jitter in the disk's
#: latency.
JITTER_MAX_S = 0.03


class Slices:
    """Adapts the `size` of slices of disk work, so that each takes about `seconds`.

    The size stays between `least` and `most` units.
    """

    def __init__(self, least: int, most: int, seconds: float) -> None:
        self.size = self._full_size = self._least = min(least, most)
        self._most = most
        self._seconds = seconds
        self._latencies: deque[float] = deque(maxlen=PROBES_KEPT)
        self._count = 0

    def took(self, seconds: float) -> None:
        """Record how long the last slice of disk work took, and choose the next one's `size`."""
        self._count += 1
        if self.size == self._least:
            self._latencies.append(seconds)
        if self.size == self._full_size and self._count >= FIRST_PROBES:
            aim = self._aim()
            factor = aim / max(seconds, aim / 2)
            self._full_size = min(self._most, max(self._least, int(self.size * factor)))
        self.size = self._full_size if self._count % PROBE_EVERY else self._least

    def _aim(self) -> float:
        """Return the seconds that a slice should take: longer on a slow or erratic disk.

        There, smaller slices would cost throughput and spare no wait.
        """
        latencies = sorted(self._latencies)
        usual = latencies[(len(latencies) - 1) // 2]
        # Estimate the jitter from the faster samples, because a slow sync may have waited for
        # another file.
        jitter = min(3 * (usual - latencies[0]), JITTER_MAX_S)
        return max(self._seconds, 2 * usual + jitter)

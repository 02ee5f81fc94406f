"""Sizes the slices of bulk work, so that each keeps the disk only for a short time."""

import math


class Slices:
    """`size` goes from `least` to `most` units, and aims at slices that take `seconds`."""

    def __init__(self, least: int, most: int, seconds: float) -> None:
        self.size = min(least, most)
        self._least, self._most, self._seconds = least, most, seconds
        self._quickest = math.inf

    def took(self, seconds: float) -> None:
        """Note how long a slice of `size` has taken."""
        self._quickest = min(self._quickest, seconds)
        # Where every sync is slow, smaller slices would cost throughput and spare nobody a wait.
        aim = max(self._seconds, 2 * self._quickest)
        factor = aim / max(seconds, aim / 2)
        self.size = min(self._most, max(self._least, int(self.size * factor)))

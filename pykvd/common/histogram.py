"""Histograms for Prometheus: counts of observations by upper bound, and their sum.

Modules that measure something own one; `pykvd.api.metrics` reads it at a scrape.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from pykvd.common.clocks import perf_counter


def exponential(start: float, factor: float, count: int) -> tuple[float, ...]:
    """`count` upper bounds, each `factor` times the one before, like etcd's buckets."""
    return tuple(start * factor**step for step in range(count))


#: Upper bounds in seconds for disk writes and short work: 1 ms to 8.192 s.
DISK_BOUNDS = exponential(0.001, 2, 14)
#: Upper bounds in seconds for parts of requests: 0.1 ms to 52 s.
REQUEST_BOUNDS = exponential(0.0001, 2, 20)


class Histogram:
    """Observations by bucket. One thread observes at a time; reading needs no lock."""

    __slots__ = ("_lowest", "bounds", "counts", "sum")

    def __init__(self, bounds: Sequence[float] = ()) -> None:
        """Create buckets with the ascending upper `bounds`, and one more for larger values.

        Unpickling a compiled histogram calls this without arguments.
        """
        self.bounds = bounds
        self._lowest = float(bounds[0]) if bounds else 0.0
        self.counts = [0] * (len(bounds) + 1)
        self.sum = 0.0

    def observe(self, value: float) -> None:
        """Count one value; a value equal to a bound goes into that bound's bucket."""
        # Skip the binary search for the first bucket: most values fall there, and the search is
        # half the cost of the call.
        self.counts[bisect_left(self.bounds, value) if value > self._lowest else 0] += 1
        self.sum += value

    def observe_many(self, total: float, count: int) -> None:
        """Count `count` equal values with the sum `total`."""
        self.counts[bisect_left(self.bounds, total / count)] += count
        self.sum += total


@contextmanager
def timing(histogram: Histogram) -> Iterator[None]:
    """Observe the seconds that the block takes, also if it raises."""
    started = perf_counter()
    try:
        yield
    finally:
        histogram.observe(perf_counter() - started)

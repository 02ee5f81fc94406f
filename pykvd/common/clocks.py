"""The clocks of `time`, out of the reach of freezegun, time-machine and `mock.patch`.

Sockets and threads wait in real time, so deadlines must not stand still or jump in a test.
"""

import time
from collections.abc import Callable
from datetime import timedelta
from importlib.util import module_from_spec

# Load a private copy of the `time` module, so that our clocks keep running when a program's tests
# use freezegun, which replaces even saved references to the usual module's functions.
assert time.__spec__
_time = module_from_spec(time.__spec__)

# Use `perf_counter` as the monotonic clock: the test library time-machine 2 fakes `monotonic` even
# in our private copy of `time`, but not `perf_counter`. Both read the same clock on Linux and
# macOS.
monotonic: Callable[[], float] = _time.perf_counter
monotonic_ns: Callable[[], int] = _time.perf_counter_ns
perf_counter: Callable[[], float] = _time.perf_counter
wall: Callable[[], float] = _time.time
time_ns: Callable[[], int] = _time.time_ns

Duration = float | timedelta
"""A length of time: seconds, or a `timedelta`."""


def in_seconds(duration: Duration) -> float:
    """The seconds of a duration."""
    return duration.total_seconds() if isinstance(duration, timedelta) else duration

"""The clocks of `time`, out of the reach of freezegun, time-machine and `mock.patch`.

Sockets and threads wait in real time, so deadlines must not stand still or jump in a test.
"""

import time
from collections.abc import Callable
from datetime import timedelta
from importlib.util import module_from_spec

# Load a second instance of `time`, because freezegun also replaces references to the functions of
# the first.
assert time.__spec__
_time = module_from_spec(time.__spec__)

# time-machine 2 replaces the C function of `monotonic` in every instance. It spares `perf_counter`,
# which reads the same clock on Linux and macOS.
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

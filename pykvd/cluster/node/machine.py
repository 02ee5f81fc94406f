"""The machine's clock and randomness, as a node uses them."""

import time
from collections.abc import Callable
from random import Random, SystemRandom
from typing import NamedTuple

from pykvd.common import clocks


class Machine(NamedTuple):
    """Clocks and randomness; a simulation passes its own, so that runs can be repeated."""

    #: Nanoseconds since the epoch.
    time_ns: Callable[[], int] = time.time_ns
    #: Monotonic nanoseconds, which setting the wall clock does not affect.
    elapsed_ns: Callable[[], int] = clocks.monotonic_ns
    #: Measures how long work takes, in seconds.
    stopwatch: Callable[[], float] = clocks.perf_counter
    #: Also generates login tokens, so it must be unpredictable in production.
    rng: Random = SystemRandom()
    #: As `stopwatch`, for applying entries: it is read after every command.
    apply_stopwatch: Callable[[], float] = clocks.perf_counter


THIS_MACHINE = Machine()

"""The machine's clock and randomness, as a node uses them."""

import time
from collections.abc import Callable
from random import Random, SystemRandom
from typing import NamedTuple

from pykvd.common import clocks


class Machine(NamedTuple):
    """The clocks and randomness of a node; a simulation passes its own, for repeatable runs."""

    #: Returns the wall-clock time in nanoseconds since the epoch.
    time_ns: Callable[[], int] = time.time_ns
    #: Returns monotonic nanoseconds, which setting the wall clock does not affect.
    elapsed_ns: Callable[[], int] = clocks.monotonic_ns
    #: Returns seconds on a precise clock, for measuring how long work takes.
    stopwatch: Callable[[], float] = clocks.perf_counter
    #: The source of randomness. It also generates login tokens, so it must be unpredictable in
    #: production.
    rng: Random = SystemRandom()
    #: A second stopwatch, in seconds, that limits the time spent applying entries. It is read after
    #: every command.
    apply_stopwatch: Callable[[], float] = clocks.perf_counter


THIS_MACHINE = Machine()

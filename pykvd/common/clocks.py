"""The monotonic clocks of `time`, out of the reach of freezegun and `mock.patch`.

Sockets and threads wait in real time, so deadlines must not stand still or jump in a test.
"""

import time
from collections.abc import Callable
from importlib.util import module_from_spec

# A second instance of the module: freezegun also replaces references to the first one's functions.
assert time.__spec__
_time = module_from_spec(time.__spec__)

monotonic: Callable[[], float] = _time.monotonic
monotonic_ns: Callable[[], int] = _time.monotonic_ns
perf_counter: Callable[[], float] = _time.perf_counter

"""Measures how long the event loop is blocked, and logs the request behind a long step."""

from collections import deque
from collections.abc import Callable
from time import thread_time
from typing import Final

from pykvd.cluster.node.observation.describe import describe
from pykvd.cluster.node.observation.slow import LineBudget
from pykvd.common.logs import get_logger
from pykvd.store.apply.commands import Request

#: Callers need not report work that blocks the event loop for fewer seconds than this.
NOTED_S: Final = 0.005
#: Work that blocks the event loop for more seconds than this is counted as a long step.
LONG_S: Final = 0.02
#: The longest blocking of the event loop is reported over the current period and this many full
#: ones.
PERIODS: Final = 6
PERIOD_S: Final = 10.0

_log = get_logger("node")


class LoopSteps:
    """Records how long single pieces of work block the event loop, and logs the longest.

    Steps are timed in elapsed time, so waiting for a CPU or a disk counts. A step is logged if both
    its elapsed time and its CPU time exceed `limit` seconds.
    """

    def __init__(self, limit: float, cpu_time: Callable[[], float] = thread_time) -> None:
        self._limit = limit
        self._cpu_time = cpu_time
        self._cpu_at_tick = cpu_time()
        self._lines = LineBudget()
        self._longest = deque([0.0], maxlen=PERIODS + 1)
        self._period_end = 0.0
        #: The number of steps that blocked the event loop for more than LONG_S.
        self.long = 0

    @property
    def longest(self) -> float:
        """The longest time, in seconds, that one step blocked the event loop in the last minute."""
        return max(self._longest)

    def tick(self, now: float, late: float) -> None:
        """Record a timer that fired `late` seconds late: the loop was blocked for that long."""
        self._cpu_at_tick = self._cpu_time()
        if now >= self._period_end:
            self._period_end = now + PERIOD_S
            self._longest.append(0.0)
        self._longest[-1] = max(self._longest[-1], late)

    def note(
        self,
        seconds: float,
        work: str,
        request: Request | None = None,
        peer: str = "",
        user: str = "",
    ) -> None:
        """Record that some work has just blocked the event loop for `seconds`; log it if long.

        `work` is the kind of the work, or the method of its request.
        """
        self._longest[-1] = max(self._longest[-1], seconds)
        if seconds > LONG_S:
            self.long += 1
        if seconds <= self._limit or self._cpu_time() - self._cpu_at_tick <= self._limit:
            return
        if self._lines.take(peer):
            _log.warn(
                "one step held the event loop too long",
                took=f"{seconds:.6f}s",
                work=work,
                request="" if request is None else describe(None, request),
                remote=peer,
                user=user,
                **self._lines.missed(),
            )

"""Measures how long the event loop is blocked, and logs the request behind a long step."""

from collections import deque
from collections.abc import Callable
from time import thread_time
from typing import Final

from pykvd.cluster.node.observation.describe import describe
from pykvd.cluster.node.observation.slow import LineBudget
from pykvd.common.logs import get_logger
from pykvd.store.apply.commands import Request

#: Shorter steps need not be reported, in seconds.
NOTED_S: Final = 0.005
#: No step should take longer.
LONG_S: Final = 0.02
#: The longest step is taken over the current period and the last PERIODS full ones.
PERIODS: Final = 6
PERIOD_S: Final = 10.0

_log = get_logger("node")


class LoopSteps:
    """Times the loop's steps in elapsed time, so waiting for a CPU or a disk counts.

    A step is logged if both its elapsed time and its CPU time exceed `limit` seconds.
    """

    def __init__(self, limit: float, cpu_time: Callable[[], float] = thread_time) -> None:
        self._limit = limit
        self._cpu_time = cpu_time
        self._cpu_at_tick = cpu_time()
        self._lines = LineBudget()
        self._longest = deque([0.0], maxlen=PERIODS + 1)
        self._period_end = 0.0
        #: Steps above LONG_S.
        self.long = 0

    @property
    def longest(self) -> float:
        """The seconds of the longest step in the last minute."""
        return max(self._longest)

    def tick(self, now: float, late: float) -> None:
        """Note a timer that came `late` seconds after its time: some step took at least as long."""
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
        """Note a step that has just ended. `work` is its kind, or the method of its request."""
        self._longest[-1] = max(self._longest[-1], seconds)
        self.long += seconds > LONG_S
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

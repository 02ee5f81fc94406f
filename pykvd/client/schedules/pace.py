"""Sleeps and backoff for a call of `schedule`; each ends soon after the event `stop` is set.

`stop` is only polled with `is_set()`, so a signal handler or any thread may set it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeVar, cast

from pykvd.client.core.steps import Await, Pause, Receive
from pykvd.client.recipes.waiting import is_transient
from pykvd.client.runtime.log import jobs_logger

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan, Signal

T = TypeVar("T")

STOP_POLL: Final = 0.25
"""Seconds between two looks at `stop` during a sleep."""
BACKOFF_MAX: Final = 4.0
"""The most seconds between two tries to reach the store."""


class _Stopped(BaseException):
    """Raised into a wait once `stop` is set; like asyncio's cancellation."""


class Pace:
    """The sleeps and retry delays of one `schedule` call; `what` names the schedule in the log."""

    def __init__(self, engine: Engine, what: str, stop: Signal | None) -> None:
        if stop is not None and not hasattr(stop, "is_set"):
            raise TypeError(f"stop: expected an event, got {type(stop).__name__}")
        self._engine = engine
        self._what = what
        self._stop = stop
        self._backoff = 0.0

    def goes_on(self) -> bool:
        """Whether `stop` is not set."""
        return self._stop is None or not self._stop.is_set()

    def sleep(self, seconds: float) -> Plan[None]:
        """Sleep, but only until `stop` is set."""
        end = self._engine.clock() + seconds
        while self.goes_on() and (left := end - self._engine.clock()) > 0:
            yield Pause(min(left, STOP_POLL))

    def succeeded(self) -> None:
        """Make the next backoff short again."""
        self._backoff = 0.0

    def outlast(self, error: Exception) -> Plan[None]:
        """Log a transient error and back off exponentially; re-raise any other error."""
        if not is_transient(error):
            raise error
        jobs_logger().warning("%s is waiting for the store: %s", self._what, str(error))
        self._backoff = min(2 * self._backoff or 0.5, BACKOFF_MAX)
        yield from self.sleep(self._backoff)

    def unless_stopped(self, plan: Plan[T]) -> Plan[T | None]:
        """Run `plan`, but abort it and return None if it starts to wait after `stop` is set.

        A plan is a generator that yields I/O steps (see `core.steps`). Steps that only send a
        request do not count as waiting.
        """
        has_stopped = False
        try:
            step = next(plan)
            while True:
                is_wait = isinstance(step, Receive | Await | Pause)
                if is_wait and not (has_stopped or self.goes_on()):
                    has_stopped = True
                    step = plan.throw(_Stopped())
                    continue
                try:
                    result = yield step
                except BaseException as failure:  # noqa: BLE001 - the plan decides
                    step = plan.throw(failure)
                else:
                    step = plan.send(result)
        except StopIteration as done:
            return cast("T", done.value)
        except _Stopped:
            return None

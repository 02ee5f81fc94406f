"""What `work` and `schedule` share: both call a program's function again and again, until a stop.

A *turn* is one such call, with the wait for a claim or lock before it and the release after it.
The event `stop` is only ever asked `is_set()`, so a signal handler or any thread may set it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol, TypeVar, cast

from pykvd.client.core.steps import Await, Pause, Receive
from pykvd.client.recipes.waiting import is_transient
from pykvd.client.runtime.log import jobs_logger

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan, Signal

T = TypeVar("T")

TTL: Final = 20
"""Seconds after a process's death until its job or run is free for another process."""
STOP_POLL: Final = 0.25
"""Seconds between two looks at `stop` during a sleep."""
BACKOFF_MAX: Final = 4.0
"""The most seconds between two tries to reach the store."""


class Turn(Protocol):
    """One call of the program's function; an `acquisitions.Recipe`."""

    @property
    def acquired(self) -> bool:
        """Whether the turn has a claim or lock to release."""

    def abandon(self) -> Plan[None]:
        """Give up the claim or lock, without an outcome."""

    def end(self, failure: BaseException | None) -> Plan[None]:
        """Store the outcome of the call, and release; raises only permanent errors."""


class _Stopped(BaseException):
    """Raised into a wait once `stop` is set; like asyncio's cancellation."""


class Pace:
    """Sleeps, backs off and stops for one call of `work` or `schedule`, which `what` names."""

    def __init__(self, engine: Engine, what: str, stop: Signal | None) -> None:
        if stop is not None and not hasattr(stop, "is_set"):
            raise TypeError(f"stop: expected an event, got {type(stop).__name__}")
        self._engine = engine
        self._what = what
        self._stop = stop
        self._backoff = 0.0
        self.backed_off = 0.0
        """The seconds of all backoffs since the last success."""

    def goes_on(self) -> bool:
        """Whether `stop` is not set."""
        return self._stop is None or not self._stop.is_set()

    def sleep(self, seconds: float) -> Plan[None]:
        """Sleep, but only until `stop` is set."""
        end = self._engine.clock() + seconds
        while self.goes_on() and (left := end - self._engine.clock()) > 0:
            yield Pause(min(left, STOP_POLL))

    def back_off(self, most: float = BACKOFF_MAX) -> Plan[None]:
        """Sleep after a failure, twice as long as after the one before."""
        self._backoff = min(2 * self._backoff or 0.5, most)
        self.backed_off += self._backoff
        return self.sleep(self._backoff)

    def succeeded(self) -> None:
        """Make the next backoff short again."""
        self._backoff = self.backed_off = 0.0

    def outlast(self, error: Exception) -> Plan[None]:
        """Log a transient error and back off; raise any other error."""
        if not is_transient(error):
            raise error
        jobs_logger().warning("%s is waiting for the store: %s", self._what, str(error))
        yield from self.back_off()

    def unless_stopped(self, plan: Plan[T], may_stop: Callable[[], bool]) -> Plan[T | None]:
        """Run `plan`; return None instead of a wait that begins after `stop`, if it `may_stop`."""
        has_stopped = False
        try:
            step = next(plan)
            while True:
                is_wait = isinstance(step, Receive | Await | Pause)
                if is_wait and not (has_stopped or self.goes_on()) and may_stop():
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

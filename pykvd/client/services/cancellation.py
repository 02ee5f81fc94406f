"""Writes that leave nothing behind when their caller gives up.

A caller may be cancelled, or time out, while a write is in flight: the server carries it out, and
the caller never learns of it. So such a write runs until it is answered, and is then undone. That
takes a moment at most; where servers do not answer, the rest happens in the background.
"""

from __future__ import annotations

import contextlib
import threading
from typing import TYPE_CHECKING, Final, Generic, TypeVar

from pykvd.client import errors
from pykvd.client.core.steps import Await, Detach, Finish

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan, Signal

T = TypeVar("T")

GRACE: Final = 0.25
"""Seconds after its deadline, or after a cancellation, within which a caller gets control back."""
UNDO_TIMEOUT: Final = 10.0
"""Seconds that undoing may take in the background."""
CLOSE_TIMEOUT: Final = 1.0
"""Seconds that closing a client waits for what is being undone."""


def bounded(engine: Engine, deadline: float | None) -> float | None:
    """The timeout of a single call of a recipe that has a deadline.

    The call may end a little later, so that its outcome is known and can be used or undone.
    """
    return engine.timeout_until(None if deadline is None else deadline + GRACE)


def undo(
    engine: Engine,
    attempt: Callable[[float], Plan[None]],
    failure: BaseException | None = None,
    deadline: float | None = None,
) -> Plan[None]:
    """Undo a write: at once if servers answer, else in the background.

    Args:
        engine: makes the calls.
        attempt: makes the plan that undoes it, given a timeout in seconds; it may run twice.
        failure: why the write is of no use any more.
        deadline: of the caller.

    """
    now = engine.clock()
    seconds = GRACE if deadline is None else min(now, deadline) + GRACE - now
    if seconds > 0 and not isinstance(failure, errors.Unavailable):
        try:
            yield from attempt(seconds)
        except errors.Unavailable:
            pass
        except errors.EtcdError:
            return  # refused: there is nothing to undo, or we may not
        except GeneratorExit:
            raise
        except BaseException:  # cancelled again
            yield Detach(attempt(UNDO_TIMEOUT))
            raise
        else:
            return
    yield Detach(attempt(UNDO_TIMEOUT))


def finished(
    engine: Engine,
    write: Plan[T],
    attempt: Callable[[float], Plan[None]],
    deadline: float | None = None,
) -> Plan[T]:
    """Return the result of a write, which is one call; without a result the write is undone.

    For `attempt` see `undo`. With a deadline the caller leaves soon after it by TimeoutError,
    and the write may continue until its own timeout, so that its outcome becomes known and can be
    undone even if servers are slow. Without one the caller waits for the write.
    """
    pending = _PendingWrite(write, attempt)
    try:
        until = None if deadline is None else deadline + GRACE
        result: T = yield Finish(pending.run(), until)  # None only if it was abandoned
    except GeneratorExit:
        raise
    except BaseException as failure:
        if pending.abandon(over := engine.watches.signal()):
            if type(failure) is not TimeoutError:
                with contextlib.suppress(TimeoutError):
                    yield Await(over, engine.clock() + GRACE)
        elif not was_refused(failure):
            yield from undo(engine, attempt, failure, deadline)
        raise
    return result


def was_refused(failure: BaseException) -> bool:
    """Whether a call certainly did nothing, so that there is nothing to undo."""
    return isinstance(failure, errors.EtcdError) and not (failure.maybe_applied or failure.repeated)


class _PendingWrite(Generic[T]):
    """A write that outlives its caller."""

    def __init__(self, write: Plan[T], attempt: Callable[[float], Plan[None]]) -> None:
        self._write = write
        self._attempt = attempt
        self._lock = threading.Lock()
        self._running = True
        self._over: Signal | None = None

    def abandon(self, over: Signal) -> bool:
        """Have the write undone when it finishes, and `over` set then; False if it has finished."""
        with self._lock:
            self._over = over
            return self._running

    def run(self) -> Plan[T | None]:
        """Carry out the write; if it was abandoned meanwhile, undo it and return None."""
        try:
            result = yield from self._write
        except GeneratorExit:
            raise
        except BaseException as failure:
            if not ((over := self._end()) and isinstance(failure, errors.EtcdError)):
                raise
            result = None
        else:
            if not (over := self._end()):
                return result
        try:
            with contextlib.suppress(errors.EtcdError):
                yield from self._attempt(UNDO_TIMEOUT)
        finally:
            over.set()
        return result

    def _end(self) -> Signal | None:
        """Record that the write has finished; returns the signal of an earlier `abandon`."""
        with self._lock:
            self._running = False
            return self._over

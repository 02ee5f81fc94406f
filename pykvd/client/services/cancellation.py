"""Writes that leave nothing behind when their caller gives up.

A caller may be cancelled, or time out, while a write is in flight: the server carries it out, and
the caller never learns of it. So such a write runs until its response arrives, and is then undone.
That takes a moment at most; where servers do not respond, the rest happens in the background.

Most writes also end with a lease that nobody renews, so one attempt in the background is enough. A
write that would stay, as under a lease that the program keeps, is undone however long that takes.
"""

from __future__ import annotations

import contextlib
import threading
from functools import partial
from typing import TYPE_CHECKING, Final, Generic, TypeVar

from pykvd.client import errors
from pykvd.client.core import retry
from pykvd.client.core.steps import Await, Detach, Finish, Pause

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan, Signal

T = TypeVar("T")

GRACE: Final = 0.25
"""Seconds after its deadline, or after a cancellation, within which a caller gets control back."""
UNDO_TIMEOUT: Final = 10.0
"""Seconds that an attempt to undo a write may take in the background."""
CLOSE_TIMEOUT: Final = 1.0
"""Seconds that closing a client waits for what is being undone."""


def bounded(engine: Engine, deadline: float | None) -> float | None:
    """Return the timeout for one call of a recipe that has a deadline.

    The call may end a little after the deadline, so that its outcome is known and can be used or
    undone.
    """
    return engine.timeout_until(None if deadline is None else deadline + GRACE)


def _never() -> bool:
    return False


def undo(
    engine: Engine,
    attempt: Callable[[float], Plan[None]],
    failure: BaseException | None = None,
    deadline: float | None = None,
    *,
    stays: Callable[[], bool] = _never,
) -> Plan[None]:
    """Undo a write: at once if servers respond, else in the background.

    Args:
        engine: makes the calls.
        attempt: makes the plan that undoes the write, given a timeout in seconds; may run twice.
        failure: why the write is of no use any more.
        deadline: the caller's deadline.
        stays: whether the write would stay for ever. While it would, failed attempts are retried
            until the client closes, so `attempt` must spare whatever is written later.

    """
    now = engine.clock()
    seconds = GRACE if deadline is None else min(now, deadline) + GRACE - now
    if seconds > 0 and not isinstance(failure, errors.Unavailable):
        try:
            yield from attempt(seconds)
        except errors.Unavailable:
            pass
        except errors.EtcdError:
            if not stays():
                # The server has refused: there is nothing to undo, or the user may not undo it.
                return
        except GeneratorExit:
            raise
        # The caller was cancelled a second time, so finish in the background.
        except BaseException:
            yield Detach(undo_in_background(attempt, stays))
            raise
        else:
            return
    yield Detach(undo_in_background(attempt, stays))


def undo_in_background(
    attempt: Callable[[float], Plan[None]], stays: Callable[[], bool]
) -> Plan[None]:
    """The part of `undo` that runs after its caller has gone on; it must be detached."""
    try:
        yield from attempt(UNDO_TIMEOUT)
    except (errors.ClientClosed, errors.PermanentlyUnavailable):
        return
    except errors.EtcdError:
        if stays():
            # Queue the retry as a new background job instead of looping here: the blocking client
            # has only a few threads for all background jobs, and those that are waiting should run
            # first.
            yield Detach(_after_pause(undo_in_background(attempt, stays)))


def _after_pause(plan: Plan[None]) -> Plan[None]:
    yield Pause(retry.PAUSE_MAX)
    yield from plan


def finished(
    engine: Engine,
    write: Plan[T],
    attempt: Callable[[float], Plan[None]],
    deadline: float | None = None,
    *,
    stays: Callable[[], bool] = _never,
) -> Plan[T]:
    """Run a write and return its result; undo it if the caller is cancelled or times out first.

    For `attempt` and `stays` see `undo`. With a deadline the caller leaves soon after it by
    TimeoutError, and the write may continue until its own timeout, so that its outcome becomes
    known and can be undone even if servers are slow. Without a deadline the caller waits for the
    write.
    """
    pending = _PendingWrite(write, partial(undo_in_background, attempt, stays))
    try:
        until = None if deadline is None else deadline + GRACE
        # The result is never None here: `pending.run` returns None only if the caller has given up
        # on the write, and then nobody waits at this line any more.
        result: T = yield Finish(pending.run(), until)
    except GeneratorExit:
        raise
    except BaseException as failure:
        if pending.abandon(over := engine.watches.signal()):
            if type(failure) is not TimeoutError:
                with contextlib.suppress(TimeoutError):
                    yield Await(over, engine.clock() + GRACE)
        elif not was_refused(failure):
            yield from undo(engine, attempt, failure, deadline, stays=stays)
        raise
    return result


def was_refused(failure: BaseException) -> bool:
    """Whether a call certainly did nothing, so that there is nothing to undo."""
    return isinstance(failure, errors.EtcdError) and not (failure.maybe_applied or failure.repeated)


class _PendingWrite(Generic[T]):
    """A write in flight that continues if its caller gives up, and is then undone."""

    def __init__(self, write: Plan[T], undoing: Callable[[], Plan[None]]) -> None:
        self._write = write
        self._undoing = undoing
        self._lock = threading.Lock()
        self._running = True
        self._over: Signal | None = None

    def abandon(self, over: Signal) -> bool:
        """Have the write undone when it finishes, and the signal `over` set afterwards.

        Returns False if the write has finished already.
        """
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
            yield from self._undoing()
        finally:
            over.set()
        return result

    def _end(self) -> Signal | None:
        """Mark the write as finished; if its caller gave up, return the event to set on undo."""
        with self._lock:
            self._running = False
            return self._over

"""The plans of `work`, which claims one item of a queue after the other for a handler."""

from __future__ import annotations

import contextlib
import itertools
from functools import partial
from typing import TYPE_CHECKING, Final, Generic

from pykvd.client import errors
from pykvd.client.core.misuse import quoted
from pykvd.client.core.steps import Await, Finish
from pykvd.client.inputs import arguments
from pykvd.client.locks import tenures
from pykvd.client.recipes import dead_letters
from pykvd.client.recipes.job_claim import JobClaim
from pykvd.client.recipes.session import L
from pykvd.client.recipes.turns import Pace, is_transient
from pykvd.client.runtime.log import jobs_logger
from pykvd.client.services import block_ends
from pykvd.client.services.cancellation import GRACE

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.steps import Plan, Signal
    from pykvd.client.recipes.claim import Claim, RetryDelay
    from pykvd.client.recipes.queue import BaseQueue
    from pykvd.client.recipes.session import Session
    from pykvd.common.clocks import Duration

STORE_DELAY: Final = 10
"""The least seconds that an item is hidden after its handler has met an outage or a full store."""
STORE_DELAY_MAX: Final = 300


def progress(claim: Claim[L], value: bytes) -> Plan[bool]:
    """Save a job's progress; False also if its time is up, which may happen at any moment."""
    return claim.has_item and (yield from claim.progress(value))


class Worker(Generic[L]):
    """One call of `work`; a `turns.Turn` that stands for one job after the other.

    Raises TypeError or ValueError.
    """

    def __init__(
        self,
        queue: BaseQueue,
        session: Session[L],
        attempts: int,
        retry_delay: RetryDelay,
        job_timeout: Duration | None,
        stop: Signal | None,
    ) -> None:
        self.pace = Pace(queue.engine, f"the worker of {quoted(queue.name)}", stop)
        self.timeout = (
            None if job_timeout is None else arguments.seconds("job_timeout", job_timeout)
        )
        self._new_claim: Callable[[Session[L]], JobClaim[L]] = partial(
            JobClaim, queue, attempts=attempts, retry_delay=retry_delay
        )
        self._session = session
        self.turn = self._new_turn()
        """The turn that has a job, or else waits for the next one."""
        self._ending: JobTurn[L] | None = None
        """The previous turn, until it has released its job."""

    @property
    def acquired(self) -> bool:
        """Whether the worker has an item, or has not finished releasing one."""
        return self.turn.claim.has_item or self.turn.claim.is_ahead or self._ending is not None

    def abandon(self) -> Plan[None]:
        """Give up the item, without an outcome."""
        if self._ending:
            yield from self._ending.abandon()
        yield from self.turn.abandon()

    def begin(self) -> Plan[None]:
        """Wait for an item; there is none after a stop or a transient error."""
        if not self.turn.claim.is_ahead:
            self.turn = self._new_turn()
        yield from self.turn.begin()

    def end(self, failure: BaseException | None) -> Plan[None]:
        """End the present job; after a success the worker may have its next item at once."""
        self._ending, self.turn = self.turn, self._new_turn()
        yield from self._ending.end(failure, self.turn.claim)
        self._ending = None
        if self.turn.claim.is_ahead:
            yield from self.begin()

    def _new_turn(self) -> JobTurn[L]:
        return JobTurn(self._new_claim(self._session.another()), self.pace, self.timeout)


class JobTurn(Generic[L]):
    """One attempt at one item."""

    def __init__(self, claim: JobClaim[L], pace: Pace, timeout: float | None) -> None:
        self.claim = claim
        claim.record = dead_letters.NO_REPORT
        claim.outlasts = pace.goes_on
        self.value = b""
        """The item's value when it was claimed."""
        self._has_begun = False
        self._engine = claim.session.engine
        self._pace = pace
        self._timeout = timeout
        self._endings = itertools.count()
        """Lets only the first of `end` and `watch_time` release the claim; `next` is atomic."""
        self.handler_ended = self._engine.watches.signal()
        self._timer_ended = self._engine.watches.signal()
        self._timer_error: Exception | None = None

    def abandon(self) -> Plan[None]:
        """Give up the claim, without an outcome; a job that has not begun keeps its attempt."""
        self.handler_ended.set()
        if self._has_begun:
            yield from self.claim.abandon()
        else:
            with contextlib.suppress(TimeoutError):  # it goes on in the background
                yield Finish(self.claim.withdraw(), self._engine.clock() + GRACE)

    def begin(self) -> Plan[None]:
        """Wait for an item; the claim has none after a stop or a transient error."""
        claim = self.claim
        # A stop interrupts only waits: an interrupted write could use an attempt.
        claiming = claim.begin(None, None, blocking=True)
        try:
            value = yield from self._pace.unless_stopped(claiming, lambda: not claim.is_writing)
            self.value = value or b""
            if claim.has_item and not self._pace.goes_on():
                yield from claim.give_back()
        except errors.EtcdError as error:
            yield from self._pace.outlast(error)
        except RuntimeError as complaint:
            if not claim.complaint:
                raise
            jobs_logger().warning("%s", str(complaint))

    def start(self, call: Callable[[], object]) -> None:
        """Note that the present thread or task is about to run `call`, which calls the handler."""
        self.claim.refuse_puts_of(tenures.begin(call))
        self._has_begun = True

    def watch_time(self) -> Plan[None]:
        """Fail the attempt if the handler has not ended in time; runs beside the handler."""
        assert self._timeout is not None
        with contextlib.suppress(TimeoutError):
            yield Await(self.handler_ended, self._engine.clock() + self._timeout)
            return
        try:
            if not next(self._endings):
                yield from self._release(timed_out(self._timeout))
        except Exception as error:  # noqa: BLE001 - `end` raises it
            self._timer_error = error
        finally:
            self._timer_ended.set()

    def end(self, failure: BaseException | None, successor: JobClaim[L]) -> Plan[None]:
        """Delete the item, or after a `failure` of the handler have it tried again.

        The deletion may claim the next item for `successor`.
        """
        self.handler_ended.set()
        is_interrupt = failure is not None and not isinstance(failure, Exception)
        if next(self._endings):
            if not is_interrupt:
                yield Await(self._timer_ended, None)
            if self._timer_error:
                raise self._timer_error
        elif is_interrupt:
            self.claim.outlasts = lambda: False
            release = self._release(failure)
            yield from block_ends.ending(self.claim.key, self._engine, release, type(failure))
        else:
            yield from self._release(failure, successor if self._pace.goes_on() else None)

    def _release(
        self, failure: BaseException | None, successor: JobClaim[L] | None = None
    ) -> Plan[None]:
        claim = self.claim
        try:
            if failure is None:
                yield from claim.hand_over(successor) if successor else claim.end(done=True)
            elif is_transient(failure) and isinstance(failure, errors.Unavailable | errors.NoSpace):
                yield from self._wait_for_store(failure)
                return
            else:
                yield from self._fail(failure)
        except errors.EtcdError as error:
            yield from self._pace.outlast(error)
            return
        self._pace.succeeded()
        if claim.complaint:
            jobs_logger().warning("%s", claim.complaint)
        elif claim.was_lost:
            jobs_logger().warning(
                "the job %r has lost its claim; another worker may have had it", claim.key
            )

    def _wait_for_store(self, error: errors.EtcdError) -> Plan[None]:
        jobs_logger().warning("the job %r is waiting for the store: %s", self.claim.key, str(error))
        # The item keeps its place in the queue. Its delay must outgrow the worker's backoffs, or a
        # few jobs that always fail so would be free again at each claim, and block all others.
        delay = STORE_DELAY + int(self._pace.backed_off)
        yield from self.claim.give_back(min(delay, STORE_DELAY_MAX))
        yield from self._pace.back_off()

    def _fail(self, failure: BaseException) -> Plan[None]:
        claim = self.claim
        trace = failure if isinstance(failure, Exception) else None
        jobs_logger().warning(
            "attempt %d at %r has failed", claim.attempt, claim.key, exc_info=trace
        )
        claim.record = dead_letters.record_of(failure)
        try:
            claim.choose_delay()
        finally:
            yield from claim.end(done=False)


def timed_out(seconds: float) -> TimeoutError:
    """Return the failure of a job that has passed its `job_timeout`."""
    return TimeoutError(f"the job has passed its job_timeout of {seconds:g} s")

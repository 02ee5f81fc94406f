"""A *run* is one attempt at a job in `Queue.work`. This module chooses the ending of each run."""

from __future__ import annotations

import inspect
import math
from functools import partial
from typing import TYPE_CHECKING, Final, Generic

from pykvd.client import errors
from pykvd.client.core.misuse import quoted
from pykvd.client.inputs import arguments
from pykvd.client.queues import dead_letters, endings, results
from pykvd.client.recipes.session import L
from pykvd.client.runtime.log import jobs_logger
from pykvd.client.services.error_texts import storable

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan
    from pykvd.client.queues.endings import Ending
    from pykvd.client.queues.queue import Queue
    from pykvd.client.queues.registration import Registration
    from pykvd.client.queues.retries import RetryPolicy
    from pykvd.client.queues.taking import Taken
    from pykvd.client.txn import Condition
    from pykvd.common.clocks import Duration

BACKOFF_MAX: Final = 4.0
"""The most seconds between two tries to reach the store."""
FULL_DELAY: Final = 10
"""The minimum delay of a job, in seconds, after its handler has raised NoSpace (a full store)."""
FULL_DELAY_MAX: Final = 300
_CHOSEN: Final = errors.Retry, errors.GiveUp


class Run(Generic[L]):
    """One attempt at one job."""

    __slots__ = (
        "_queue",
        "attempt",
        "has_begun",
        "has_timed_out",
        "is_guarded",
        "is_over",
        "marker",
        "payload",
        "worker",
    )

    def __init__(self, queue: Queue, worker: Registration[L], job: Taken, attempt: int) -> None:
        self._queue = queue
        self.worker = worker
        self.marker, self.payload = job
        self.attempt = attempt
        self.has_begun = self.is_over = self.has_timed_out = False
        self.is_guarded = False
        """Whether the handler has used `held` or `progress`."""

    @property
    def key(self) -> bytes:
        """The job's key, as `put` returned it."""
        return self._queue.key_of(self.marker)

    def held(self) -> Condition:
        """A condition for the handler's Txns that is true only while this attempt has the job."""
        self.is_guarded = True
        return self.worker.held(None if self.is_over else self.marker)

    def progress(self, data: bytes) -> Plan[bool]:
        """Replace the job's payload; False if this attempt is over.

        Also False if a producer has meanwhile replaced the job by a `put` with the same `name`.
        """
        self.is_guarded = True
        if self.is_over or not self.worker.is_kept:
            return False
        is_alive = self.worker.is_alive()
        return (yield from endings.save_progress(self._queue, self.marker, is_alive, data))

    def success(self, result: bytes = b"", ttl: int = 0) -> endings.Success:
        """The ending for a handler that has returned."""
        guard = self.worker.held(self.marker) if self.is_guarded else None
        return endings.Success(self.marker, result, ttl, guard)

    def without_result(self, reason: object) -> endings.Failure:
        """The ending for a handler that has returned a result which can never be stored."""
        text = f"the handler had succeeded, but its result cannot be stored: {reason}"
        jobs_logger().warning("the job %s ends as a dead letter: %s", quoted(self.key), text)
        report = dead_letters.own_report(text, has_succeeded=True)
        return endings.Failure(self.marker, report, self.success().guard)


def failure_in(returned: object) -> BaseException | None:
    """The exception that a handler's return value stands for; None if the handler has succeeded."""
    if isinstance(returned, _CHOSEN):
        return returned
    if returned is errors.Retry or returned is errors.GiveUp:
        return errors.Retry() if returned is errors.Retry else errors.GiveUp()
    if inspect.iscoroutine(returned):
        returned.close()
    elif not (inspect.isgenerator(returned) or inspect.isasyncgen(returned)):
        return None
    text = "the handler has returned a coroutine or generator, which would never run"
    return storable(TypeError(text))


class Judge:
    """Chooses and logs the endings of one worker's runs; raises TypeError or ValueError."""

    def __init__(
        self,
        queue: Queue,
        policy: RetryPolicy,
        result_ttl: Duration | None,
        *,
        store_messages: bool,
    ) -> None:
        self.policy = policy
        self._clock = queue.engine.clock
        self._result_ttl = 0 if result_ttl is None else arguments.ttl(result_ttl, "result_ttl")
        self._store_messages = arguments.flag("store_messages", store_messages)
        self._full_streak = 0
        """How many handlers have raised NoSpace since the last success."""
        self.pause_until = -math.inf
        """The worker takes no job before this time."""

    def succeeded(self, run: Run[L], returned: object) -> Ending:
        """The ending for a handler that has returned."""
        self._full_streak = 0
        if not self._result_ttl:
            return run.success()
        try:
            return run.success(results.encode(returned), self._result_ttl)
        except (TypeError, ValueError) as error:
            return run.without_result(error)

    def failed(self, run: Run[L], failure: BaseException) -> Ending:
        """The ending for a handler that has raised, or has passed its timeout."""
        if isinstance(failure, errors.NoSpace):
            return self._wait_for_room(run, failure)
        is_chosen = isinstance(failure, _CHOSEN)
        cause = (failure.__cause__ or failure.__context__) if is_chosen else failure
        trace = failure if isinstance(cause, Exception) else None
        text = "attempt %d at %s has failed%s"
        reason = "" if trace else f": {failure!r}"
        jobs_logger().warning(text, run.attempt, quoted(run.key), reason, exc_info=trace)
        report = partial(dead_letters.report_of, failure, store_messages=self._store_messages)
        ending, error = self.policy.after(run.marker, failure, report)
        if error and isinstance(ending, endings.Requeue):
            text = "retry_delay has failed for %s, which is delayed by %g s instead"
            jobs_logger().error(text, quoted(run.key), ending.delay, exc_info=error)
        return ending

    def _wait_for_room(self, run: Run[L], failure: errors.NoSpace) -> Ending:
        text = "the job %s is waiting for room in the store: %s"
        jobs_logger().warning(text, quoted(run.key), str(failure))
        self._full_streak += 1
        self.pause_until = self._clock() + backoff(self._full_streak)
        # The worker takes no jobs until `pause_until`, and this job is delayed. After its delay
        # the job returns to its old place, at the front of the queue, so the delay must outlast the
        # worker's pauses. Otherwise a few jobs whose handlers always raise NoSpace would be first
        # at each take, and block all others.
        delay = FULL_DELAY + BACKOFF_MAX * (self._full_streak - 1)
        return endings.given_back(run.marker, min(delay, FULL_DELAY_MAX))


def backoff(failures: int) -> float:
    """The seconds to pause after so many failures in a row."""
    return min(0.25 * 2.0 ** min(failures, 8), BACKOFF_MAX)

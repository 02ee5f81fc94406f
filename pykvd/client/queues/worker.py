"""The logic of `Queue.work`: runs up to `concurrency` jobs at once, all under one lease.

A *slot* is the capacity for one running job. A *run* (`Run`) is one attempt at a job, and its
outcome is an *ending* (`endings`). A *take* is the write that deletes finished jobs and gets new
ones, by moving their *markers*, the keys that hold their state, under this worker's prefix
(`taking`). A *survey* reads the queue's state (`search`).

A worker is *stopped* by the program's `stop` event, and then waits for its running handlers. It is
*interrupted* by an exception such as Ctrl-C, the cancellation of its task, or a permanent error
of the store, and then does not wait for them.

Three kinds of threads or tasks share a `Worker`:

- One executes `Worker.run`, and makes all requests. It ends finished jobs and takes new ones.
- One for each slot calls `begin`, the program's handler, and `report`.
- The caller of `work` calls `expire` and `may_return`. It never waits for a server, so an
  unresponsive server delays neither a job's timeout nor an idle worker's stop.

They share state only through atomic operations on dicts and deques, because Ctrl-C could leave a
mutex locked.
"""

from __future__ import annotations

import contextlib
import inspect
import math
from collections import deque
from typing import TYPE_CHECKING, Final, Generic

from pykvd.client import errors
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.misuse import quoted
from pykvd.client.core.steps import Await, Detach
from pykvd.client.inputs import arguments
from pykvd.client.queues import dead_letters, endings, results
from pykvd.client.queues.registration import Registration
from pykvd.client.queues.search import Search
from pykvd.client.queues.taking import Order
from pykvd.client.recipes.session import L
from pykvd.client.recipes.waiting import is_transient
from pykvd.client.runtime.log import jobs_logger
from pykvd.client.services import quotas
from pykvd.client.services.cancellation import GRACE
from pykvd.client.txn import Draft

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.steps import Plan, Signal
    from pykvd.client.core.watching import Watcher
    from pykvd.client.queues.endings import Ending, RetryPolicy
    from pykvd.client.queues.queue import Queue
    from pykvd.client.queues.taking import Taken
    from pykvd.client.recipes.session import Session
    from pykvd.client.txn import Condition
    from pykvd.client.values import Event
    from pykvd.common.clocks import Duration

TTL: Final = 20
"""The TTL of a worker's lease: seconds after its process dies until others can get its jobs."""
STOP_POLL: Final = 0.25
"""Seconds between two calls of `stop.is_set()`. Polling works with any kind of event."""
LEAVE_WAIT: Final = 0.5
"""Seconds that a stopped worker without jobs waits for the store to delete its `worker/` key."""
CHECK_PAUSE: Final = 3.0
"""Seconds between two checks for jobs that the store lists as this worker's, but no slot has.

Such jobs are left by a take whose response was lost, and are given back to the queue.
"""
BACKOFF_MAX: Final = 4.0
"""The most seconds between two tries to reach the store."""
FULL_DELAY: Final = 10
"""The minimum delay of a job, in seconds, after its handler has raised NoSpace (a full store)."""
FULL_DELAY_MAX: Final = 300


class Run(Generic[L]):
    """One attempt at one job."""

    __slots__ = ("_queue", "attempt", "has_begun", "is_over", "marker", "payload", "worker")

    def __init__(self, queue: Queue, worker: Registration[L], job: Taken, attempt: int) -> None:
        self._queue = queue
        self.worker = worker
        self.marker, self.payload = job
        self.attempt = attempt
        self.has_begun = self.is_over = False

    @property
    def key(self) -> bytes:
        """The job's key, as `put` returned it."""
        return self._queue.key_of(self.marker)

    def held(self) -> Condition:
        """A condition for the handler's Txns that is true only while this attempt has the job."""
        return self.worker.held(None if self.is_over else self.marker)

    def progress(self, data: bytes) -> Plan[bool]:
        """Replace the job's payload; False if this attempt is over.

        Also False if a producer has meanwhile replaced the job by a `put` with the same `name`.
        """
        if self.is_over or not self.worker.is_kept:
            return False
        is_alive = self.worker.is_alive()
        return (yield from endings.save_progress(self._queue, self.marker, is_alive, data))


class Worker(Generic[L]):
    """The state of one call of `work`; a bad argument raises TypeError or ValueError."""

    def __init__(
        self,
        queue: Queue,
        session: Session[L],
        policy: RetryPolicy,
        *,
        concurrency: int,
        job_timeout: Duration | None,
        result_ttl: Duration | None,
        burst: bool,
        stop: Signal | None,
    ) -> None:
        if stop is not None and not hasattr(stop, "is_set"):
            raise TypeError(f"stop: expected an event, got {type(stop).__name__}")
        self._queue = queue
        self._clock = queue.engine.clock
        self._session = session
        self._policy = policy
        self.slots = arguments.integer("concurrency", concurrency, 1)
        self.timeout = (
            math.inf if job_timeout is None else arguments.seconds("job_timeout", job_timeout)
        )
        self._result_ttl = 0 if result_ttl is None else arguments.ttl(result_ttl, "result_ttl")
        self._is_burst = arguments.flag("burst", burst)
        self._stop = stop
        self._what = f"the worker of {quoted(queue.name)}"
        self.wake: Signal
        """The event that wakes `Worker.run`; `sync.slots` or `aio.slots` assigns this attribute."""

        # Shared by `run`, the slots, and the caller of `work`.
        self._running: dict[Run[L], float] = {}
        """The deadline of each run whose handler is executing.

        A handler may return just as its run times out, so that two threads try to end the run. Only
        the one that pops the run from this dict records its ending.
        """
        self._reports: deque[tuple[Run[L], Ending]] = deque()
        self.error: BaseException | None = None
        """The error that `work` will raise. Once it is set, the worker takes no more jobs."""
        self._is_stopped = self._is_interrupted = False
        self._is_taking = self._is_leaving = self._is_over = False
        self._return_at = math.inf
        self._full_streak = 0
        """How many handlers have raised NoSpace since the last success."""
        self._pause_until = -math.inf
        """No job is taken before this time."""

        # Changed only by `run`.
        self.held: dict[Run[L], None] = {}
        """The runs that occupy a slot, from their take until their ending is stored."""
        self._finished: list[Run[L]] = []
        """Successful runs whose jobs the next take will delete."""
        self._endings: list[tuple[Run[L], Ending]] = []
        """The runs whose endings are not stored yet, apart from those in `_finished`."""
        self._worker = Registration(queue, session, self.slots)
        self._search = Search(queue, policy.spread, self._held_keys)
        self._events: deque[Event] = deque()
        self._check_at = math.inf
        self._has_started = False
        self._is_in_doubt = False
        """Whether the last `_step` has failed, so that a write may have applied unnoticed."""

    # For the slots

    def begin(self, run: Run[L]) -> bool:
        """Start a run's timeout; False if the worker is ending, so the handler must not be run."""
        self._running[run] = self._clock() + self.timeout
        if self._is_interrupted or self._is_leaving:
            self._running.pop(run, None)
            return False
        run.has_begun = True
        return True

    def report(self, run: Run[L], returned: object, failure: BaseException | None) -> bool:
        """Pass a handler's return value or exception to `Worker.run`, which stores the ending.

        Returns False, and does nothing, if `expire` or `interrupt` has already failed the run.
        """
        if self._running.pop(run, None) is None:
            return False
        try:
            self._end(run, returned, failure)
        except BaseException as error:  # noqa: BLE001 - a log handler may raise; `work` re-raises
            self.interrupt(error)
        return True

    def _end(self, run: Run[L], returned: object, failure: BaseException | None) -> None:
        run.is_over = True
        ending: Ending = endings.Success(run.marker)
        if failure is None and (returned is not None or self._result_ttl):
            try:
                _refuse_lazy(returned)
                if self._result_ttl:
                    ending = endings.Success(run.marker, results.encode(returned), self._result_ttl)
            except (TypeError, ValueError) as error:
                failure = error
        if failure is None:
            self._full_streak = 0
        elif isinstance(failure, errors.NoSpace):
            ending = self._wait_for_room(run, failure)
        else:
            ending = self._failed(run, failure)
        self._reports.append((run, ending))
        self.wake.set()

    def _failed(self, run: Run[L], failure: BaseException) -> Ending:
        is_chosen = isinstance(failure, errors.Retry | errors.GiveUp)
        trace = failure if isinstance(failure, Exception) and not is_chosen else None
        text = "attempt %d at %s has failed%s"
        reason = f": {failure!r}" if is_chosen else ""
        jobs_logger().warning(text, run.attempt, quoted(run.key), reason, exc_info=trace)
        ending, error = self._policy.after(run.marker, failure, reports=True)
        if error:
            self.fail(error)
        return ending

    def _wait_for_room(self, run: Run[L], failure: errors.NoSpace) -> Ending:
        text = "the job %s is waiting for room in the store: %s"
        jobs_logger().warning(text, quoted(run.key), str(failure))
        self._full_streak += 1
        self._pause_until = self._clock() + _backoff(self._full_streak)
        # The worker takes no jobs until `_pause_until`, and this job is delayed. After its delay
        # the job returns to its old place, at the front of the queue, so the delay must outlast the
        # worker's pauses. Otherwise a few jobs whose handlers always raise NoSpace would be first
        # at each take, and block all others.
        delay = FULL_DELAY + BACKOFF_MAX * (self._full_streak - 1)
        return endings.given_back(run.marker, min(delay, FULL_DELAY_MAX))

    # For the caller of `work`

    def expire(self, abandon: Callable[[Run[L]], None]) -> float:
        """Fail the runs that exceed `job_timeout`; return the seconds until the next call is due.

        Each such run is passed to `abandon`, which cancels its handler or stops waiting for it.
        """
        now = self._clock()
        pause = min(STOP_POLL, self.timeout, max(self._return_at - now, 0))
        for run, deadline in self._running.copy().items() if self.timeout < math.inf else ():
            if deadline > now:
                return min(pause, deadline - now)
            if self._running.pop(run, None) is not None:
                abandon(run)
                text = f"the job has passed its job_timeout of {self.timeout:g} s"
                self._end(run, None, TimeoutError(text))
        return pause

    def fail(self, error: BaseException) -> None:
        """Take no more jobs; `work` raises `error` once the running handlers have ended."""
        self.error = self.error or error
        self.wake.set()

    def interrupt(self, error: BaseException) -> None:
        """Fail the running jobs, and make the worker end without waiting for their handlers."""
        self.error = self.error or error
        self._is_interrupted = True
        for run in self._running.copy():
            self.report(run, None, error)
        self.wake.set()

    def may_return(self) -> bool:
        """Whether `work` may return to the program.

        It may once `Worker.run` has ended. If a worker is interrupted, or is stopped and has no
        jobs, `work` waits only briefly for that, and `run` then finishes in the background.
        """
        if self._is_over:
            return True
        if self._goes_on():
            return False
        self.wake.set()
        if not self._is_interrupted and (self._is_taking or self.held):
            return False
        patience = GRACE if self._is_interrupted else LEAVE_WAIT
        self._return_at = min(self._return_at, self._clock() + patience)
        return self._clock() >= self._return_at

    def _goes_on(self) -> bool:
        if self._stop is not None and self._stop.is_set():
            self._is_stopped = True
        return self.error is None and not self._is_stopped

    # For the thread or task that calls the store

    def run(self, start: Callable[[list[Run[L]]], None]) -> Plan[None]:
        """Take jobs and pass them to `start` until the worker ends; store any error in `error`."""
        try:
            try:
                yield from self._queue.explained(self._work(start))
            except GeneratorExit:
                raise
            except BaseException as error:  # noqa: BLE001 - `work` raises it
                self.interrupt(error)
            self._is_leaving = True
            self._search.stop_watching()
            begun = {run.marker.key for run in self.held if run.has_begun}
            self.held.clear()
            with contextlib.suppress(errors.EtcdError):
                yield from self._worker.leave(begun)
        finally:
            self._is_over = True

    def _work(self, start: Callable[[list[Run[L]]], None]) -> Plan[None]:
        failures = 0
        while True:
            self.wake.clear()
            is_interrupted = self._is_interrupted
            try:
                yield from self._step(start)
                failures = 0
            except errors.EtcdError as error:
                if not is_transient(error):
                    raise
                if isinstance(error, errors.LeaseLost | errors.LeaseNotFound):
                    self._worker.let_go()
                self._is_in_doubt = True
                jobs_logger().warning("%s is waiting for the store: %s", self._what, str(error))
                # A stopped worker does not wait for the end of an outage. After another error, such
                # as a lost lease, it tries once more to store the endings of its jobs.
                is_hopeless = failures or isinstance(error, errors.Unavailable)
                if is_hopeless and not (self._goes_on() or self._running):
                    return
                failures += 1
                yield from self._back_off(_backoff(failures))
                continue
            if self._finished or self._endings or self._reports:
                continue
            if is_interrupted or not (self.held or self._goes_on()):
                return
            if self._is_burst and self._is_drained():
                return
            yield from self._sleep()

    def _step(self, start: Callable[[list[Run[L]]], None]) -> Plan[None]:
        """Store the endings of finished runs, and take jobs for the free slots."""
        search = self._search
        yield from self._stay_registered()
        while self._reports:
            run, ending = report = self._reports.popleft()
            is_plain = isinstance(ending, endings.Success) and not ending.ttl
            if is_plain and run.worker is self._worker and not run.marker.record.name:
                self._finished.append(run)
            else:
                self._endings.append(report)
        if self._endings:
            yield from self._store_endings()
        while self._events:
            search.note([self._events.popleft()])
        is_busy = bool(self._finished) or search.expects_job
        if self._free_slots() and search.is_outdated(is_busy=is_busy):
            yield from search.survey(None, is_first=not self._has_started)
            self._has_started = True
        try:
            self._is_taking = search.expects_job
            count = self._free_slots()
            if self._finished or (count and search.expects_job):
                yield from self._take(count, start)
        finally:
            self._is_taking = False
        self._is_in_doubt = False

    def _free_slots(self) -> int:
        if not self._goes_on() or self._clock() < self._pause_until:
            return 0
        return self.slots - len(self.held) + len(self._finished)

    def _stay_registered(self) -> Plan[None]:
        """Make sure that the worker has its key and lease; if the lease is lost, make new ones.

        Periodically, and after a failed request, also give back the jobs that the store lists as
        this worker's but that no slot has.
        """
        worker = self._worker
        if worker.may_exist and not (worker.is_kept and worker.has_joined):
            self._endings += [(run, endings.Success(run.marker)) for run in self._finished]
            self._finished.clear()
            yield from worker.leave(self._held_keys())
            self._worker = worker = Registration(self._queue, self._session, self.slots)
            self._check_at = math.inf
        if not worker.has_joined and self._goes_on():
            yield from worker.write(Draft().request, None, None)
            self._check_at = self._clock() + CHECK_PAUSE
            self._search.outdate()
            if not self._has_started:
                yield from self._announce()
        elif worker.has_joined and (self._is_in_doubt or self._clock() >= self._check_at):
            if (yield from worker.give_back_others(self._held_keys(), None)):
                self._search.outdate()
            self._check_at = self._clock() + CHECK_PAUSE

    def _announce(self) -> Plan[None]:
        engine = self._queue.engine
        base = quoted(prefix_of(engine) + self._queue.keys.base)
        text = "%s has started with %d slots; its keys are under %s"
        jobs_logger().info(text, self._what, self.slots, base)
        old_prefix = prefix_of(engine) + self._queue.name + b"/"
        with contextlib.suppress(errors.EtcdError):
            if any(each.prefix == old_prefix for each in (yield from quotas.list_(engine, None))):
                text = "the quota on %s does not limit this queue, whose keys are under %s"
                jobs_logger().warning(text, quoted(old_prefix), base)

    def _store_endings(self) -> Plan[None]:
        stored = yield from endings.store(self._queue, [ending for _, ending in self._endings])
        ended, self._endings = self._endings, []
        for (run, ending), outcome in zip(ended, stored, strict=True):
            has_result = isinstance(ending, endings.Success) and ending.ttl
            if has_result and isinstance(outcome, Exception):
                failure = ValueError(f"the result does not fit: {outcome}")
                self._endings.append((run, self._failed(run, failure)))
                continue
            del self.held[run]
            if isinstance(outcome, Exception):
                # The marker stays under this worker's prefix. `_stay_registered` gives the job back
                # at its next check.
                jobs_logger().warning("cannot end the job %s: %s", quoted(run.key), str(outcome))
            elif not (outcome or self._is_in_doubt):
                text = "the job %s has lost its claim; another worker may have had it"
                jobs_logger().warning(text, quoted(run.key))
            if not isinstance(ending, endings.Success) or run.marker.record.name:
                self._search.outdate()  # the job may be ready or delayed now

    def _take(self, count: int, start: Callable[[list[Run[L]]], None]) -> Plan[None]:
        worker = self._worker
        self._is_taking = True
        ids = [run.marker.job_id for run in self._finished]
        try:
            taken = yield from self._search.take(Order(worker, count, ids))
        except errors.NoSpace:
            while ids:  # the store is full, but deleting finished jobs works and frees space
                yield from self._search.taker.by_txn(Order(worker, 0, ids))
            raise
        finally:
            done = len(self._finished) - len(ids)
            for run in self._finished[:done]:
                del self.held[run]
            del self._finished[:done]
        policy = self._policy
        goes_on = self._goes_on()
        runs = []
        for job in taken:
            marker = job.marker
            run = Run(self._queue, worker, job, policy.attempt_of(marker.record))
            self.held[run] = None
            if not goes_on:
                self._endings.append((run, endings.given_back(marker)))
            elif policy.is_used_up(marker.record.attempts):
                self._endings.append((run, endings.Failure(marker, dead_letters.NO_REPORT)))
            else:
                runs.append(run)
        if len(self.held) == self.slots:
            self._search.stop_watching()
        if runs:
            start(runs)

    def _is_drained(self) -> bool:
        """Whether no job is running, and a survey after the last job's end found no job ready."""
        if self.held or self._search.expects_job:
            return False
        if not self._search.is_fresh:
            self._search.outdate()
        return self._search.is_fresh

    def _held_keys(self) -> set[bytes]:
        return {run.marker.key for run in self.held}

    def _sleep(self) -> Plan[None]:
        """Wait until a handler ends, the watch reports a job, or a periodic check is due."""
        until = self._check_at
        if not self._free_slots():
            self._search.stop_watching()
            if self._clock() < self._pause_until:
                until = min(until, self._pause_until)
        elif self._search.expects_job or self._search.is_outdated(is_busy=False):
            return
        else:
            until = min(until, self._search.idle_until)
            if self._search.watcher is None or self._search.watcher.closed:
                yield Detach(self._listen(self._search.watch()), expendable=True)
        with contextlib.suppress(TimeoutError):
            yield Await(self.wake, until)

    def _back_off(self, seconds: float) -> Plan[None]:
        """Sleep after a failed request; wake early if the worker is ending and no handler runs."""
        self._search.stop_watching()
        until = self._clock() + seconds
        with contextlib.suppress(TimeoutError):
            while self._goes_on() or self._running:
                self.wake.clear()
                yield Await(self.wake, until)

    def _listen(self, watcher: Watcher) -> Plan[None]:
        """Forward a watch's events to `run`. If the watch fails, `_sleep` opens a new one."""
        with contextlib.closing(watcher):
            while events := (yield from watcher.fill()):
                self._events += events
                self.wake.set()


def _backoff(failures: int) -> float:
    return min(0.25 * 2.0 ** min(failures, 8), BACKOFF_MAX)


def _refuse_lazy(returned: object) -> None:
    """Raise TypeError if a handler returned a coroutine or generator, which would never run."""
    if inspect.iscoroutine(returned):
        returned.close()
    elif not (inspect.isgenerator(returned) or inspect.isasyncgen(returned)):
        return
    raise TypeError("the handler has returned a coroutine or generator, which would never run")

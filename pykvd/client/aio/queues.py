"""Queues and claims for asyncio.

Several tasks may share a `Claim`: each `with` block on it gets its own job (see
`locks.acquisitions`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.client.aio import functions, slots
from pykvd.client.aio.acquisition import Acquisition, by_caller
from pykvd.client.core.misuse import quoted
from pykvd.client.inputs import arguments
from pykvd.client.locks.acquisitions import Acquisitions, Block
from pykvd.client.queues import claim, getting, inspection, putting_back, queue, removal, results
from pykvd.client.queues.producing import Producer
from pykvd.client.queues.retries import RETRY_DELAY, RetryPolicy
from pykvd.client.queues.runs import Judge
from pykvd.client.queues.worker import TTL, Worker
from pykvd.client.runtime.log import logger
from pykvd.client.runtime.statements import Statement, with_statement
from pykvd.client.services import block_ends

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from pykvd.client.aio.lease import Lease
    from pykvd.client.aio.runner import Runner
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Signal
    from pykvd.client.inputs.arguments import Data
    from pykvd.client.locks.acquisitions import OnLost
    from pykvd.client.queues.endings import Ending
    from pykvd.client.queues.results import JobStatus
    from pykvd.client.queues.runs import Run
    from pykvd.client.recipes.session import Session
    from pykvd.client.txn import Condition, ItemPut
    from pykvd.client.values import DeadLetter, KeyValue, QueueCounts
    from pykvd.common.clocks import Duration

    MakeSession = Callable[[Duration], Session[Lease]]


class Claim:
    """A job of a queue while it is processed; made by `claim`, and entered with `with`.

    It stays in the queue, where other workers do not see it, until the block ends: then it is
    deleted. After an exception, or when the worker dies, others get it.
    """

    def __init__(
        self,
        runner: Runner,
        jobs: queue.Queue,
        session: Session[Lease],
        policy: RetryPolicy,
        timeout: Duration | None,
        *,
        blocking: bool,
        on_lost: OnLost,
    ) -> None:
        self._acquisitions = Acquisitions(
            Acquisition,
            lambda: Acquisition(runner, claim.Claim(jobs, session, policy), ends_with_lease=True),
            advice="call `claim` anew for each job",
        )
        self._runner = runner
        self._queue = jobs
        self._timeout = timeout
        self._blocking = arguments.flag("blocking", blocking)
        self._block = Block(f"the claim of a job of {quoted(jobs.name)}", None, on_lost)

    def __repr__(self) -> str:
        return f"<Claim of {self._queue.name!r}>"

    @property
    def key(self) -> bytes:
        """The key of the claimed job; empty until the `with` block is entered."""
        return self._acquisitions.current().recipe.key

    @property
    def name(self) -> bytes | None:
        """The `name` that `put` gave the claimed job, or None."""
        return self._acquisitions.current().recipe.name

    @property
    def attempt(self) -> int:
        """Which attempt at the job this is, from 1."""
        return self._acquisitions.current().recipe.attempt

    def held(self) -> Condition:
        """A condition for transactions that holds while the caller has the job.

        Raises RuntimeError if the caller's `with` block has ended, and another has a job.
        """
        return self._acquisitions.fenced(trusts_strangers=True).recipe.held()

    async def progress(self, value: Data) -> bool:
        """Replace the job's value: a later attempt gets this one. The job keeps its attempts.

        Returns False, and writes nothing, if the claim is lost, or the job was removed or replaced
        by `put(name=...)`. Raises RuntimeError if the caller has no job, or if it is unclear which
        `with` block the caller belongs to; see `Lock.held`.
        """
        data = arguments.data("value", value)
        return await self._runner.run(self._acquisitions.fenced().recipe.progress(data))

    @by_caller
    async def give_back(self) -> None:
        """Requeue the job at once, without using an attempt; leaving the block then does nothing.

        Raises RuntimeError if the caller has no job. If the claim was already lost, warns or raises
        as `on_lost` says.
        """
        use = self._acquisitions.current()
        if not use.recipe.has_job:
            raise RuntimeError("the claim has no job")
        await use.end(use.recipe.give_back())
        if use.recipe.was_lost:
            self._block.lost(failed=False)

    async def __aenter__(self) -> bytes:
        deadline = arguments.deadline(self._timeout)
        use = self._acquisitions.new(self)
        claiming = use.recipe.begin(deadline, blocking=self._blocking)
        value = await use.run(self._acquisitions.entering(use, claiming))
        use.recipe.has_begun = True
        return value

    @with_statement
    async def __aexit__(
        self, kind: object, error: object = None, *_: object, _statement: Statement | None = None
    ) -> None:
        use = self._acquisitions.leaving(_statement)
        if use.inherited:
            return
        failure = error if isinstance(error, BaseException) else None
        ending, problem = use.recipe.ending(has_failed=kind is not None, failure=failure)
        await self._end(use, ending, kind)
        # `problem` is an exception from the program's `retry_delay` function. Raise it, so that the
        # bug is seen, unless it would replace an interrupt such as KeyboardInterrupt.
        if problem and block_ends.is_interrupt(kind):
            logger().warning("retry_delay has failed: %s", repr(problem))
        elif problem:
            raise problem

    async def _end(
        self, use: Acquisition[claim.Claim[Lease]], ending: Ending | None, failure: object
    ) -> None:
        release = use.recipe.end(ending)
        try:
            await use.end(block_ends.ending(self, self._queue.engine, release, failure))
        except block_ends.logged_errors(failure, is_strict=True) as problem:
            block_ends.log(self, problem)
        finally:
            if use.recipe.was_lost:
                self._block.lost(failed=bool(failure))


class Job:
    """A job of a queue, as `work` passes it to its handler."""

    def __init__(self, runner: Runner, run: Run[Lease]) -> None:
        self._runner = runner
        self._run = run
        self.value: bytes = run.payload
        """The job's value when this attempt began."""
        self.key: bytes = run.key
        """The key that `put` has returned, which is the same in each attempt."""
        self.name: bytes | None = run.marker.record.name
        """The `name` that `put` gave the job, or None."""
        self.attempt: int = run.attempt
        """Which attempt at the job this is, from 1."""

    def __repr__(self) -> str:
        return f"<Job {self.key!r}, attempt {self.attempt}>"

    def held(self) -> Condition:
        """A condition for transactions that holds while this attempt has the job.

        Once a handler has used this or `progress`, its success counts only while it has the job.
        """
        return self._run.held()

    async def progress(self, value: Data) -> bool:
        """Save a value for later attempts, as `Claim.progress` does; False if it was not saved."""
        return await self._runner.run(self._run.progress(arguments.data("value", value)))


class _Taking:
    """The calls that both kinds of queue share."""

    _has_priorities = False

    def __init__(
        self, runner: Runner, engine: Engine, name: Data, session: MakeSession, *, inbox: bool
    ) -> None:
        self._runner = runner
        self._session = session
        self._queue = queue.Queue(
            engine, arguments.key("name", name), has_priorities=self._has_priorities, inbox=inbox
        )

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._queue.name!r}>"

    async def work(
        self,
        handler: Callable[[Job], Awaitable[object]],
        *,
        concurrency: int = 1,
        attempts: int = 5,
        retry_delay: Duration | Callable[[int], Duration] = 10,
        job_timeout: Duration | None = None,
        result_ttl: Duration | None = None,
        store_messages: bool = False,
        burst: bool = False,
        stop: Signal | None = None,
    ) -> None:
        """Call `handler` for each job at least once, until `stop` is set.

        A job is deleted when the handler returns. If the handler raises, that is logged and uses an
        attempt, unless it is the client's `NoSpace`; see also `Retry` and `GiveUp`. If the process
        dies, its jobs are requeued after 20 seconds. Outages and a full store are logged and waited
        out; only permanent errors, such as PermissionDenied, are raised.

        Args:
            handler: is called with a `Job`.
            concurrency: how many jobs run at once, each in a task.
            attempts: how often a job is tried before it becomes a dead letter; see `failed`.
            retry_delay: seconds until the next attempt, or a function of the failed one's number.
            job_timeout: seconds after which an attempt has failed. A coroutine is cancelled. A
                handler's thread keeps running, and its success still counts; `work` raises
                RuntimeError once 20 such threads are alive.
            result_ttl: store what the handler returns for so many seconds; see `result`.
            store_messages: store exceptions' messages in dead letters, not only in the log.
            burst: return as soon as no job is ready, and this call is running none.
            stop: an event; once it is set, `work` finishes its running jobs and returns.

        """
        functions.check("handler", handler)
        policy = RetryPolicy(arguments.integer("attempts", attempts, 1), retry_delay, RETRY_DELAY)
        worker = Worker(
            self._queue,
            self._session(TTL),
            Judge(self._queue, policy, result_ttl, store_messages=store_messages),
            concurrency=concurrency,
            job_timeout=job_timeout,
            burst=burst,
            stop=stop,
        )
        await slots.work(self._runner, worker, lambda run: handler(Job(self._runner, run)))

    async def result(self, key: Data, timeout: Duration | None = None) -> bytes | str | None:
        """Wait for the job with this key, and return what its handler has returned.

        Its worker needs a `result_ttl`. Raises JobFailed if the job is a dead letter, JobNotFound
        if there is neither job nor result, and TimeoutError after `timeout`.
        """
        deadline = arguments.deadline(timeout)
        return await self._runner.run(
            results.wait(self._queue, arguments.key("key", key), deadline)
        )

    async def status(self, key: Data) -> JobStatus:
        """The state of the job with this key.

        It is `"waiting"`, `"delayed"`, `"claimed"`, `"failed"`, `"done"` or `"unknown"`. A finished
        job is `"done"` only while its result is kept: without `result_ttl` it is `"unknown"`.
        """
        return await self._runner.run(results.status(self._queue, arguments.key("key", key)))

    async def get(self, timeout: Duration | None = None, *, blocking: bool = True) -> bytes:
        """Remove the first job that is neither claimed nor delayed and return it, or wait for one.

        It is delivered at most once: a job is lost if the process, or the connection, dies at
        that moment. Raises QueueEmpty after `timeout`; with `blocking=False`, at once if no job
        is free. The timeout limits the wait for a job, but not the call that takes one.
        """
        deadline = arguments.deadline(timeout)
        blocking = arguments.flag("blocking", blocking)
        return await self._runner.settle(getting.get(self._queue, deadline, blocking=blocking))

    def claim(
        self,
        *,
        timeout: Duration | None = None,
        ttl: Duration = 60,
        attempts: int | None = None,
        retry_delay: Duration | Callable[[int], Duration] = 0,
        blocking: bool = True,
        on_lost: OnLost = "warn",
    ) -> Claim:
        """Work on the first job that is free: `async with queue.claim() as value:`.

        It is delivered at least once: again if the block raises or the worker dies.

        Args:
            timeout: seconds that entering waits for a job, before it raises QueueEmpty.
            ttl: seconds after a worker's death until others get its job.
            attempts: how often a job is delivered before it becomes a dead letter; see `failed`.
            retry_delay: after the block has raised, the job stays hidden for this long, and later
                jobs pass it. A function gets the number of the attempt that failed.
            blocking: if False, entering raises QueueEmpty at once if no job is free.
            on_lost: what the end of the block does if the claim was lost meanwhile, as for a lock:
                `"warn"`, `"raise"` LeaseLost, or `"ignore"`.

        """
        return Claim(
            self._runner,
            self._queue,
            self._session(ttl),
            RetryPolicy(attempts, retry_delay),
            timeout,
            blocking=blocking,
            on_lost=on_lost,
        )

    async def failed(self, *, limit: int = 0) -> list[DeadLetter]:
        """The jobs that have used up their attempts, or `limit` of them.

        `cancel(letter.key)` drops a dead letter.
        """
        limit = arguments.integer("limit", limit, 0)
        return await self._runner.run(inspection.failed(self._queue, limit))

    async def put_back(self, item: KeyValue) -> bool:
        """Make a dead letter a job again, with its old key and place, and its attempts reset.

        Returns False if the letter is gone, or its job has been put back and has failed again.
        Of several letters that 0.16.0 has stored for one name, only the newest runs again.
        """
        return await self._runner.run(putting_back.put_back(self._queue, item))

    async def cancel(self, key: Data) -> bool:
        """Remove the job with this key, in any state; True if it was waiting or delayed.

        A worker that has the job keeps running it, but has lost its claim. The job's name stays
        in use until that handler has ended.
        """
        return await self._runner.run(removal.cancel(self._queue, arguments.key("key", key)))

    async def clear(self) -> int:
        """Remove all jobs as `cancel` does, also the dead letters; returns their number."""
        return await self._runner.run(removal.clear(self._queue))

    async def counts(self) -> QueueCounts:
        """How many jobs are waiting, claimed, delayed and failed, all at one revision."""
        return await self._runner.run(inspection.counts(self._queue))


class Queue(_Taking):
    """First in, first out; made by `AsyncClient.queue`."""

    async def put(self, value: Data, *, delay: Duration = 0, name: Data | None = None) -> bytes:
        """Add a job, which workers get after `delay` at the earliest; returns its key.

        If a job with this `name` exists, the put replaces its value and delay and resets its
        attempts; if it is running, it runs again afterwards. The put also replaces a dead letter.
        """
        return await self._runner.run(Producer(self._queue, 0, delay).put(value, name))

    async def put_many(self, values: Iterable[Data], *, delay: Duration = 0) -> list[bytes]:
        """Add any number of jobs, in this order; returns their keys.

        They are written in as few transactions as the server allows. If one fails, the error has
        the keys of the earlier ones in `written`.
        """
        return await self._runner.run(Producer(self._queue, 0, delay).put_many(values))

    def put_operation(self, value: Data, *, delay: Duration = 0) -> ItemPut:
        """An operation for `txn().then(...)` that adds one job together with other writes.

        Commit it with the client or namespace that has made this queue. This host's clock
        determines the job's position in the queue, and when its delay begins.
        """
        return Producer(self._queue, 0, delay).operation(value)


class PriorityQueue(_Taking):
    """The smallest priority first; made by `AsyncClient.priority_queue`."""

    _has_priorities = True

    async def put(
        self, value: Data, priority: int, *, delay: Duration = 0, name: Data | None = None
    ) -> bytes:
        """Add a job as `Queue.put` does, with a priority from 0 (first) to 65535.

        If a job with this `name` exists, it keeps its priority.
        """
        return await self._runner.run(Producer(self._queue, priority, delay).put(value, name))

    async def put_many(
        self, values: Iterable[Data], priority: int, *, delay: Duration = 0
    ) -> list[bytes]:
        """Add any number of jobs as `Queue.put_many` does, all with one priority."""
        return await self._runner.run(Producer(self._queue, priority, delay).put_many(values))

    def put_operation(self, value: Data, priority: int, *, delay: Duration = 0) -> ItemPut:
        """An operation that adds one job, as `Queue.put_operation` makes it."""
        return Producer(self._queue, priority, delay).operation(value)

"""Queues and claims with blocking calls.

Several threads may share a claim: each use competes separately (see `recipes.acquisitions`).
"""

# Written by `make generate` from pykvd/client/aio/queues.py: change that one.

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.client.core.misuse import quoted
from pykvd.client.inputs import arguments
from pykvd.client.locks import tenures
from pykvd.client.locks.acquisitions import Acquisitions, Block
from pykvd.client.recipes import claim, queue, working
from pykvd.client.recipes.producer import Producer
from pykvd.client.recipes.turns import TTL
from pykvd.client.runtime.log import logger
from pykvd.client.runtime.statements import Statement, with_statement
from pykvd.client.services import block_ends
from pykvd.client.sync import functions, turns
from pykvd.client.sync.acquisition import Acquisition

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from pykvd.client.core.steps import Signal
    from pykvd.client.inputs.arguments import Data
    from pykvd.client.locks.acquisitions import OnLost
    from pykvd.client.recipes.rewrites import OnRewrite
    from pykvd.client.recipes.session import Session
    from pykvd.client.sync.lease import Lease
    from pykvd.client.sync.runner import Runner
    from pykvd.client.txn import Condition, ItemPut
    from pykvd.client.values import DeadLetter, KeyValue, QueueCounts
    from pykvd.common.clocks import Duration

    MakeSession = Callable[[Duration], Session[Lease]]


class Claim:
    """An item of a queue while it is processed; made by `claim`, and entered with `with`.

    It stays in the queue, where other claims do not see it, until the block ends: then it is
    deleted. After an exception, or when the worker dies, others get it.
    """

    def __init__(
        self,
        runner: Runner,
        items: queue.BaseQueue,
        session: Session[Lease],
        timeout: Duration | None,
        attempts: int | None = None,
        retry_delay: Duration | Callable[[int], Duration] = 0,
        *,
        blocking: bool = True,
        on_lost: OnLost = "warn",
        on_rewrite: OnRewrite = "auto",
    ) -> None:
        self._acquisitions = Acquisitions(
            Acquisition,
            lambda: Acquisition(
                runner, claim.Claim(items, session.another(), attempts, retry_delay, on_rewrite)
            ),
            advice="call `claim` anew for each job",
        )
        self._runner = runner
        self._timeout = timeout
        self._blocking = arguments.flag("blocking", blocking)
        self._name = items.name
        self._block = Block(f"the claim of an item of {quoted(items.name)}", None, on_lost)

    def __repr__(self) -> str:
        return f"<Claim of {self._name!r}>"

    @property
    def key(self) -> bytes:
        """The key of the claimed item; empty until the `with` block is entered."""
        return self._acquisitions.current().recipe.key

    @property
    def attempt(self) -> int:
        """Which attempt at the item this is, from 1.

        Without `attempts` only blocks that raised are counted, not workers that died.
        """
        return self._acquisitions.current().recipe.attempt

    def held(self) -> Condition:
        """A condition for transactions that holds while the caller has the item.

        Raises RuntimeError if the caller's block has ended, and this object has another item.
        """
        return self._acquisitions.fenced(trusts_strangers=True).recipe.held()

    def progress(self, value: Data) -> bool:
        """Replace the item's value without making it a new job: a later attempt gets this value.

        The item keeps its attempts and its lease. Returns False, and writes nothing, if the claim
        is lost, the item is gone, or a new job was written to it. Raises RuntimeError if the caller
        has no item, or cannot be told from a late helper of an earlier block, as in `Lock.held`.
        """
        data = arguments.data("value", value)
        return self._runner.run(self._acquisitions.fenced().recipe.progress(data))

    def give_back(self) -> None:
        """Free the item at once, without using an attempt; the end of the block then does nothing.

        Raises RuntimeError if the caller has no item. A claim that was lost is reported as
        `on_lost` says.
        """
        use = self._acquisitions.current()
        if not use.recipe.has_item:
            raise RuntimeError("the claim has no item")
        use.end(use.recipe.give_back())
        if use.recipe.was_lost:
            self._block.lost(failed=False)

    def __enter__(self) -> bytes:
        deadline = arguments.deadline(self._timeout)
        use = self._acquisitions.new(self)
        block, *_ = tenures.inherited()  # `new` has just added it
        claiming = use.recipe.begin(block, deadline, blocking=self._blocking)
        return use.run(self._acquisitions.entering(use, claiming))

    @with_statement
    def __exit__(self, kind: object, *_: object, _statement: Statement | None = None) -> None:
        use = self._acquisitions.leaving(_statement)
        if not use.inherited:
            try:
                if kind is not None:
                    use.recipe.choose_delay()
            except Exception as problem:
                # An error of `retry_delay` is the program's own bug and must not stay hidden, but
                # it must not replace an interrupt either.
                if not block_ends.is_interrupt(kind):
                    raise
                logger().warning("retry_delay has failed: %s", repr(problem))
            finally:
                self._end(use, kind)

    def _end(self, use: Acquisition[claim.Claim[Lease]], failure: object) -> None:
        release = use.recipe.end(done=not failure)
        try:
            use.end(block_ends.ending(self, use.recipe.session.engine, release, failure))
        except block_ends.logged_errors(failure, is_strict=True) as problem:
            block_ends.log(self, problem)
        finally:
            if use.recipe.was_lost:
                self._block.lost(failed=bool(failure))
        if use.recipe.complaint and not failure:
            raise RuntimeError(use.recipe.complaint)


class Job:
    """An item of a queue, as `work` passes it to its handler."""

    def __init__(self, runner: Runner, claimed: claim.Claim[Lease], value: bytes) -> None:
        self._runner = runner
        self._claim = claimed
        self.value: bytes = value
        """The item's value when this attempt began."""
        self.key: bytes = claimed.key
        """The item's key, which is the same in each attempt."""
        self.attempt: int = claimed.attempt
        """Which attempt at the item this is, from 1."""

    def __repr__(self) -> str:
        return f"<Job {self.key!r}, attempt {self.attempt}>"

    def held(self) -> Condition:
        """A condition for transactions that holds while this attempt has the item."""
        return self._claim.held()

    def progress(self, value: Data) -> bool:
        """Save a value for later attempts, as `Claim.progress` does; False if the claim is lost."""
        data = arguments.data("value", value)
        return self._runner.run(working.progress(self._claim, data))


class _Taking:
    """The calls that both kinds of queue share."""

    _runner: Runner
    _session: MakeSession
    _queue: queue.Queue | queue.PriorityQueue

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._queue.name!r}>"

    def get(self, timeout: Duration | None = None, *, blocking: bool = True) -> bytes:
        """Remove the first item that is neither claimed nor delayed and return it, or wait for one.

        It is delivered at most once: an item is lost if the process, or the connection, dies at
        that moment. Raises QueueEmpty after `timeout`; with `blocking=False`, at once if no item
        is free. Raises NameConflict, as `claim` does, if the next key is that of a lock.
        """
        deadline, blocking = arguments.deadline(timeout), arguments.flag("blocking", blocking)
        return self._runner.settle(self._queue.take(deadline, blocking=blocking))

    def claim(
        self,
        *,
        timeout: Duration | None = None,
        ttl: Duration = 60,
        attempts: int | None = None,
        retry_delay: Duration | Callable[[int], Duration] = 0,
        blocking: bool = True,
        on_lost: OnLost = "warn",
        on_rewrite: OnRewrite = "auto",
    ) -> Claim:
        """Work on the first item that is free: `with queue.claim() as item:`.

        It is delivered at least once: again if the block raises or the worker dies. Clients in
        other languages take claimed items too.

        Args:
            timeout: seconds that entering waits for an item, before it raises QueueEmpty.
            ttl: seconds after a worker's death until its item is free.
            attempts: how often an item is delivered before it is set aside; see `failed`.
            retry_delay: after the block has raised, the item stays hidden for at least this long,
                and later items pass it. A function gets the number of the attempt that failed.
            blocking: if False, entering raises QueueEmpty at once if no item is free.
            on_lost: what the end of the block does if the claim was lost meanwhile, as for a lock:
                `"warn"`, `"raise"` LeaseLost, or `"ignore"`.
            on_rewrite: what a write to the item during the block is. `"deliver"`: a new job, which
                is delivered afterwards. `"progress"`: a note of this job, deleted with it.
                `"auto"`: a new job, unless the item could then come for ever. So the block's own
                put raises RuntimeError and sets the item aside, and so does the tenth redelivery
                in a row. `Claim.progress` is never a new job.

        """
        return Claim(
            self._runner,
            self._queue,
            self._session(ttl),
            timeout,
            attempts,
            retry_delay,
            blocking=blocking,
            on_lost=on_lost,
            on_rewrite=on_rewrite,
        )

    def work(
        self,
        handler: Callable[[Job], object],
        *,
        attempts: int = 5,
        retry_delay: Duration | Callable[[int], Duration] = 10,
        job_timeout: Duration | None = None,
        stop: Signal | None = None,
    ) -> None:
        """Call `handler` for one item after the other, each at least once, until `stop` is set.

        An item is deleted when the handler returns. If the handler raises, that is logged and uses
        an attempt, unless it is the client's `Unavailable` or `NoSpace`. If the process dies, the
        item is free after 20 seconds. Outages and a full store are logged and outlasted; only
        permanent errors, such as PermissionDenied, are raised.

        Args:
            handler: is called with a `Job`.
            attempts: how often an item is tried before it becomes a dead letter; see `failed`.
            retry_delay: seconds until the next attempt, or a function of the attempt that failed.
            job_timeout: seconds after which a job has failed and loses its claim. A coroutine is
                cancelled; a plain function goes on, and its worker takes no other job meanwhile.
            stop: an event. A job that has begun is finished first.

        """
        functions.check("handler", handler)
        attempts = arguments.integer("attempts", attempts, 1)
        session = self._session(TTL)
        worker = working.Worker(self._queue, session, attempts, retry_delay, job_timeout, stop)
        turns.work(self._runner, worker, lambda *job: handler(Job(self._runner, *job)))

    def failed(self, *, limit: int = 0) -> list[DeadLetter]:
        """The items that have used up their attempts, or `limit` of them.

        Delete an item's key to drop it.
        """
        return self._runner.run(self._queue.failed(limit))

    def put_back(self, item: KeyValue) -> bool:
        """Move an item of `failed` back into the queue, with new attempts; False if it is gone."""
        return self._runner.run(self._queue.put_back(item))

    def cancel(self, key: Data) -> bool:
        """Remove the item with this key, in any state; True if it was waiting or delayed.

        A worker that has the item goes on, but has lost its claim.
        """
        return self._runner.run(self._queue.cancel(arguments.key("key", key)))

    def clear(self) -> int:
        """Remove all items as `cancel` does, also the failed ones; returns their number."""
        return self._runner.run(self._queue.clear())

    def counts(self) -> QueueCounts:
        """How many items are waiting, claimed, delayed and failed, all at one revision."""
        return self._runner.run(self._queue.counts())


class Queue(_Taking):
    """First in, first out; made by `Client.queue`."""

    _queue: queue.Queue

    def __init__(self, runner: Runner, name: Data, session: MakeSession) -> None:
        self._runner = runner
        self._session = session
        self._queue = queue.Queue(session(1).engine, arguments.key("name", name))

    def put(self, value: Data, *, delay: Duration = 0) -> bytes:
        """Add an item, which workers get after `delay` at the earliest; returns its key."""
        return self._runner.run(self._producer(delay).put(value))

    def put_many(self, values: Iterable[Data], *, delay: Duration = 0) -> list[bytes]:
        """Add any number of items, in this order; returns their keys.

        They are written in as few transactions as `Client.put_many` takes. If one fails, the
        error has the keys of the earlier ones in `written`.
        """
        return self._runner.run(self._producer(delay).put_many(values))

    def put_operation(self, value: Data, *, delay: Duration = 0) -> ItemPut:
        """An operation for `txn().then(...)` that adds one item together with other writes.

        Commit it with the client or namespace that has made this queue.
        """
        return self._producer(delay).operation(value)

    def _producer(self, delay: Duration) -> Producer:
        return Producer(self._queue, self._queue.prefix, delay)


class PriorityQueue(_Taking):
    """The smallest priority first; made by `Client.priority_queue`."""

    _queue: queue.PriorityQueue

    def __init__(self, runner: Runner, name: Data, session: MakeSession) -> None:
        self._runner = runner
        self._session = session
        self._queue = queue.PriorityQueue(session(1).engine, arguments.key("name", name))

    def put(self, value: Data, priority: int, *, delay: Duration = 0) -> bytes:
        """Add an item as `Queue.put` does, with a priority from 0 (first) to 65535."""
        return self._runner.run(self._producer(priority, delay).put(value))

    def put_many(
        self, values: Iterable[Data], priority: int, *, delay: Duration = 0
    ) -> list[bytes]:
        """Add any number of items as `Queue.put_many` does, all with one priority."""
        return self._runner.run(self._producer(priority, delay).put_many(values))

    def put_operation(self, value: Data, priority: int, *, delay: Duration = 0) -> ItemPut:
        """An operation that adds one item, as `Queue.put_operation` makes it.

        Within its priority, this host's clock places the item.
        """
        return self._producer(priority, delay).operation(value)

    def _producer(self, priority: int, delay: Duration) -> Producer:
        return Producer(self._queue, self._queue.lane(priority), delay)

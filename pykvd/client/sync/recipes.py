"""Locks, elections, barriers, queues: the recipes with blocking calls.

Each object is one contender, so threads that compete need one each.
"""

# Written by `make twins` from pykvd/client/aio/recipes.py: change that one.

from __future__ import annotations

from typing import TYPE_CHECKING, Self

from pykvd.client import arguments
from pykvd.client.recipes import barrier, election, mutex, queue
from pykvd.client.recipes.blocks import Block

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.arguments import Data
    from pykvd.client.engine import Engine
    from pykvd.client.recipes.blocks import OnLost
    from pykvd.client.recipes.session import Session
    from pykvd.client.sync.lease import Lease
    from pykvd.client.sync.runner import Runner
    from pykvd.client.txn import Condition
    from pykvd.client.values import KeyValue

    MakeSession = Callable[[int], Session[Lease]]


class Lock:
    """A lock that all clients of the cluster share; made by `Client.lock`."""

    def __init__(
        self,
        runner: Runner,
        name: Data,
        session: Session[Lease],
        timeout: float | None,
        on_lost: OnLost,
    ) -> None:
        self._runner = runner
        self._session = session
        self._mutex = mutex.Mutex(arguments.data("name", name), session)
        self._block = Block(f"the lock {name!r}", timeout, on_lost)

    @property
    def locked(self) -> bool:
        """Whether this object has the lock, as far as the client knows."""
        hold = self._mutex.hold
        return self._mutex.acquired and hold is not None and hold.lasts

    @property
    def key(self) -> bytes:
        """The key of this contender; empty while it does not have the lock."""
        return self._mutex.key

    @property
    def revision(self) -> int:
        """A fencing token, which is higher for each new holder."""
        return self._mutex.revision

    @property
    def lease(self) -> Lease | None:
        """The lease of the lock; watch its `lost`."""
        return self._session.lease

    def held(self) -> Condition:
        """A condition for transactions that holds while this object has the lock."""
        return self._mutex.held()

    def acquire(self, *, blocking: bool = True, timeout: float | None = None) -> bool:
        """Take the lock; False if it was not free (in time).

        Raises:
            SessionExpired: the lease ended while waiting.

        """
        deadline = arguments.deadline(timeout)
        acquired = self._runner.settle(self._mutex.acquire(deadline, blocking=blocking))
        if acquired and (hold := self._mutex.hold):
            self._runner.spawn(hold.watch(), hold.stop)
        return acquired

    def release(self) -> None:
        """Release the lock."""
        self._runner.settle(self._mutex.release())

    def __enter__(self) -> Self:
        if not self.acquire(timeout=self._block.timeout):
            raise self._block.timed_out()
        return self

    def __exit__(self, *error: object) -> None:
        if self._session.inherited:
            return
        kept = self.locked
        try:
            kept &= self._runner.settle(self._mutex.release(check=kept))
        finally:
            if not kept:
                self._block.lost(failed=any(error))


class Election:
    """An election of one leader; made by `Client.election`."""

    def __init__(
        self,
        runner: Runner,
        name: Data,
        session: Session[Lease],
        value: Data,
        timeout: float | None,
        on_lost: OnLost,
    ) -> None:
        self._runner = runner
        self._session = session
        self._name = arguments.data("name", name)
        self._value = arguments.data("value", value)
        self._block = Block(f"the lead of {name!r}", timeout, on_lost)
        self._candidacy = election.Candidacy(self._name, session)

    @property
    def leading(self) -> bool:
        """Whether this candidate leads, as far as the client knows."""
        hold = self._candidacy.hold
        return hold is not None and hold.lasts

    @property
    def key(self) -> bytes:
        """The key of this candidate; empty if it is not a candidate."""
        return self._candidacy.key

    @property
    def revision(self) -> int:
        """A fencing token, which is higher for each new leader."""
        return self._candidacy.revision

    @property
    def lease(self) -> Lease | None:
        """The lease of the candidate's key; watch its `lost`."""
        return self._session.lease

    def held(self) -> Condition:
        """A condition for transactions that holds while this candidate leads."""
        return self._candidacy.held()

    def campaign(self, value: Data = b"", *, timeout: float | None = None) -> bool:
        """Wait until elected; returns False, after withdrawing, if that takes too long."""
        data = arguments.data("value", value)
        deadline = arguments.deadline(timeout)
        before = self._candidacy.hold
        elected = self._runner.settle(self._candidacy.campaign(data, deadline))
        if (hold := self._candidacy.hold) and hold is not before:
            self._runner.spawn(hold.watch(), hold.stop)
        return elected

    def proclaim(self, value: Data) -> None:
        """Announce another value; raises ElectionNotLeader."""
        self._runner.run(self._candidacy.proclaim(arguments.data("value", value)))

    def resign(self) -> None:
        """Resign as leader or candidate."""
        self._runner.settle(self._candidacy.resign())

    def leader(self) -> KeyValue:
        """The leader and its value; raises ElectionNoLeader."""
        return self._runner.run(self._candidacy.leader())

    def observe(self) -> Observer:
        """The values of the leaders, from the present one on."""
        return Observer(self._runner, election.Observation(self._session.engine, self._name))

    def __enter__(self) -> Self:
        if not self.campaign(self._value, timeout=self._block.timeout):
            raise self._block.timed_out()
        return self

    def __exit__(self, *error: object) -> None:
        if self._session.inherited:
            return
        kept = self.leading or not self._candidacy.elected  # it may have resigned
        try:
            kept &= self._runner.settle(self._candidacy.resign(check=kept))
        finally:
            if not kept:
                self._block.lost(failed=any(error))


class Observer:
    """Iterates the leaders' values. Some may be skipped, but never the last one."""

    def __init__(self, runner: Runner, observation: election.Observation) -> None:
        self._runner = runner
        self._observation = observation

    def close(self) -> None:
        """Stop observing."""
        self._observation.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> KeyValue:
        found = self._runner.run(self._observation.next())
        if found is None:
            raise StopIteration
        return found

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Barrier:
    """Blocks clients while its key exists; made by `Client.barrier`."""

    def __init__(self, runner: Runner, engine: Engine, name: Data) -> None:
        self._runner = runner
        self._barrier = barrier.Barrier(engine, arguments.key("name", name))

    def hold(self) -> None:
        """Close the barrier; raises KeyExists."""
        self._runner.settle(self._barrier.hold())

    def release(self) -> None:
        """Open the barrier."""
        self._runner.run(self._barrier.release())

    def wait(self, timeout: float | None = None) -> None:
        """Wait until the barrier is open; raises TimeoutError."""
        self._runner.run(self._barrier.wait(arguments.deadline(timeout)))


class DoubleBarrier:
    """Lets `count` clients enter and leave together; made by `Client.double_barrier`."""

    def __init__(self, runner: Runner, name: Data, count: int, session: Session[Lease]) -> None:
        self._runner = runner
        number = arguments.integer("count", count, 1)
        self._session = session
        self._barrier = barrier.DoubleBarrier(arguments.key("name", name), number, session)

    def enter(self, timeout: float | None = None) -> None:
        """Wait until all have entered; raises TimeoutError or TooManyClients."""
        self._runner.settle(self._barrier.enter(arguments.deadline(timeout)))

    def leave(self, timeout: float | None = None) -> None:
        """Wait until all have left; raises TimeoutError, after which it may be called again."""
        self._runner.settle(self._barrier.leave(arguments.deadline(timeout)))

    def __enter__(self) -> Self:
        self.enter()
        return self

    def __exit__(self, *_: object) -> None:
        if not self._session.inherited:
            self.leave()


class Claim:
    """An item of a queue while it is processed; made by `claim`, and entered with `with`.

    It stays in the queue, where other claims do not see it, until the block ends: then it is
    deleted. After an exception, or when the worker dies, others get it.
    """

    def __init__(
        self, runner: Runner, items: queue.Items, session: Session[Lease], timeout: float | None
    ) -> None:
        self._runner = runner
        self._session = session
        self._claim = queue.Claim(items, session)
        self._timeout = timeout

    def __enter__(self) -> bytes:
        return self._runner.settle(self._claim.begin(arguments.deadline(self._timeout)))

    def __exit__(self, kind: object, *_: object) -> None:
        if not self._session.inherited:
            self._runner.settle(self._claim.end(done=kind is None))


class Queue:
    """First in, first out; made by `Client.queue`."""

    def __init__(
        self, runner: Runner, name: Data, session: Callable[[int], Session[Lease]]
    ) -> None:
        self._runner = runner
        self._session = session
        self._queue = queue.Queue(session(1).engine, arguments.key("name", name))

    def put(self, value: Data) -> None:
        """Add an item."""
        self._runner.run(self._queue.put(arguments.data("value", value)))

    def get(self, timeout: float | None = None) -> bytes:
        """Remove the oldest item and return it, waiting for one if there is none.

        It is delivered at most once: an item is lost if the process, or the connection, dies at
        that moment. Raises TimeoutError.
        """
        return self._runner.settle(self._queue.items.take(arguments.deadline(timeout)))

    def claim(self, *, timeout: float | None = None, ttl: int = 60) -> Claim:
        """Work on the oldest item that is free: `with queue.claim() as item:`.

        It is delivered at least once: again, `ttl` seconds after a worker died, or at once after an
        exception. Entering waits for an item and raises TimeoutError. `get`, and clients in other
        languages, take claimed items too.
        """
        return Claim(self._runner, self._queue.items, self._session(ttl), timeout)


class PriorityQueue:
    """The smallest priority first; made by `Client.priority_queue`."""

    def __init__(
        self, runner: Runner, name: Data, session: Callable[[int], Session[Lease]]
    ) -> None:
        self._runner = runner
        self._session = session
        self._queue = queue.PriorityQueue(session(1).engine, arguments.key("name", name))

    def put(self, value: Data, priority: int) -> None:
        """Add an item with a priority from 0 (first) to 65535."""
        self._runner.run(self._queue.put(arguments.data("value", value), priority))

    def get(self, timeout: float | None = None) -> bytes:
        """Remove the first item and return it; as `Queue.get`."""
        return self._runner.settle(self._queue.items.take(arguments.deadline(timeout)))

    def claim(self, *, timeout: float | None = None, ttl: int = 60) -> Claim:
        """Work on the first item that is free; as `Queue.claim`."""
        return Claim(self._runner, self._queue.items, self._session(ttl), timeout)

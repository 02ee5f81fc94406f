"""Locks, semaphores, elections and barriers: the recipes with blocking calls.

Several threads may share one such object: each of their attempts to acquire it competes separately
(see `locks.acquisitions`).
"""

# Written by `make generate` from pykvd/client/aio/recipes.py: change that one.

from __future__ import annotations

import contextlib
from abc import abstractmethod
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

from pykvd.client import errors
from pykvd.client.core.misuse import refuse_if_closed
from pykvd.client.core.time_slice import TimeSlice
from pykvd.client.inputs import arguments
from pykvd.client.locks import barrier, election, mutex
from pykvd.client.locks.acquisitions import ADVICE, Acquisitions, Block
from pykvd.client.runtime.endings import Closer
from pykvd.client.runtime.statements import Statement, with_statement
from pykvd.client.services import block_ends
from pykvd.client.sync.acquisition import Acquisition

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.inputs.arguments import Data
    from pykvd.client.locks.acquisitions import OnLost
    from pykvd.client.recipes.session import Session
    from pykvd.client.sync.lease import Lease
    from pykvd.client.sync.runner import Runner
    from pykvd.client.txn import Condition
    from pykvd.client.values import KeyValue
    from pykvd.common.clocks import Duration


T = TypeVar("T")
C = TypeVar("C", bound="mutex.Mutex[Lease] | election.Candidacy[Lease]")


def _abandon(use: Acquisition[Any] | None) -> None:
    """Give up a lock or leadership that is still held because an interrupt skipped its release."""
    if use and use.active and not use.waiting:
        use.abandon()


def _begin_block(
    manager: object, acquisitions: Acquisitions[Acquisition[Any]], begin: Callable[[], T]
) -> tuple[T, Statement]:
    """Acquire a lock or leadership with `begin`, and tie it to the `with` statement being entered.

    `begin` calls `acquire` or `campaign`, which a subclass may override.
    """
    statement = Statement.entering(manager)
    try:
        with acquisitions.within(statement):
            return begin(), statement
    except BaseException:
        if statement.acquisition and statement.acquisition.active:
            statement.acquisition.abandon()
        raise


class _Contest(Generic[C]):
    """The base of locks and elections: their `with` block, and watching the holder's key."""

    _runner: Runner
    _acquisitions: Acquisitions[Acquisition[C]]
    _block: Block
    _name: bytes
    _trusts_intact_key: bool
    """Whether to take back a suspected loss if the release finds that the holder's key exists.

    The client may suspect a loss wrongly. If the key is still there, no one else has held the lock,
    so the `with` block need not fail.
    """

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name!r}>"

    @abstractmethod
    def _win_for_block(self) -> bool: ...

    @abstractmethod
    def _end_for_block(self) -> None: ...

    @abstractmethod
    def _is_lost(self, recipe: C) -> bool: ...

    def _holds(self) -> bool:
        # Build a list instead of using `any` on a generator, whose closing could swallow an
        # interrupt.
        return True in [u.recipe.holds for u in self._acquisitions.possible() if not u.abandoned]

    def _winning(self, use: Acquisition[C], plan: Plan[bool]) -> Plan[bool]:
        """Compete for the lock or leadership; after a win, watch our key for its deletion."""
        won = yield from plan
        if key_watch := use.recipe.key_watch:
            try:
                use.watch(key_watch)
            except errors.ClientClosed:
                yield from use.recipe.abandon()
                raise
        return won

    def _end_acquisition(self, use: Acquisition[C], release: Plan[bool | None]) -> None:
        plan = block_ends.ending(self, use.recipe.session.engine, release, use.failure)
        is_intact = use.end(plan)  # None if the outcome is unknown
        if is_intact is False:
            use.was_lost = True
        elif is_intact and self._trusts_intact_key:
            use.was_lost = False

    def __enter__(self) -> Self:
        won, statement = _begin_block(self, self._acquisitions, self._win_for_block)
        if not won:
            line = (statement.acquisition or self._acquisitions.new()).recipe.line
            raise self._runner.run(self._block.timed_out(line))
        return self

    @with_statement
    def __exit__(self, *error: object, _statement: Statement | None = None) -> None:
        block = Statement()
        failure = error[0] if error else None
        is_ending = False
        is_owner = bool(_statement and _statement.acquisition)
        try:
            block.acquisition = use = self._acquisitions.leaving(_statement)
            if not use.recipe.session.inherited:
                use.ends_block = True
                use.was_lost = self._is_lost(use.recipe)
                use.failure = failure
                is_ending = True
                with self._acquisitions.within(block):
                    self._end_for_block()
                # Give up the lock or leadership here too, in case a subclass has overridden
                # `release` or `resign` without calling the base method.
                if is_owner:
                    _abandon(use)
        except block_ends.logged_errors(failure, is_strict=False) as problem:
            _abandon(block.acquisition)
            block_ends.log(self, problem)
        except BaseException as problem:
            if block_ends.is_interrupt(type(problem)):
                failure = problem  # or LeaseLost would replace the Ctrl-C or cancellation
            _abandon(block.acquisition)
            raise
        finally:
            if is_ending and block.acquisition.was_lost:
                self._block.lost(failed=bool(failure))


class Lock(_Contest["mutex.Mutex[Lease]"]):
    """A lock that all clients of the cluster share; made by `Client.lock`."""

    _kind = "lock"
    _n = 1
    _trusts_intact_key = True

    def __init__(
        self,
        runner: Runner,
        name: Data,
        session: Session[Lease],
        timeout: Duration | None,
        on_lost: OnLost,
        thread_local: bool = True,
    ) -> None:
        self._name = data = arguments.data("name", name)
        self._runner = runner
        places = self._n if isinstance(self, Semaphore) else None
        self._acquisitions = Acquisitions(
            Acquisition,
            lambda: Acquisition(
                runner,
                mutex.Mutex(data, session.another(), places),
                ends_with_lease=not session.given,
            ),
            thread_local=thread_local,
        )
        self._block = Block(f"the {self._kind} {name!r}", timeout, on_lost)

    @property
    def _mutex(self) -> mutex.Mutex[Lease]:
        return self._acquisitions.current().recipe

    @property
    def locked(self) -> bool:
        """Whether the caller has the lock, as far as the client knows."""
        return self._holds()

    def _is_lost(self, recipe: mutex.Mutex[Lease]) -> bool:
        return recipe.acquired and not recipe.holds

    @property
    def key(self) -> bytes:
        """The key of this contender; empty while it does not have the lock."""
        return self._mutex.key

    @property
    def revision(self) -> int:
        """A fencing token, which is higher for each new holder; raises as `held` does."""
        return self._acquisitions.fenced(for_token=True).recipe.revision

    @property
    def lease(self) -> Lease | None:
        """The lease of the lock; watch its `lost`."""
        return self._mutex.session.share_lease()

    def held(self) -> Condition:
        """A condition for transactions that holds while the caller has the lock.

        A caller also has the acquisition that it has inherited through `contextvars`.

        Raises:
            RuntimeError: the caller's acquisition has ended and this object has another holder;
                or the caller has none, and this object has had several.

        """
        return self._acquisitions.fenced().recipe.held()

    def acquire(self, *, blocking: bool = True, timeout: Duration | None = None) -> bool:
        """Take the lock; False if it was not free (in time).

        Raises:
            SessionExpired: the lease ended while waiting.
            SemaphoreMismatch: the holders have another `n`.
            RuntimeError: this thread has the lock already; a semaphore, `n` times.

        """
        deadline = arguments.deadline(timeout)
        text = f"the {self._kind} is held already"
        # A caller that already holds the lock would wait for itself for ever, so raise. Do not
        # raise if this `acquire` runs in a separate task: the caller then keeps running, and can
        # still release the lock.
        if len(self._acquisitions.all_own()) >= self._n and not Acquisition.is_delegated():
            raise RuntimeError(text)
        orphans = self._acquisitions.orphans() if blocking and deadline is None else []
        if [use.delegated for use in orphans].count(False) >= self._n:
            raise RuntimeError(f"{text}, by a caller that has ended; {ADVICE}")
        use = self._acquisitions.new()
        winning = self._winning(use, use.recipe.acquire(deadline, blocking=blocking))
        return use.run(self._acquisitions.entering(use, winning))

    def _win_for_block(self) -> bool:
        return self.acquire(timeout=self._block.timeout)

    def _end_for_block(self) -> None:
        self.release()

    def release(self) -> None:
        """Release the lock; raises RuntimeError if the caller does not hold it."""
        use = None
        try:
            use = self._acquisitions.ending()
            if use.waiting or not use.recipe.key:
                raise RuntimeError(f"the {self._kind} is not held{self._acquisitions.hint()}")  # noqa: TRY301
            self._end_acquisition(use, use.recipe.release(check=use.ends_block))
        except BaseException:
            _abandon(use or self._acquisitions.own())
            raise


class Semaphore(Lock):
    """A lock with `n` holders at once; made by `Client.semaphore`."""

    _kind = "semaphore"

    def __init__(self, n: int, *lock: Any) -> None:
        self._n = arguments.integer("n", n, 1)
        super().__init__(*lock)

    def __repr__(self) -> str:
        return f"<Semaphore {self._name!r}, n={self._n}>"


class Election(_Contest["election.Candidacy[Lease]"]):
    """An election of one leader; made by `Client.election`."""

    _trusts_intact_key = False  # the block may have ended because `leading` was false

    def __init__(
        self,
        runner: Runner,
        name: Data,
        session: Session[Lease],
        value: Data,
        timeout: Duration | None,
        on_lost: OnLost,
        thread_local: bool = True,
    ) -> None:
        self._runner = runner
        self._session = session
        self._name = data = arguments.data("name", name)
        self._value = arguments.data("value", value)
        self._block = Block(f"the lead of {name!r}", timeout, on_lost)
        self._acquisitions = Acquisitions(
            Acquisition,
            lambda: Acquisition(
                runner,
                election.Candidacy(data, session.another()),
                ends_with_lease=not session.given,
            ),
            thread_local=thread_local,
        )

    @property
    def _candidacy(self) -> election.Candidacy[Lease]:
        return self._acquisitions.current().recipe

    @property
    def leading(self) -> bool:
        """Whether this candidate leads, as far as the client knows."""
        return self._holds()

    @property
    def key(self) -> bytes:
        """The key of this candidate; empty if it is not a candidate."""
        return self._candidacy.key

    @property
    def revision(self) -> int:
        """A fencing token, which is higher for each new leader; raises as `held` does."""
        return self._acquisitions.fenced(for_token=True).recipe.revision

    @property
    def lease(self) -> Lease | None:
        """The lease of the candidate's key; watch its `lost`."""
        return self._candidacy.session.share_lease()

    def held(self) -> Condition:
        """A condition for transactions that holds while this candidate leads.

        Raises RuntimeError as `Lock.held` does.
        """
        return self._acquisitions.fenced().recipe.held()

    def campaign(self, value: Data = b"", *, timeout: Duration | None = None) -> bool:
        """Wait until elected; returns False, after withdrawing, if that takes too long."""
        data = arguments.data("value", value)
        deadline = arguments.deadline(timeout)
        if leader := self._present_lead():
            with contextlib.suppress(errors.ElectionNotLeader):
                self._runner.run(leader.recipe.proclaim(data))
                self._acquisitions.hand_down(leader)
                return True
            leader.abandon()
        use = self._acquisitions.new()
        return use.run(self._acquisitions.entering(use, self._campaign(use, data, deadline)))

    def _present_lead(self) -> Acquisition[election.Candidacy[Lease]] | None:
        """Return a leadership already won by this caller, or by a thread or thread that has ended.

        `campaign` can keep such a leadership.
        """
        if own := self._acquisitions.own():
            return own if own.was_held_at_call() else None
        orphan = next(iter(self._acquisitions.orphans()), None)
        if orphan and orphan.recipe.holds and self._acquisitions.competed:
            text = f"the thread or task that won {self._name!r} has ended"
            raise RuntimeError(f"{text}, and several compete; {ADVICE}")
        return orphan

    def _campaign(
        self, use: Acquisition[election.Candidacy[Lease]], value: bytes, deadline: float | None
    ) -> Plan[bool]:
        if won := (yield from self._winning(use, use.recipe.campaign(value, deadline))):
            self._acquisitions.replace_lost()
        return won

    def _win_for_block(self) -> bool:
        return self.campaign(self._value, timeout=self._block.timeout)

    def _end_for_block(self) -> None:
        self.resign()

    def _is_lost(self, recipe: election.Candidacy[Lease]) -> bool:
        # A leader that has resigned inside the `with` block does not count as having lost the lead.
        return not recipe.holds if recipe.acquired else recipe.deposed

    def proclaim(self, value: Data) -> None:
        """Announce another value; raises ElectionNotLeader."""
        self._runner.run(self._candidacy.proclaim(arguments.data("value", value)))

    def resign(self) -> None:
        """Resign as leader or candidate."""
        use = None
        try:
            use = self._acquisitions.ending()
            check = use.ends_block and not use.was_lost
            self._end_acquisition(use, use.recipe.resign(check=check))
        except BaseException:
            _abandon(use or self._acquisitions.own())
            raise

    def leader(self) -> KeyValue:
        """The leader and its value; raises ElectionNoLeader."""
        observer = election.Candidacy(self._name, self._session.another())
        return self._runner.run(observer.leader())

    def observe(self) -> Observer:
        """The values of the leaders, from the present one on."""
        return Observer(self._runner, election.Observation(self._session.engine, self._name))


class Observer:
    """Iterates the leaders' values. Some may be skipped, but never the last one."""

    def __init__(self, runner: Runner, observation: election.Observation) -> None:
        self._runner = runner
        self._observation = observation
        self._closer = Closer(runner, observation, self)
        self._slice = TimeSlice()

    def __repr__(self) -> str:
        return f"<Observer of {self._observation.name!r}>"

    def close(self) -> None:
        """Stop observing."""
        self._closer.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> KeyValue:
        found = self._runner.run(self._slice.fetching(self._observation.next()))
        if found is None:
            raise StopIteration
        return found

    def __enter__(self) -> Self:
        refuse_if_closed("observer", is_closed=self._observation.closed)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Barrier:
    """Blocks clients while its key exists; made by `Client.barrier`."""

    def __init__(self, runner: Runner, engine: Engine, name: Data) -> None:
        self._runner = runner
        self._engine = engine
        self._name = arguments.key("name", name)

    def __repr__(self) -> str:
        return f"<Barrier {self._name!r}>"

    def _new_acquisition(self) -> Acquisition[barrier.Barrier]:
        return Acquisition(self._runner, barrier.Barrier(self._engine, self._name))

    def hold(self) -> None:
        """Close the barrier; raises KeyExists."""
        use = self._new_acquisition()
        use.run(use.recipe.hold())

    def release(self) -> None:
        """Open the barrier; raises NameConflict if its key has a value."""
        use = self._new_acquisition()
        use.end(use.recipe.release())

    def wait(self, timeout: Duration | None = None) -> None:
        """Wait until the barrier is open; raises TimeoutError."""
        use = self._new_acquisition()
        use.run(use.recipe.wait(arguments.deadline(timeout)))


class DoubleBarrier:
    """Lets `count` clients enter and leave together; made by `Client.double_barrier`."""

    def __init__(
        self,
        runner: Runner,
        name: Data,
        count: int,
        session: Session[Lease],
        thread_local: bool = True,
    ) -> None:
        number = arguments.integer("count", count, 1)
        key = arguments.key("name", name)
        self._shown = f"{key!r} for {number}"
        self._acquisitions = Acquisitions(
            Acquisition,
            lambda: Acquisition(runner, barrier.DoubleBarrier(key, number, session.another())),
            thread_local=thread_local,
        )

    def __repr__(self) -> str:
        return f"<DoubleBarrier {self._shown}>"

    def enter(self, timeout: Duration | None = None) -> None:
        """Wait until all have entered; raises TimeoutError, TooManyClients or LeaseLost.

        Raises NameConflict if the key `<name>/ready` has a value.
        """
        use = self._acquisitions.new()
        use.run(self._acquisitions.entering(use, use.recipe.enter(arguments.deadline(timeout))))

    def leave(self, timeout: Duration | None = None) -> None:
        """Wait until all have left; raises TimeoutError, after which it may be called again."""
        use = self._acquisitions.ending()
        recipe = use.recipe
        deadline = arguments.deadline(timeout)
        plan = recipe.abandon() if block_ends.is_interrupt(use.failure) else recipe.leave(deadline)
        use.end(block_ends.ending(self, recipe.session.engine, plan, use.failure))

    def __enter__(self) -> Self:
        _begin_block(self, self._acquisitions, self.enter)
        return self

    @with_statement
    def __exit__(self, *error: object, _statement: Statement | None = None) -> None:
        block = Statement()
        block.acquisition = use = self._acquisitions.leaving(_statement)
        if not use.recipe.session.inherited:
            use.failure = error[0] if error else None
            try:
                with self._acquisitions.within(block):
                    self.leave()
            except block_ends.logged_errors(use.failure, is_strict=True) as problem:
                block_ends.log(self, problem)

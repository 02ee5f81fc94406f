"""Locks, elections and barriers: the recipes with blocking calls.

Several threads may share an object: each use is a contender of its own (see `recipes.turns`).
"""

# Written by `make twins` from pykvd/client/aio/recipes.py: change that one.

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any, Self

from pykvd.client import errors
from pykvd.client.inputs import arguments
from pykvd.client.recipes import barrier, election, mutex
from pykvd.client.recipes.blocks import Block
from pykvd.client.recipes.turns import Turns
from pykvd.client.sync.turn import Turn, watched_exit

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.inputs.arguments import Data
    from pykvd.client.recipes.blocks import OnLost
    from pykvd.client.recipes.session import Session
    from pykvd.client.sync.lease import Lease
    from pykvd.client.sync.runner import Runner
    from pykvd.client.txn import Condition
    from pykvd.client.values import KeyValue


def _abandon(turns: Turns[Turn[Any]]) -> None:
    """Give up what the caller still holds, as its release was interrupted before it began."""
    if turn := turns.own():
        turn.abandon()


def _watched(
    turn: Turn[mutex.Mutex[Lease]] | Turn[election.Candidacy[Lease]], winning: Plan[bool]
) -> Plan[bool]:
    """Once the plan has won, watch the contender's key."""
    won = yield from winning
    if hold := turn.recipe.hold:
        try:
            turn.watch(hold)
        except errors.ClientClosed:
            yield from turn.recipe.abandon()
            raise
    return won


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
        data = arguments.data("name", name)
        self._turns = Turns(lambda: Turn(runner, mutex.Mutex(data, session.another())))
        self._block = Block(f"the lock {name!r}", timeout, on_lost)

    @property
    def _mutex(self) -> mutex.Mutex[Lease]:
        return self._turns.current().recipe

    @property
    def locked(self) -> bool:
        """Whether the caller has the lock, as far as the client knows."""
        ours = self._mutex
        return ours.acquired and ours.hold is not None and ours.hold.lasts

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
        return self._mutex.session.share_lease()

    def held(self) -> Condition:
        """A condition for transactions that holds while the caller has the lock."""
        return self._mutex.held()

    def acquire(self, *, blocking: bool = True, timeout: float | None = None) -> bool:
        """Take the lock; False if it was not free (in time).

        Raises:
            SessionExpired: the lease ended while waiting.
            RuntimeError: this thread has the lock already.

        """
        deadline = arguments.deadline(timeout)
        turn = self._new_turn(endless=blocking and deadline is None)
        return turn.run(self._acquire(turn, deadline, blocking=blocking))

    def _new_turn(
        self, manager: object = None, *, endless: bool = False
    ) -> Turn[mutex.Mutex[Lease]]:
        if self._turns.own(or_orphaned=endless):
            raise RuntimeError("the lock is held already")
        return self._turns.new(manager)

    def _acquire(
        self, turn: Turn[mutex.Mutex[Lease]], deadline: float | None, *, blocking: bool
    ) -> Plan[bool]:
        winning = turn.recipe.acquire(deadline, blocking=blocking)
        return self._turns.entering(turn, _watched(turn, winning))

    def release(self) -> None:
        """Release the lock; raises RuntimeError if it is not held."""
        try:
            self._release(check=False)
        except BaseException:
            _abandon(self._turns)
            raise

    def _release(self, *, check: bool) -> bool:
        turn = self._turns.current()
        if turn.waiting:
            raise RuntimeError("the lock is not held")
        return turn.run(turn.recipe.release(check=check))

    def __enter__(self) -> Self:
        turn = self._new_turn(self)
        winning = self._acquire(turn, arguments.deadline(self._block.timeout), blocking=True)
        turn.run(self._block.begin(winning, turn.recipe.line))
        return self

    @watched_exit
    def __exit__(self, *error: object) -> None:
        kept = True
        try:
            if not self._mutex.session.inherited:
                kept = self.locked
                kept &= self._release(check=kept)
        except BaseException:
            _abandon(self._turns)
            raise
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
        self._name = data = arguments.data("name", name)
        self._value = arguments.data("value", value)
        self._block = Block(f"the lead of {name!r}", timeout, on_lost)
        self._turns = Turns(lambda: Turn(runner, election.Candidacy(data, session.another())))

    @property
    def _candidacy(self) -> election.Candidacy[Lease]:
        return self._turns.current().recipe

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
        return self._candidacy.session.lease

    def held(self) -> Condition:
        """A condition for transactions that holds while this candidate leads."""
        return self._candidacy.held()

    def campaign(self, value: Data = b"", *, timeout: float | None = None) -> bool:
        """Wait until elected; returns False, after withdrawing, if that takes too long."""
        data = arguments.data("value", value)
        deadline = arguments.deadline(timeout)
        if self._still_leads(self._turns.own(or_orphaned=True), data):
            return True
        turn = self._turns.new()
        return turn.run(self._campaign(turn, data, deadline))

    def _still_leads(self, turn: Turn[election.Candidacy[Lease]] | None, value: bytes) -> bool:
        """A leader that campaigns again only announces its value."""
        if turn:
            with contextlib.suppress(errors.ElectionNotLeader):
                self._runner.run(turn.recipe.proclaim(value))
                return True
            turn.abandon()
        return False

    def _campaign(
        self, turn: Turn[election.Candidacy[Lease]], value: bytes, deadline: float | None
    ) -> Plan[bool]:
        winning = turn.recipe.campaign(value, deadline)
        return self._turns.entering(turn, _watched(turn, winning))

    def proclaim(self, value: Data) -> None:
        """Announce another value; raises ElectionNotLeader."""
        self._runner.run(self._candidacy.proclaim(arguments.data("value", value)))

    def resign(self) -> None:
        """Resign as leader or candidate."""
        try:
            turn = self._turns.current()
            turn.run(turn.recipe.resign())
        except BaseException:
            _abandon(self._turns)
            raise

    def leader(self) -> KeyValue:
        """The leader and its value; raises ElectionNoLeader."""
        return self._runner.run(self._candidacy.leader())

    def observe(self) -> Observer:
        """The values of the leaders, from the present one on."""
        return Observer(self._runner, election.Observation(self._session.engine, self._name))

    def __enter__(self) -> Self:
        if not self._still_leads(self._turns.own(or_orphaned=True), self._value):
            turn = self._turns.new(self)
            winning = self._campaign(turn, self._value, arguments.deadline(self._block.timeout))
            turn.run(self._block.begin(winning, turn.recipe.line))
        return self

    @watched_exit
    def __exit__(self, *error: object) -> None:
        kept = True
        try:
            turn = self._turns.current()
            if not turn.recipe.session.inherited:
                kept = self.leading or not turn.recipe.acquired  # it may have resigned
                kept &= turn.run(turn.recipe.resign(check=kept))
        except BaseException:
            _abandon(self._turns)
            raise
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
        self._engine = engine
        self._name = arguments.key("name", name)

    def _new_turn(self) -> Turn[barrier.Barrier]:
        return Turn(self._runner, barrier.Barrier(self._engine, self._name))

    def hold(self) -> None:
        """Close the barrier; raises KeyExists."""
        turn = self._new_turn()
        turn.run(turn.recipe.hold())

    def release(self) -> None:
        """Open the barrier."""
        turn = self._new_turn()
        turn.run(turn.recipe.release())

    def wait(self, timeout: float | None = None) -> None:
        """Wait until the barrier is open; raises TimeoutError."""
        turn = self._new_turn()
        turn.run(turn.recipe.wait(arguments.deadline(timeout)))


class DoubleBarrier:
    """Lets `count` clients enter and leave together; made by `Client.double_barrier`."""

    def __init__(self, runner: Runner, name: Data, count: int, session: Session[Lease]) -> None:
        number = arguments.integer("count", count, 1)
        key = arguments.key("name", name)
        self._turns = Turns(
            lambda: Turn(runner, barrier.DoubleBarrier(key, number, session.another()))
        )

    def enter(self, timeout: float | None = None) -> None:
        """Wait until all have entered; raises TimeoutError or TooManyClients."""
        turn = self._turns.new()
        turn.run(self._turns.entering(turn, turn.recipe.enter(arguments.deadline(timeout))))

    def leave(self, timeout: float | None = None) -> None:
        """Wait until all have left; raises TimeoutError, after which it may be called again."""
        turn = self._turns.current()
        turn.run(turn.recipe.leave(arguments.deadline(timeout)))

    def __enter__(self) -> Self:
        turn = self._turns.new(self)
        turn.run(self._turns.entering(turn, turn.recipe.enter(None)))
        return self

    @watched_exit
    def __exit__(self, *_: object) -> None:
        if not self._turns.current().recipe.session.inherited:
            self.leave()

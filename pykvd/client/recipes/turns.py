"""Lets threads or tasks share one lock, election, claim or double barrier.

Each use is a *turn*: a contender of its own, which waits at the servers like any other.

1. A `with` block owns its turn, and ends it in whichever thread or task the block ends.
2. Any other call means the turn of the thread or task that makes it. A caller that has not
   competed acts for the holder, and gets a RuntimeError if there are several.
3. With `thread_local=False` those calls have no owner, and mean the earliest holder.
"""

from __future__ import annotations

import contextlib
import itertools
import weakref
from abc import abstractmethod
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, Generic, Protocol, TypeVar

from pykvd.client.inputs import arguments
from pykvd.client.runtime.forking import Owner
from pykvd.client.runtime.statements import Statement

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pykvd.client.core.steps import Plan

ADVICE: Final = "use `with`, or thread_local=False if any thread or task may act for the holder"

_within: ContextVar[dict[object, Statement] | None] = ContextVar("pykvd_within", default=None)


class Recipe(Protocol):
    """The state of one contender."""

    @property
    def acquired(self) -> bool:
        """Whether it has something to release."""

    def abandon(self) -> Plan[None]:
        """Give up whatever it has, in any state."""


R = TypeVar("R", bound=Recipe)
T = TypeVar("T")


class BaseTurn(Owner, Generic[R]):
    """What the turns of both clients have in common."""

    def __init__(self, recipe: R) -> None:
        super().__init__()
        self.recipe = recipe
        self.owner = weakref.ref(self.caller())
        self.delegated = self.is_delegated()
        self.abandoned = self.in_block = self.waiting = False
        self.checked = False
        """Set by the end of its block, so that the release looks for a loss; reset by a loss."""
        self.endings = itertools.count()
        """Counts the calls that wanted to end it; `next` is atomic."""

    @staticmethod
    @abstractmethod
    def caller() -> object:
        """The thread or task that made the present call."""

    @staticmethod
    def is_delegated() -> bool:
        """Whether the present call runs in a task of its own, so that its caller may go on."""
        return False

    def was_held_at_call(self) -> bool:
        """Whether the caller held this, its own turn, already when it made the present call."""
        return True

    @property
    @abstractmethod
    def orphaned(self) -> bool:
        """Whether its owner has ended."""

    @property
    def active(self) -> bool:
        """Whether it waits or holds, in this process."""
        return (self.waiting or self.recipe.acquired) and not (self.abandoned or self.inherited)

    def bind(self, statement: Statement) -> None:
        """Give it to a `with` statement."""
        self.in_block, statement.turn = True, self


U = TypeVar("U", bound=BaseTurn[Any])


class Turns(Generic[U]):
    """The turns of one object.

    It has no lock, which an interrupt or a fork could leave taken. It leaves no generator
    unfinished either: closing one would swallow an interrupt.
    """

    def __init__(
        self, make: Callable[[], U], *, thread_local: bool = True, advice: str = ADVICE
    ) -> None:
        self._make = make
        self._thread_local = arguments.flag("thread_local", thread_local)
        self._advice = advice
        self._latest = make()
        self._caller = self._latest.caller
        self._last: weakref.WeakKeyDictionary[object, U] = weakref.WeakKeyDictionary()
        self._entered: dict[U, None] = {}
        """All active turns; the holders among them are in the order in which they won."""
        self.competed = False
        """Whether two turns have ever overlapped. Until then the callers count as one."""

    def new(self, manager: object = None) -> U:
        """A turn for the caller, or for the `with` statement that is entering `manager`."""
        turn = self._latest = self._last[self._caller()] = self._make()
        if statement := self._statement() if manager is None else Statement.entering(manager):
            turn.bind(statement)
            statement.turns = self
        return turn

    @contextlib.contextmanager
    def within(self, statement: Statement) -> Iterator[None]:
        """Inside this block, calls apply to the statement's turn, also those of a subclass."""
        before, cell = _within.get(), dict[object, Statement]({self: statement})
        try:
            _within.set(cell)
            yield
        finally:
            cell.clear()  # for the tasks and threads that have copied the context
            _within.set(before)

    def entering(self, turn: U, plan: Plan[T]) -> Plan[T]:
        """Wraps the plan by which a turn waits and wins."""
        turn.waiting = True
        self._entered[turn] = None
        try:
            for other in self._entered.copy():
                if not other.active:
                    self._entered.pop(other, None)
                elif other is not turn:
                    self.competed = True
            return (yield from plan)
        finally:
            self._entered[turn] = self._entered.pop(turn, None)
            turn.waiting = False

    def replace_lost(self) -> None:
        """Forget earlier holders after a new win; only their owners and blocks still see them."""
        for other in self._holding():
            if not other.in_block:
                self._entered.pop(other, None)

    def own(self) -> U | None:
        """The caller's own turn, if that holds the lock, lead or item."""
        return next(iter(self.all_own()), None)

    def all_own(self) -> list[U]:
        """The caller's turns that hold, the latest first."""
        caller, held = self._caller(), self._holding()[::-1]
        return [t for t in held if t.owner() is caller and (self._thread_local or t.in_block)]

    def orphans(self) -> list[U]:
        """The turns that hold, and whose owners have ended."""
        held = self._holding() if self._thread_local else []
        return [turn for turn in held if not turn.in_block and turn.orphaned]

    def current(self) -> U:
        """The turn that the caller means; raises RuntimeError if that could be one of several."""
        return self._meant()[0]

    def possible(self) -> list[U]:
        """The turn that the caller means; or all holders, if it could be any of them."""
        try:
            return [self.current()]
        except RuntimeError:
            return self._holding()

    def ending(self) -> U:
        """Like `current`, for a call that ends the turn: two such calls at once get two turns."""
        meant = self._meant()
        if meant[0].waiting and meant[0].owner() is not self._caller():
            self._require_one([turn for turn in self._entered.copy() if turn.active])
        for turn in meant:
            if not next(turn.endings):
                return turn
        return meant[0]

    def leaving(self, statement: Statement | None) -> U:
        """The turn that the end of a `with` statement ends."""
        if not (statement and statement.turn and statement.turns is self):
            return self.ending()  # `__enter__` was mocked, or called by hand
        turn: U = statement.turn
        statement.turn = None
        if not turn.active:  # the block may have released it, and acquired again
            for later in self._holding():
                if later.owner() is turn.owner() and not later.in_block:
                    return later
        return turn

    def hint(self) -> str:
        """Text to add to a "not held" error if another caller's turn holds."""
        return f" by this caller, but by another; {self._advice}" if self._holding() else ""

    def _meant(self) -> list[U]:
        """The turns that the caller may mean, the most likely one first."""
        if (statement := self._statement()) and statement.turn:
            return [statement.turn]
        if own := self.all_own():
            return own
        if self._thread_local and self.competed and (last := self._last.get(self._caller())):
            return [last]
        holding = self._holding()
        if self._thread_local:
            self._require_one(holding)
        else:  # a block ends its own turn
            holding.sort(key=lambda turn: turn.in_block)
        return holding or [self._latest]

    def _require_one(self, turns: list[U]) -> None:
        if len(turns) > 1:
            raise RuntimeError(
                f"this caller has no turn, and {len(turns)} others have one; {self._advice}"
            )

    def _holding(self) -> list[U]:
        return [turn for turn in self._entered.copy() if turn.active and not turn.waiting]

    def _statement(self) -> Statement | None:
        return (_within.get() or {}).get(self)

"""Lets threads or tasks share one lock, election, claim or double barrier.

Each use is a *turn*: a contender of its own, which waits at the servers like any other.
"""

from __future__ import annotations

import weakref
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar

from pykvd.client.runtime.forking import Owner

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.steps import Plan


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
        self.abandoned = self.in_block = self.waiting = False
        self.for_another = False
        """Whether its owner only makes the call for someone else."""

    @staticmethod
    def caller() -> object:
        """The present thread or task."""
        raise NotImplementedError

    @property
    def orphaned(self) -> bool:
        """Whether its owner has ended, and left it to whoever has the object."""
        raise NotImplementedError

    @property
    def active(self) -> bool:
        """Whether it waits or holds, in this process."""
        return (self.waiting or self.recipe.acquired) and not (self.abandoned or self.inherited)

    def bind(self, manager: object) -> None:  # noqa: ARG002 - for the blocking client
        """Note that it belongs to a `with` block."""
        self.in_block = True


U = TypeVar("U", bound=BaseTurn[Any])


class Turns(Generic[U]):
    """The turns of one object. It has no lock, which an interrupt or a fork could leave taken."""

    def __init__(self, make: Callable[[], U]) -> None:
        self._make = make
        self._latest = make()
        self._caller = self._latest.caller
        self._last: weakref.WeakKeyDictionary[object, U] = weakref.WeakKeyDictionary()
        self._entered: dict[U, None] = {}
        """All active turns; those that hold are in the order in which they won."""
        self._shared = False
        """Whether two turns have ever overlapped."""

    def new(self, manager: object = None) -> U:
        """A turn for the caller, or for its `with` block of `manager`."""
        turn = self._latest = self._last[self._caller()] = self._make()
        if manager is not None:
            turn.bind(manager)
        return turn

    def entering(self, turn: U, plan: Plan[T]) -> Plan[T]:
        """Wraps the plan by which a turn waits and wins."""
        turn.waiting = True
        self._entered[turn] = None
        try:
            for other in self._entered.copy():
                if not other.active:
                    self._entered.pop(other, None)
                elif other is not turn:
                    self._shared = True
            return (yield from plan)
        finally:
            self._entered[turn] = self._entered.pop(turn, None)
            turn.waiting = False

    def own(self, *, or_orphaned: bool = False) -> U | None:
        """The turn by which the caller holds."""
        caller = self._caller()
        for turn in self._holding()[::-1]:
            if turn.owner() is caller or (or_orphaned and turn.orphaned):
                return turn
        return None

    def current(self) -> U:
        """The turn that the caller means.

        One that does not compete acts for the holder. Of two holders the first has lost, and is the
        safe guess: its condition fails, and its release frees nothing.
        """
        if turn := self.own():
            return turn
        turn = next(iter(self._holding()), self._latest)
        if self._shared and not turn.for_another:
            return self._last.get(self._caller(), turn)
        return turn

    def _holding(self) -> list[U]:
        return [turn for turn in self._entered.copy() if turn.active and not turn.waiting]

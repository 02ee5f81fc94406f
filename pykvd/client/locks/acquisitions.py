"""Lets threads or tasks share one lock, election, claim or double barrier.

Each use is an *acquisition*: a contender of its own, which waits at the servers like any other.

1. A `with` block owns its acquisition, and ends it in whichever thread or task the block ends.
2. Any other call means the acquisition of the thread or task that makes it. A caller that has not
   competed acts for the holder, and gets a RuntimeError if there are several.
3. Guards and fencing tokens are stricter: see `Acquisitions.fenced`.
4. With `thread_local=False` those calls have no owner, and mean the earliest holder.
"""

from __future__ import annotations

import contextlib
import itertools
import weakref
from abc import abstractmethod
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, Generic, Literal, Protocol, TypeVar

from pykvd.client import errors
from pykvd.client.inputs import arguments
from pykvd.client.locks import tenures
from pykvd.client.runtime.forking import OwningProcess
from pykvd.client.runtime.statements import Statement
from pykvd.common.caller_warnings import warn_caller
from pykvd.common.weak import WeakKeys

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pykvd.client.core.steps import Plan
    from pykvd.client.locks.line import Line
    from pykvd.common.clocks import Duration

ADVICE: Final = "use `with`, or thread_local=False if any thread or task may act for the holder"

_within: ContextVar[dict[object, Statement] | None] = ContextVar("pykvd_within", default=None)
OnLost = Literal["warn", "raise", "ignore"]


class Recipe(Protocol):
    """The interface of one attempt to hold a lock, a leadership or a queue's item."""

    @property
    def acquired(self) -> bool:
        """Whether the contender holds something that must be released."""

    def abandon(self) -> Plan[None]:
        """Give up the contender's key and own lease, whether it waits or holds."""


R = TypeVar("R", bound=Recipe)
T = TypeVar("T")


class BaseAcquisition(OwningProcess, Generic[R]):
    """One use of a lock, election, claim or double barrier; the base for both clients."""

    def __init__(self, recipe: R, *, ends_with_lease: bool) -> None:
        super().__init__()
        self.recipe = recipe
        self.ends_with_lease = ends_with_lease
        """Whether revoking the lease undoes this acquisition, at whichever line Ctrl-C stops it."""
        self.owner = weakref.ref(self.caller())
        self.delegated = self.is_delegated()
        self.abandoned = self.in_block = self.waiting = False
        self.has_won = False
        """Whether this acquisition has ever got the lock or the like, even if released since."""
        self.ends_block = False
        """Set when the `with` block ends, so that the release checks for a loss."""
        self.was_lost = False
        """Whether the end of the `with` block has a loss to report."""
        self.failure: object = None
        """The class of the exception that ends the `with` block."""
        self.endings = itertools.count()
        """Counts the calls that wanted to end this acquisition; `next` is atomic."""

    @staticmethod
    @abstractmethod
    def caller() -> object:
        """Return the thread or task that made the present call."""

    @staticmethod
    def is_delegated() -> bool:
        """Whether the present call runs in a task of its own, while its caller may continue."""
        return False

    @staticmethod
    def tenure_of_call() -> tenures.Tenure:
        """Add a `contextvars` entry by which the caller's tasks inherit this acquisition."""
        return tenures.begin()

    def was_held_at_call(self) -> bool:
        """Whether the caller already held this acquisition when it made the present call."""
        return True

    @property
    @abstractmethod
    def orphaned(self) -> bool:
        """Whether the thread or task that owns this acquisition has ended."""

    @property
    def active(self) -> bool:
        """Whether this acquisition is waiting or holding, and belongs to this process."""
        return (self.waiting or self.recipe.acquired) and not (self.abandoned or self.inherited)

    def bind(self, statement: Statement) -> None:
        """Make a `with` statement the owner of this acquisition."""
        self.in_block = True
        statement.acquisition = self


U = TypeVar("U", bound=BaseAcquisition[Any])


class Acquisitions(Generic[U]):
    """Tracks each use of one lock object by threads or tasks, so `release` finds the right one.

    Elections, claims and the like use it too.

    The class uses no mutex, because an interrupt or a fork could leave a mutex locked. It builds
    lists instead of generators, because closing an unfinished generator would swallow an interrupt.
    """

    def __init__(
        self,
        kind: type[BaseAcquisition[Any]],
        make: Callable[[], U],
        *,
        thread_local: bool = True,
        advice: str = ADVICE,
    ) -> None:
        """`make` creates an acquisition of the class `kind`."""
        self._make = make
        self._thread_local = arguments.flag("thread_local", thread_local)
        self._advice = advice
        self._latest: U | None = None
        self._caller = kind.caller
        self._last: WeakKeys[object, U] = WeakKeys()
        self._entered: dict[U, None] = {}
        """All active acquisitions; the holders among them are in the order in which they won."""
        self.competed = False
        """Whether two acquisitions have ever overlapped. Until then the callers count as one."""
        self._by_tenure: WeakKeys[tenures.Tenure, U] = WeakKeys()
        self._wins = itertools.count()
        self._has_had_several = False

    def new(self, manager: object = None) -> U:
        """Create an acquisition for the caller, or for the `with` statement entering `manager`."""
        use = self._latest = self._last[self._caller()] = self._make()
        if statement := self._statement() if manager is None else Statement.entering(manager):
            use.bind(statement)
            statement.acquisitions = self
        self.hand_down(use)
        return use

    def hand_down(self, use: U) -> None:
        """Let the caller, and the tasks that it starts from now on, inherit an acquisition."""
        tenure = use.tenure_of_call()
        tenure.stand_for(use)
        self._by_tenure[tenure] = use

    @contextlib.contextmanager
    def within(self, statement: Statement) -> Iterator[None]:
        """Within this context, make calls such as `release` act on what `statement` acquired."""
        before = _within.get()
        cell = dict[object, Statement]({self: statement})
        try:
            _within.set(cell)
            yield
        finally:
            # Tasks and threads started meanwhile have copied the context, and resetting the context
            # variable does not reach them. So also empty the dict that they share, or their calls
            # would still act on this `with` statement's lock.
            cell.clear()
            _within.set(before)

    def entering(self, use: U, plan: Plan[T]) -> Plan[T]:
        """Run `plan`, which waits for a lock or leadership, and mark `use` as waiting meanwhile."""
        for other in self._entered.copy():
            if not other.active:
                self._entered.pop(other, None)
        try:
            use.waiting = True
            self._entered[use] = None
            for other in self._entered.copy():
                if other is not use and other.active:
                    self.competed = True
            return (yield from plan)
        finally:
            use.has_won = use.recipe.acquired
            if use.has_won and next(self._wins):
                self._has_had_several = True
            self._entered[use] = self._entered.pop(use, None)
            use.waiting = False

    def replace_lost(self) -> None:
        """After the lock is won again, forget its earlier holders, which must have lost it.

        Only their owners and their `with` blocks still see them.
        """
        for other in self._holding():
            if not other.in_block:
                self._entered.pop(other, None)

    def own(self) -> U | None:
        """Return the calling thread's or task's acquisition, if it holds the lock or the like."""
        return next(iter(self.all_own()), None)

    def all_own(self) -> list[U]:
        """Return the caller's acquisitions that hold the lock or the like, the latest first."""
        caller = self._caller()
        held = self._holding()[::-1]
        return [t for t in held if t.owner() is caller and (self._thread_local or t.in_block)]

    def orphans(self) -> list[U]:
        """Return the acquisitions that still hold although their thread or task has ended."""
        held = self._holding() if self._thread_local else []
        return [use for use in held if not use.in_block and use.orphaned]

    def current(self) -> U:
        """The acquisition that a call like `release` refers to; RuntimeError if ambiguous."""
        return self._meant()[0]

    def fenced(self, *, for_token: bool = False, trusts_strangers: bool = False) -> U:
        """Return the acquisition whose `held()` comparison or fencing token the caller gets.

        That is the acquisition that the caller has made, or inherited through `contextvars`. Raises
        RuntimeError if it is unclear whether the caller works for the present holder or is a task
        left over from an earlier holder: a Txn guarded by `held()` must succeed in the first case,
        and fail in the second. With `trusts_strangers`, a caller that has no acquisition always
        acts for the holder.
        """
        if not self._thread_local or self._statement():
            return self.current()
        callers = self._of_caller()
        if not callers:
            callers = [self.current()]
            if self._has_had_several and not trusts_strangers:
                raise self._ambiguous("this caller has no acquisition, and there have been several")
        for use in callers:
            if use.active and not use.waiting:
                return use
        # A contender may still read its own token after its release, for example to log it.
        is_own_token = for_token and self.competed and callers[0].owner() is self._caller()
        if self._holding() and not is_own_token:
            raise self._ambiguous("this caller's acquisition has ended, and another one holds")
        return callers[0]

    def _of_caller(self) -> list[U]:
        """Return the acquisitions that the caller has inherited or won, the latest first."""
        inherited = [self._by_tenure.get(each) for each in tenures.inherited()]
        for uses in (inherited, self.all_own(), [self._last.get(self._caller())]):
            if won := [use for use in uses if use and use.has_won]:
                return won
        return []

    def _ambiguous(self, reason: str) -> RuntimeError:
        return RuntimeError(
            f"{reason}; take held() or revision in the holder and pass it on, or run the helper "
            "in the holder's context with contextvars.copy_context().run"
        )

    def possible(self) -> list[U]:
        """Return the acquisition that a call refers to, or all that hold if that is ambiguous."""
        try:
            return [self.current()]
        except RuntimeError:
            return self._holding()

    def ending(self) -> U:
        """Return the acquisition that a release ends; concurrent releases get different ones."""
        meant = self._meant()
        if meant[0].waiting and meant[0].owner() is not self._caller():
            self._require_one([use for use in self._entered.copy() if use.active])
        for use in meant:
            if not next(use.endings):
                return use
        return meant[0]

    def leaving(self, statement: Statement | None) -> U:
        """Return the acquisition to release at the end of a `with` statement."""
        if not (statement and statement.acquisition and statement.acquisitions is self):
            return self.ending()  # `__enter__` was mocked, or called by hand
        use: U = statement.acquisition
        statement.acquisition = None
        # If the `with` block has released the lock and acquired it again, the newer acquisition is
        # the one to release.
        if not use.active:
            for later in self._holding():
                if later.owner() is use.owner() and not later.in_block:
                    return later
        return use

    def hint(self) -> str:
        """Return advice for a "not held" error if another caller is the holder, else ""."""
        return f" by this caller, but by another; {self._advice}" if self._holding() else ""

    def _meant(self) -> list[U]:
        """The acquisitions that a call like `release` may refer to, the most likely one first."""
        if (statement := self._statement()) and statement.acquisition:
            return [statement.acquisition]
        if own := self.all_own():
            return own
        if self._thread_local and self.competed and (last := self._last.get(self._caller())):
            return [last]
        holding = self._holding()
        if self._thread_local:
            self._require_one(holding)
        # When choosing which holder of the lock a call such as `release` refers to, prefer those
        # outside `with` blocks, because a block releases its own when it ends.
        else:
            holding.sort(key=lambda use: use.in_block)
        return holding or [self._latest or self._make()]

    def _require_one(self, acquisitions: list[U]) -> None:
        if len(acquisitions) > 1:
            raise RuntimeError(
                f"this caller has no turn, and {len(acquisitions)} others have one; {self._advice}"
            )

    def _holding(self) -> list[U]:
        return [use for use in self._entered.copy() if use.active and not use.waiting]

    def _statement(self) -> Statement | None:
        return (_within.get() or {}).get(self)


class Block:
    """The options of a `with` block; `what` names its lock, lead or claim in messages."""

    def __init__(self, what: str, timeout: Duration | None, on_lost: OnLost) -> None:
        self._what = what
        self.timeout = None if timeout is None else arguments.seconds("timeout", timeout)
        self._on_lost = arguments.choice("on_lost", on_lost, ("warn", "raise", "ignore"))

    def timed_out(self, line: Line) -> Plan[TimeoutError]:
        """Build the TimeoutError for a `with` block that did not get its lock or leadership."""
        within = "" if self.timeout is None else f" within {self.timeout:g} s"
        return TimeoutError(f"{self._what} was not free{within}: {(yield from line.blocker())}")

    def lost(self, *, failed: bool) -> None:
        """Raise or warn, as `on_lost` says, that a `with` block lost its lock or the like.

        If the block has `failed`, its own exception is not replaced.
        """
        text = f"{self._what} was lost before the end of the block; another client may have had it"
        if self._on_lost == "raise" and not failed:
            raise errors.LeaseLost(text)
        if self._on_lost != "ignore":
            warn_caller(text, errors.LeaseLostWarning, may_raise=not failed)

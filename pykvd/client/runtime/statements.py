"""Tells a `with` statement's `__exit__` what its own `__enter__` began, in whichever thread.

The statement looks up `__exit__` just before it calls `__enter__`, and so does an ExitStack. Each
lookup gets a callable of its own. The statement drops that when it ends in any way, which a weak
reference reports: no `try` covers an interrupt at the first instruction of `__exit__`.
"""

from __future__ import annotations

import inspect
import sys
import weakref
from contextvars import ContextVar
from functools import partial, update_wrapper, wraps
from types import FunctionType
from typing import TYPE_CHECKING, Any, TypeVar, cast

if TYPE_CHECKING:
    from collections.abc import Callable

F = TypeVar("F", bound="Callable[..., Any]")

_looked_up: ContextVar[list[Statement]] = ContextVar("pykvd_looked_up")
"""The statement of the last `__exit__` lookup, until an `__enter__` takes it. It is in a list,
because tasks copy their context.
"""


class Statement:
    """One execution of a `with` statement; links its `__enter__` to its `__exit__`."""

    def __init__(self) -> None:
        self.acquisition: Any = None
        """The acquisition that the statement's `__enter__` began."""
        self.acquisitions: object = None
        """All acquisitions of the object that the statement entered."""
        self.exit: Callable[[], object] = lambda: None
        """A weak reference to the `__exit__` that the statement has looked up."""

    @classmethod
    def entering(cls, manager: object) -> Statement:
        """Return the `with` statement that is calling `manager.__enter__`.

        If `__enter__` is called by hand, return a new statement that no `__exit__` gets.
        """
        waiting = _looked_up.get(None)
        statement = waiting.pop() if waiting else cls()
        return statement if _is_exit_of(statement.exit(), manager) else cls()

    def at_end(self, then: Callable[[], None]) -> object:
        """Call `then` when the `with` statement ends, as long as the returned object is kept."""
        found = self.exit()
        # Python holds the bound `__exit__` until the `with` statement is over, so a weak reference
        # to it signals the end. An `__exit__` that was looked up on the class, as by ExitStack, may
        # be freed at any time, so it gets no such reference.
        return weakref.ref(found, lambda _: then()) if isinstance(found, partial) else None

    def abandon_if_collected(self) -> bool:
        """If the garbage collector is ending the statement, abandon its acquisition.

        Returns whether the acquisition is abandoned. The collector's thread must not wait for a
        release.
        """
        use = self.acquisition
        if not use or self.exit() or sys.is_finalizing():
            return False
        if use.active:
            use.abandon_later()
        return bool(use.abandoned)


def _is_exit_of(found: object, manager: object) -> bool:
    if isinstance(found, FunctionType):
        # Each lookup of our `_Exit` descriptor identifies one `with` statement, so match only if
        # the class still has it. If a wrapper has replaced `__exit__`, it has looked ours up only
        # once, and the `with` statements cannot be told apart.
        kinds = [kind for kind in type(manager).__mro__ if found.__name__ in vars(kind)]
        return bool(kinds) and isinstance(vars(kinds[0])[found.__name__], _Exit)
    return isinstance(found, partial) and found.args[0] is manager


class _Exit(partial[Any]):
    """A descriptor for `__exit__` that creates a new `Statement` at each lookup.

    It is a `partial`, so that `inspect` sees a coroutine function through it.
    """

    # From Python 3.14 on `partial` has a `__get__`, whose signature does not matter here.
    def __get__(  # type: ignore[override,unused-ignore]
        self, manager: object, _: object = None
    ) -> Callable[..., Any]:
        statement = Statement()
        method = self.func
        found: Callable[..., Any]
        # A lookup on the class gets a copy of the function, as ExitStack and mocks expect a
        # function.
        if manager is None:
            found = FunctionType(method.__code__, method.__globals__, closure=method.__closure__)
            found.__kwdefaults__ = {"_statement": statement}
            update_wrapper(found, method)
        # Bind the method with a `partial`: no frame, and so no traceback, refers to that object, so
        # it is freed exactly when the `with` statement ends.
        else:
            found = partial(method, manager, _statement=statement)
        # Give the weak reference a dummy callback (`id`): only then does the garbage collector of
        # every Python version clear the reference before it runs finalizers.
        statement.exit = weakref.ref(found, id)
        _looked_up.set([statement])
        return found


def with_statement(method: F) -> F:
    """Decorates an `__exit__` or `__aexit__`, which then gets the argument `_statement`."""

    @wraps(method)
    def blocking_exit(*arguments: object, _statement: Statement | None = None) -> None:
        if not (_statement and _statement.abandon_if_collected()):
            method(*arguments, _statement=_statement)

    # `__aexit__` needs no guard against the garbage collector: the event loop ends a collected
    # asynchronous generator in a task, where waiting is safe.
    return cast("F", _Exit(method if inspect.iscoroutinefunction(method) else blocking_exit))

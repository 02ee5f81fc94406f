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
"""The last lookup, until an `__enter__` takes it; a list, as tasks copy their context."""


class Statement:
    """One `with` statement."""

    def __init__(self) -> None:
        self.acquisition: Any = None
        """What it began."""
        self.acquisitions: object = None
        """All acquisitions of the object that it entered."""
        self.exit: Callable[[], object] = lambda: None
        """A weak reference to the `__exit__` that it has looked up."""

    @classmethod
    def entering(cls, manager: object) -> Statement:
        """The statement that is calling `__enter__`; for a call by hand, one that no exit gets."""
        waiting = _looked_up.get(None)
        statement = waiting.pop() if waiting else cls()
        return statement if _is_exit_of(statement.exit(), manager) else cls()

    def at_end(self, then: Callable[[], None]) -> object:
        """Call `then` when the statement is over, unless the result is dropped before."""
        found = self.exit()
        # The class's attribute may be dropped at any time.
        return weakref.ref(found, lambda _: then()) if isinstance(found, partial) else None

    def abandon_if_collected(self) -> bool:
        """Whether the garbage collector ends the statement; its thread must not wait then."""
        use = self.acquisition
        if not use or self.exit() or sys.is_finalizing():
            return False
        if use.active:
            use.abandon_later()
        return bool(use.abandoned)


def _is_exit_of(found: object, manager: object) -> bool:
    if isinstance(found, FunctionType):
        # Not if a wrapper has replaced it in the class: all statements then share one lookup.
        kinds = [kind for kind in type(manager).__mro__ if found.__name__ in vars(kind)]
        return bool(kinds) and isinstance(vars(kinds[0])[found.__name__], _Exit)
    return isinstance(found, partial) and found.args[0] is manager


class _Exit(partial[Any]):
    """A `partial`, so that `inspect` sees a coroutine function through it."""

    def __get__(self, manager: object, _: object = None) -> Callable[..., Any]:
        statement = Statement()
        method = self.func
        found: Callable[..., Any]
        if manager is None:  # a copy of the function, as ExitStack and mocks expect one
            found = FunctionType(method.__code__, method.__globals__, closure=method.__closure__)
            found.__kwdefaults__ = {"_statement": statement}
            update_wrapper(found, method)
        else:  # no frame, and so no traceback, refers to a `partial`
            found = partial(method, manager, _statement=statement)
        # With a callback, the collector of every Python clears it before it runs finalizers.
        statement.exit = weakref.ref(found, id)
        _looked_up.set([statement])
        return found


def with_statement(method: F) -> F:
    """Decorates an `__exit__` or `__aexit__`, which then gets the argument `_statement`."""

    @wraps(method)
    def blocking_exit(*arguments: object, _statement: Statement | None = None) -> None:
        if not (_statement and _statement.abandon_if_collected()):
            method(*arguments, _statement=_statement)

    # The event loop ends a collected asynchronous generator in a task, which may wait.
    return cast("F", _Exit(method if inspect.iscoroutinefunction(method) else blocking_exit))

"""Tells a `with` statement's `__exit__` what its own `__enter__` began, in whichever thread.

The statement looks up `__exit__` just before it calls `__enter__`, and so does an ExitStack. Each
lookup gets a callable of its own. The statement drops that when it ends in any way, which a weak
reference reports: no `try` covers an interrupt at the first instruction of `__exit__`.
"""

from __future__ import annotations

import threading
import weakref
from functools import partial, update_wrapper
from types import FunctionType
from typing import TYPE_CHECKING, Any, TypeVar, cast

if TYPE_CHECKING:
    from collections.abc import Callable

F = TypeVar("F", bound="Callable[..., Any]")

_looked_up = threading.local()


class Statement:
    """One `with` statement."""

    def __init__(self) -> None:
        self.turn: Any = None
        """What it began."""
        self._exit: Callable[[], object] = lambda: None

    @classmethod
    def entering(cls, manager: object) -> Statement:
        """The statement that is calling `__enter__`; for a call by hand, one that no exit gets."""
        reference = vars(_looked_up).pop("exit", None)
        found = reference and reference()
        statement: Statement
        if isinstance(found, FunctionType):  # the class's attribute may be dropped at any time
            statement = (found.__kwdefaults__ or {})["_statement"]
        elif found and found.args[0] is manager:
            statement = found.keywords["_statement"]
            statement._exit = reference
        else:
            statement = cls()
        return statement

    def at_end(self, then: Callable[[], None]) -> object:
        """Call `then` when the statement is over, unless the result is dropped before."""
        found = self._exit()
        return found and weakref.ref(found, lambda _: then())


class _Exit(partial[Any]):
    """A `partial`, so that `inspect` sees a coroutine function through it."""

    def __get__(self, manager: object, _: object = None) -> Callable[..., Any]:
        statement, method = Statement(), self.func
        found: Callable[..., Any]
        if manager is None:  # a copy of the function, as ExitStack and mocks expect one
            found = FunctionType(method.__code__, method.__globals__, closure=method.__closure__)
            found.__kwdefaults__ = {"_statement": statement}
            update_wrapper(found, method)
        else:  # no frame, and so no traceback, refers to a `partial`
            found = partial(method, manager, _statement=statement)
        _looked_up.exit = weakref.ref(found)
        return found


def with_statement(method: F) -> F:
    """Decorates an `__exit__` or `__aexit__`, which then gets the argument `_statement`."""
    return cast("F", _Exit(method))

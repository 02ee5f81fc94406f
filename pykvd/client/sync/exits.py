"""Notices that a `with` statement is over, even if an interrupt has cut its `__exit__` short.

No `try` covers the first instruction of a function. But the statement looks up `__exit__` just
before it calls `__enter__`, and drops it when it ends in any way, which a weak reference reports.
"""

from __future__ import annotations

import threading
import weakref
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, cast

if TYPE_CHECKING:
    from collections.abc import Callable

F = TypeVar("F", bound="Callable[..., Any]")

_looked_up = threading.local()


class _Exit:
    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method

    def __get__(self, manager: object, _: object = None) -> Callable[..., Any]:
        if manager is None:
            return self._method
        bound = partial(self._method, manager)  # no frame, and so no traceback, refers to it
        _looked_up.exit = weakref.ref(bound)
        return bound


def watched_exit(method: F) -> F:
    """Decorates an `__exit__` for `if_exit_is_cut`."""
    return cast(F, _Exit(method))


def if_exit_is_cut(manager: object, then: Callable[[], None]) -> object:
    """For `__enter__`: call `then` at the statement's end, unless the result is dropped before."""
    reference = vars(_looked_up).pop("exit", None)
    bound = reference and reference()
    return weakref.ref(bound, lambda _: then()) if bound and bound.args[0] is manager else None

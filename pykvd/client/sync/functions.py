"""Calls the function that a program has given to `work` or `schedule`, in the caller's thread."""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING, Final

from pykvd.client.runtime.endings import call_back

if TYPE_CHECKING:
    from collections.abc import Callable

_LAZY: Final = inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction
_NEVER_RUNS: Final = (
    "a coroutine or generator would never run: pass a plain function, or use AsyncClient"
)


def check(field: str, function: object) -> None:
    """Raise TypeError if `function` is not callable, or a call would not run its body."""
    if not callable(function):
        raise TypeError(f"{field}: expected a function, got {type(function).__name__}")
    if any(test(function) for test in _LAZY):
        raise TypeError(f"{field}: {_NEVER_RUNS}")


def call(function: Callable[[], object]) -> None:
    """Call `function`."""
    # A plain function, such as a lambda, can return a coroutine too.
    if inspect.iscoroutine(result := call_back(function)):
        result.close()
        raise TypeError(_NEVER_RUNS)

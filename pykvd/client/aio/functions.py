"""Calls the coroutine function that a program has given to `work` or `schedule`."""

from __future__ import annotations

import asyncio
import inspect
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable


def check(field: str, function: object) -> None:
    """Raise TypeError if `function` is not callable, or is a generator, which would never run."""
    if not callable(function):
        raise TypeError(f"{field}: expected a function, got {type(function).__name__}")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"{field}: a generator would never run")


async def call(function: Callable[[], object]) -> None:
    """Call `function`, and await its result if that is awaitable."""
    try:
        if inspect.isawaitable(result := function()):
            await result
    except asyncio.CancelledError as error:
        if (task := asyncio.current_task()) and task.cancelling():
            raise
        raise RuntimeError("the function has awaited something that was cancelled") from error

"""Calls the coroutine function that a program has given to `work` or `schedule`."""

from __future__ import annotations

import asyncio
import inspect
from typing import TYPE_CHECKING

from pykvd.client.recipes.working import timed_out

if TYPE_CHECKING:
    from collections.abc import Callable


def check(field: str, function: object) -> None:
    """Raise TypeError unless a call of `function` does its work, or returns an awaitable."""
    if not callable(function):
        raise TypeError(f"{field}: expected a function, got {type(function).__name__}")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"{field}: a generator would never run")


async def call(function: Callable[[], object], limit: float | None) -> None:
    """Await `function()`; after `limit` seconds cancel it, and raise TimeoutError."""
    timer = asyncio.timeout(limit)
    try:
        async with timer:
            if inspect.isawaitable(result := function()):
                await result
    except asyncio.CancelledError as error:
        if (task := asyncio.current_task()) and task.cancelling():
            raise
        raise RuntimeError("the function has awaited something that was cancelled") from error
    except TimeoutError as error:
        if limit is None or not timer.expired():
            raise
        raise timed_out(limit) from error
    if limit is not None and timer.expired():  # the function has caught its cancellation
        raise timed_out(limit)

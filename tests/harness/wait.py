"""Waiting for conditions instead of sleeping."""

import asyncio
import time
from collections.abc import Callable
from inspect import isawaitable


def wait_until(
    condition: Callable[[], bool], what: str, timeout: float = 60.0, pause: float = 0.005
) -> None:
    """Return when `condition()` is true; `AssertionError` naming `what` after `timeout` seconds."""
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            raise AssertionError(f"waited {timeout} s for {what}")
        time.sleep(pause)


async def eventually(
    condition: Callable[[], object], what: str = "a condition", seconds: float = 60.0
) -> None:
    """`wait_until` on an event loop; the condition may be a coroutine function."""
    now = asyncio.get_running_loop().time
    deadline = now() + seconds
    while not (await holds if isawaitable(holds := condition()) else holds):
        if now() > deadline:
            raise AssertionError(f"waited {seconds} s for {what}")
        await asyncio.sleep(0.005)

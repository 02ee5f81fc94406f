"""The base class for the background tasks of a member that repeat at an interval."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine

from pykvd.common import memory
from pykvd.common.timer_coalescing import sleep_on_beat


class PeriodicTask:
    """Base class of background work: owns the tasks that a subclass starts, until `stop`."""

    def __init__(self) -> None:
        self._tasks: list[asyncio.Task[None]] = []

    def stop(self) -> None:
        """Cancel all background tasks that this object has started."""
        for task in self._tasks:
            task.cancel()

    def _every(self, seconds: float, work: Callable[[], Awaitable[None]]) -> None:
        """Start a task that pauses for `seconds` and runs `work`, again and again."""

        async def repeat() -> None:
            while True:
                await self._pause(seconds)
                await work()

        self._spawn(repeat())

    async def _pause(self, seconds: float) -> None:
        await sleep_on_beat(seconds)

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.append(task)
        memory.vital(task).add_done_callback(self._tasks.remove)

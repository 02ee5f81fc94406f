"""The base of a member's periodic work."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine

from pykvd.common import memory
from pykvd.common.timer_coalescing import sleep_on_beat


class PeriodicTask:
    """Owns the tasks that a subclass starts, until `stop`."""

    def __init__(self) -> None:
        self._tasks: list[asyncio.Task[None]] = []

    def stop(self) -> None:
        """Cancel the work."""
        for task in self._tasks:
            task.cancel()

    def _every(self, seconds: float, work: Callable[[], Awaitable[None]]) -> None:
        """Pause for `seconds` and do `work`, again and again."""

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

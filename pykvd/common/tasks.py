"""Starts background tasks, and waits for work that continues when its caller is cancelled."""

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

from pykvd.common.cycles import drop_cancellation

T = TypeVar("T")


class Tasks(set[asyncio.Task[Any]]):
    """A set that keeps running tasks alive; the loop has only weak references to them."""

    def start(self, work: Coroutine[object, object, T]) -> asyncio.Task[T]:
        """Run `work` as a task, which stays in the set until it ends."""
        task = asyncio.create_task(work)
        self.add(task)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self.discard(task)
        drop_cancellation(task)

    def cancel(self) -> None:
        """Cancel all running tasks in this set."""
        for task in self:
            task.cancel()


async def shield(future: asyncio.Future[T]) -> T:
    """As `asyncio.shield`, but an error that comes after the caller was cancelled is not logged.

    From Python 3.14 on asyncio logs it with a traceback, even if other code handles it.
    """
    if not future.done():
        try:
            await asyncio.wait([future])
        except asyncio.CancelledError:
            future.add_done_callback(_retrieve)
            raise
    try:
        return future.result()
    finally:
        # Break a reference cycle: the traceback of the future's error contains this frame.
        del future


def _retrieve(future: asyncio.Future[T]) -> None:
    if not future.cancelled():
        future.exception()

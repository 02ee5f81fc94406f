"""One use of a recipe, which is undone if one of its plans fails or is interrupted."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from typing import TYPE_CHECKING, Any, TypeVar

from pykvd.client.errors import EtcdError
from pykvd.client.recipes.turns import BaseTurn, R

if TYPE_CHECKING:
    from pykvd.client.aio.runner import Runner
    from pykvd.client.core.steps import Plan
    from pykvd.client.recipes.holding import Hold

T = TypeVar("T")


def watched_exit(method: T) -> T:
    """Does nothing: a task is cancelled only where it waits, so its `__aexit__` always begins."""
    return method


class Turn(BaseTurn[R]):
    """Runs the plans of one recipe."""

    def __init__(self, runner: Runner, recipe: R) -> None:
        super().__init__(recipe)
        self._runner = runner
        task = self.owner()
        work = task.get_coro() if isinstance(task, asyncio.Task) else None
        # `wait_for` and `gather` make a task of the call alone, for a task that goes on.
        self.for_another = getattr(work, "__qualname__", "") == "Lock.acquire"

    @staticmethod
    def caller() -> object:
        """The present task; outside of one, the thread."""
        with contextlib.suppress(RuntimeError):
            if task := asyncio.current_task():
                return task
        return threading.current_thread()

    @property
    def orphaned(self) -> bool:
        """Whether the task that began it has ended."""
        task = self.owner()
        runs = isinstance(task, asyncio.Task) and not task.done()
        return not (runs or self.in_block or self.for_another)

    async def run(self, plan: Plan[T]) -> T:
        """As `Runner.settle`; any exception abandons the turn."""
        try:
            return await self._runner.settle(plan)
        except GeneratorExit:
            raise
        except BaseException:
            await self.abandon()
            raise

    def watch(self, hold: Hold[Any]) -> None:
        """For a plan: watch a key in the background. Raises ClientClosed."""
        self._runner.spawn(hold.watch(), hold.stop)

    async def abandon(self) -> None:
        """Give up what it holds: at once if servers answer, else in the background."""
        if not (self.abandoned or self.inherited):
            self.abandoned = True
            with contextlib.suppress(EtcdError):
                await self._runner.settle(self.recipe.abandon())

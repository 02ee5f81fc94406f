"""Background work on behalf of unary calls."""

import asyncio
from collections.abc import Coroutine
from functools import partial

from pykvd.cluster.node.responder import refuse
from pykvd.common import memory
from pykvd.common.cycles import drop_cancellation
from pykvd.common.logs import get_logger
from pykvd.net.transport import Call

_log = get_logger("api")


class CallTasks:
    """Runs coroutines for calls. An error fails the call, and is logged if unexpected."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()

    def run(self, call: Call, work: Coroutine[None, None, None]) -> None:
        """Start a coroutine that will respond to the call."""
        self._start(call, work)

    def run_while_wanted(self, call: Call, work: Coroutine[None, None, None]) -> None:
        """Start a coroutine that will respond to the call; cancel it if the client gives up."""
        task = self._start(call, work)

        def give_up() -> None:
            task.cancel()

        call.on_done = give_up

    def _start(self, call: Call, work: Coroutine[None, None, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(partial(self._ended, call))
        task.add_done_callback(drop_cancellation)
        return task

    def _ended(self, call: Call, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if task.cancelled():
            return
        try:
            task.result()
        except Exception:  # noqa: BLE001 - `memory.status` logs unexpected errors
            refuse(call, *memory.status(_log, "background work of a call failed"))

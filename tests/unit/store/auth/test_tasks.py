"""Background work of calls: what a client that leaves at once leaves behind."""

import asyncio
import gc
from collections.abc import Callable

from pykvd.api.v3.tasks import CallTasks


class LocalCall:
    """As much of a `Call` as the work needs."""

    on_done: Callable[[], None] | None = None


async def test_an_rpc_task_cancelled_before_it_starts_gives_no_never_awaited_warning() -> None:
    """There is no warning about coroutines that were never awaited."""
    call = LocalCall()

    async def work() -> None:
        raise AssertionError("nobody waits for it")

    CallTasks().run_while_wanted(call, work())  # type: ignore[arg-type]  # all that it uses
    assert call.on_done is not None
    call.on_done()
    for _ in range(3):
        await asyncio.sleep(0)
    gc.collect()

"""Blocking work whose caller is cancelled."""

import asyncio
import threading

import pytest

from pykvd.common.threads import off_loop


async def settle():
    for _ in range(10):
        await asyncio.sleep(0)


@pytest.mark.parametrize(("times", "loop_ends"), [(1, False), (3, False), (1, True)])
async def test_cancelling_a_task_waits_until_its_blocking_thread_has_finished(times, loop_ends):
    others, may_end = asyncio.all_tasks(), threading.Event()
    caller = asyncio.create_task(off_loop(may_end.wait))
    try:
        await settle()
        for _ in range(times):
            # At its end `asyncio.run` cancels every task.
            for task in asyncio.all_tasks() - others if loop_ends else [caller]:
                task.cancel()
            await settle()
        assert not caller.done()
    finally:
        may_end.set()
    await asyncio.wait([caller])
    assert caller.cancelled()

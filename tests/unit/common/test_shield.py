"""Work that outlives its caller."""

import asyncio
import gc

import pytest

from pykvd.common.tasks import shield


async def test_awaiting_a_shielded_task_returns_its_result_or_raises_its_error() -> None:
    assert await shield(asyncio.create_task(asyncio.sleep(0, "result"))) == "result"
    with pytest.raises(TimeoutError):
        await shield(asyncio.create_task(asyncio.wait_for(asyncio.Event().wait(), 0)))


async def test_a_shielded_task_survives_caller_cancellation_and_its_error_is_not_logged() -> None:
    loop, reports = asyncio.get_running_loop(), []
    loop.set_exception_handler(lambda _, report: reports.append(report))
    work = loop.create_future()
    caller = asyncio.create_task(shield(work))
    await asyncio.sleep(0)
    caller.cancel()
    await asyncio.wait([caller])
    assert caller.cancelled()
    assert not work.done()
    work.set_exception(OSError())
    await asyncio.sleep(0)
    del work, caller
    gc.collect()
    assert reports == []

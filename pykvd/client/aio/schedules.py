"""The loop of `schedule` for asyncio; `schedules.scheduling` decides when to run."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from pykvd.client.aio import functions
from pykvd.client.aio.acquisition import Acquisition
from pykvd.client.errors import EtcdError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from datetime import datetime

    from pykvd.client.aio.lease import Lease
    from pykvd.client.aio.runner import Runner
    from pykvd.client.schedules.scheduling import Schedule
    from pykvd.client.txn import Condition


async def schedule(
    runner: Runner,
    runs: Schedule[Lease],
    function: Callable[[datetime, Condition], Awaitable[object]],
) -> None:
    """Call `function` in each period in which this process gets the schedule's lock for a run."""
    while runs.pace.goes_on():
        use = Acquisition(runner, runs)
        try:
            if period := await use.run(runs.begin()):
                await _run(use, partial(function, period, runs.held()))
        finally:
            if use.active:
                await use.abandon()


async def _run(
    use: Acquisition[Schedule[Lease]], function: Callable[[], Awaitable[object]]
) -> None:
    """Call the program's function, and store its outcome."""
    try:
        await functions.call(function)
    except GeneratorExit:
        raise
    except BaseException as failure:
        # If the function has forked and this is the child, store no outcome: the parent does.
        if use.inherited:
            raise
        if not isinstance(failure, Exception):
            with suppress(EtcdError):
                await use.run(use.recipe.end(failure))
            raise
        await use.run(use.recipe.end(failure))
    else:
        use.check("run")
        await use.run(use.recipe.end(None))

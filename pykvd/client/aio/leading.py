"""Runs a coroutine function while the caller leads."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from pykvd.client.aio.lease import Lease
from pykvd.client.locks import leading

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from pykvd.client.aio.runner import Runner

T = TypeVar("T")


class Term(leading.Term[Lease]):
    """One period in which this program leads an election; its work is cancelled at the end."""


async def lead(
    runner: Runner, leadership: leading.Leadership[Lease], work: Callable[[Term], Awaitable[T]]
) -> T:
    """Run `work` during each term that the program leads; see `AsyncClient.lead`."""
    while True:
        term = Term(*await runner.settle(leadership.win()))
        stop = partial(leadership.stop, term.lease)
        try:
            runner.spawn(leadership.watch_time(term.lease), stop)
            runner.spawn(leadership.watch_key(), stop)
            working = asyncio.ensure_future(work(term))
            await _until_lost(working, term.lease)
            failure = None if working.cancelled() else working.exception()
            if term.leading or (failure and not leadership.outlasts(failure, term)):
                return working.result()
        finally:
            stop()
            if not runner.closed:
                await runner.settle(leadership.abandon())


async def _until_lost(working: asyncio.Future[Any], lease: Lease) -> None:
    """Wait for the leader's work; cancel it if the lease is lost or the caller is cancelled."""
    lost = asyncio.ensure_future(lease.lost.wait())
    try:
        await asyncio.wait([working, lost], return_when=asyncio.FIRST_COMPLETED)
    finally:
        lost.cancel()
        working.cancel()
        await asyncio.wait([working, lost])

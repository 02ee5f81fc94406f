"""Runs the file work of snapshots in threads."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, TypeVar

from pykvd.common.shield import shield
from pykvd.common.threads import in_thread

if TYPE_CHECKING:
    from collections.abc import Callable

T = TypeVar("T")


async def off_loop(work: Callable[..., T], *arguments: object) -> T:
    """Run `work` in a thread of its own: clients can fill the loop's pool.

    A cancelled caller still waits for the thread, so that its files are not closed or removed
    early.
    """
    future = asyncio.ensure_future(in_thread(lambda: work(*arguments)))
    try:
        return await shield(future)
    except asyncio.CancelledError:
        await asyncio.wait([future])
        raise

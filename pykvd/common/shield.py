"""Waits for work that continues when its caller is cancelled."""

import asyncio
from typing import TypeVar

T = TypeVar("T")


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
        del future  # its error's traceback has this frame


def _retrieve(future: asyncio.Future[T]) -> None:
    if not future.cancelled():
        future.exception()

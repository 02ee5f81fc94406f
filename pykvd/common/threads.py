"""Runs blocking work in threads, also while the process ends."""

from __future__ import annotations

import asyncio
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from threading import Thread
from typing import TYPE_CHECKING, Any, TypeVar

from pykvd.common.tasks import shield

if TYPE_CHECKING:
    from collections.abc import Callable

T = TypeVar("T")


async def in_thread(work: Callable[[], T]) -> T:
    """Run `work` in a new thread and return its result.

    A program may fill the loop's own thread pool, and waits for it when it ends, which an
    unresponsive store or name server would delay. If the call is cancelled, the thread continues
    and its result is dropped.
    """
    return await _start(work)


def _start(work: Callable[[], T]) -> asyncio.Future[T]:
    loop = asyncio.get_running_loop()
    future: asyncio.Future[T] = loop.create_future()

    # Keep the future in a list that `post` empties: an error's traceback contains the frame of
    # `run`, which would otherwise form a cycle with the future.
    waiting = [future]

    def post(result: T | None, error: BaseException | None) -> None:
        # RuntimeError means that the event loop was closed meanwhile.
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(_finish, waiting.pop(), result, error)

    def run() -> None:
        try:
            result = work()
        # Pass every error on; it is raised where the result is awaited.
        except BaseException as error:  # noqa: BLE001
            post(None, error)
        else:
            post(result, None)

    Thread(target=run, name="pykvd-job", daemon=True).start()
    return future


def _finish(future: asyncio.Future[Any], result: object, error: BaseException | None) -> None:
    if future.done():
        return
    if error:
        future.set_exception(error)
    else:
        future.set_result(result)


class ThreadPool(ThreadPoolExecutor):
    """A thread pool that keeps working while the interpreter shuts down.

    Python closes all pools when the main thread ends; this one then starts a thread per job.
    """

    def submit(self, work: Callable[..., T], /, *arguments: Any, **options: Any) -> Future[T]:
        """Run `work` in the pool, or in a new thread if Python has closed the pool."""
        try:
            return super().submit(work, *arguments, **options)
        except RuntimeError as error:
            if "futures after interpreter shutdown" not in str(error):
                raise
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()

        def run() -> None:
            try:
                future.set_result(work(*arguments, **options))
            # Pass every error on; it is raised where the result is awaited.
            except Exception as error:  # noqa: BLE001
                future.set_exception(error)

        Thread(target=run, name="pykvd-job", daemon=True).start()
        return future


async def off_loop(work: Callable[..., T], *arguments: object) -> T:
    """Run `work` in a thread of its own, because clients can fill the loop's thread pool.

    However often the caller is cancelled, it waits for the thread, so that its files are not closed
    or removed early.
    """
    future = _start(lambda: work(*arguments))
    try:
        return await shield(future)
    except asyncio.CancelledError:
        while not future.done():
            with suppress(asyncio.CancelledError):
                await asyncio.wait([future])
        raise
    finally:
        # Break a reference cycle: the traceback of the future's error contains this frame.
        del future

"""Calls the program's handler for each job of `Queue.work` under asyncio, each in its own task.

A `Run` is one attempt at one job. `queues.worker` makes the requests to the store.
"""

from __future__ import annotations

import asyncio
import contextvars
import inspect
from typing import TYPE_CHECKING, Final

from pykvd.client.errors import ClientClosed
from pykvd.client.runtime.forking import OwningProcess

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.aio.lease import Lease
    from pykvd.client.aio.runner import Runner
    from pykvd.client.queues.runs import Run
    from pykvd.client.queues.worker import Worker

UNWINDING_S: Final = 0.5
"""Seconds that `work`, before it returns, waits for handlers cancelled by `job_timeout`."""


async def work(
    runner: Runner, worker: Worker[Lease], handler: Callable[[Run[Lease]], object]
) -> None:
    """Run a worker until it ends; if an error has ended it, raise that error."""
    runner.check()
    worker.wake = asyncio.Event()
    slots = _Slots(worker, handler)
    talk = asyncio.create_task(runner.settle(worker.run(slots.start)), name="pykvd-client")
    try:
        while not (talk.done() or worker.may_return()):
            await asyncio.wait([talk], timeout=worker.expire(slots.abandon))
            if runner.closed:
                raise ClientClosed  # noqa: TRY301
    except GeneratorExit:
        raise
    except BaseException as failure:
        # Wait for the cancelled handlers before giving up their jobs, so that no other worker gets
        # a job while its handler still cleans up.
        worker.fail(failure)
        try:
            await slots.cancel()
        finally:
            worker.interrupt(failure)
        while not (talk.done() or worker.may_return()):
            await asyncio.wait([talk], timeout=worker.expire(slots.abandon))
        raise
    finally:
        talk.add_done_callback(lambda task: task.cancelled() or task.exception())
    await slots.cancel()
    if worker.error:
        raise worker.error


class _Slots:
    """The tasks of a worker's handlers."""

    def __init__(self, worker: Worker[Lease], handler: Callable[[Run[Lease]], object]) -> None:
        self._worker = worker
        self._handler = handler
        self._context = contextvars.copy_context()
        self._owner = OwningProcess()
        self._tasks: dict[Run[Lease], asyncio.Task[None]] = {}
        self._abandoned: set[asyncio.Task[None]] = set()
        self._cancelled: set[Run[Lease]] = set()

    def start(self, runs: list[Run[Lease]]) -> None:
        """Start a task for each job."""
        create = asyncio.get_running_loop().create_task
        for run in runs:
            self._tasks[run] = task = create(self._call(run), context=self._context.copy())
            if task.done():  # with an eager task factory, the handler may have ended already
                del self._tasks[run]

    def abandon(self, run: Run[Lease]) -> None:
        """Cancel a handler that has exceeded `job_timeout`."""
        task = self._tasks.pop(run)
        self._abandoned.add(task)
        task.add_done_callback(self._abandoned.discard)
        self._cancelled.add(run)
        task.cancel()

    async def cancel(self) -> None:
        """Cancel the handlers that still run, and wait for them."""
        self._cancelled.update(self._tasks)
        if tasks := list(self._tasks.values()):
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        if self._abandoned:
            await asyncio.wait(self._abandoned, timeout=UNWINDING_S)

    async def _call(self, run: Run[Lease]) -> None:
        worker = self._worker
        returned = failure = None
        try:
            if not worker.begin(run):
                return
            if inspect.isawaitable(returned := self._handler(run)):
                returned = await returned
        except GeneratorExit:
            raise
        except BaseException as error:
            # If the handler has forked and this is the child, only re-raise: the worker and its
            # jobs belong to the parent.
            if self._owner.inherited:
                raise
            failure = error
            if not isinstance(error, Exception | asyncio.CancelledError):
                worker.fail(error)
        finally:
            self._tasks.pop(run, None)
        self._owner.check("job")
        if run in self._cancelled:  # the handler may have swallowed that, and returned half done
            self._cancelled.remove(run)
            failure = failure or asyncio.CancelledError()
        worker.report(run, returned, failure)

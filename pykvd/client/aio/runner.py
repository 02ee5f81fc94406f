"""Runs plans with `await`."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Any, TypeVar, cast

from pykvd.client.core.steps import (
    Await,
    Detach,
    Finish,
    Open,
    Pause,
    Plan,
    Receive,
    Send,
    Step,
)
from pykvd.client.errors import ClientClosed, EtcdError
from pykvd.client.runtime.finalizers import Finalizers
from pykvd.client.runtime.forking import OwningProcess, PerProcess
from pykvd.client.services.cancellation import CLOSE_TIMEOUT
from pykvd.client.transport import AsyncStream, CallError
from pykvd.client.wire.reconnecting import reconnect
from pykvd.common import clocks
from pykvd.common.tasks import shield

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine

    from pykvd.client.core.time_slice import TimeSlice
    from pykvd.client.transport import AsyncTransport

T = TypeVar("T")


def _is_in_task_of(loop: asyncio.AbstractEventLoop) -> bool:
    try:
        return asyncio.get_running_loop() is loop and asyncio.current_task() is not None
    except RuntimeError:
        return False


class Runner(PerProcess):
    """Does the I/O of `AsyncClient`, whose calls are plans: generators that yield I/O steps.

    A runner has one transport per endpoint, and belongs to one event loop.
    """

    def __init__(
        self, dial: Callable[[str], AsyncTransport], *, redials: bool = False, tracing: bool = False
    ) -> None:
        """Set up the client's I/O; `dial` creates the transport to an endpoint.

        With `redials`, a forked child may use the runner too, and connects anew.
        """
        self.dial = dial
        self._redials = redials
        self._tracing = tracing
        self._maker = OwningProcess()
        self.finalizers = Finalizers()
        self.closed = False
        """Whether the runner refuses new plans."""
        super().__init__()

    def _begin(self) -> None:
        self._transports: dict[str, AsyncTransport] = {}
        self._unsettled: set[asyncio.Future[Any]] = set()
        """The tasks for which `close` waits: background plans, and those that may undo writes."""
        self._detached: set[asyncio.Task[None]] = set()
        """The tasks that no caller waits for."""
        self._ended = False
        """Whether the transports are closed."""
        self._spawned: dict[asyncio.Task[None], Callable[[], None]] = {}
        """The tasks of plans that run until they are stopped, each with its stop function."""
        self._loop: asyncio.AbstractEventLoop | None = None
        """The event loop on which the runner's streams were opened."""

    async def run(self, plan: Plan[T]) -> T:
        """Perform the I/O steps that the generator `plan` yields, and return its result.

        Raises the plan's errors, and ClientClosed.
        """
        self.check()
        return await self._drive(self._as_call(plan))

    async def settle(self, plan: Plan[T]) -> T:
        """Like `run`, but `close` waits for `plan`, so that it can still undo its writes."""
        self.check()
        settled = asyncio.get_running_loop().create_future()
        self._unsettled.add(settled)
        try:
            return await self._drive(self._as_call(plan))
        finally:
            self._unsettled.discard(settled)
            settled.cancel()

    async def run_blocking(self, work: Callable[..., T], *arguments: object) -> T:
        """Call a function that may wait for a disk, in a thread."""
        from pykvd.common.threads import off_loop  # noqa: PLC0415 - other programs start sooner

        return await off_loop(work, *arguments)

    async def give_way(self, time_slice: TimeSlice) -> None:
        """Let other tasks run; also after `close`, when an iterator may still have items."""
        with contextlib.suppress(ClientClosed):
            await self._drive(time_slice.give_way())

    def _as_call(self, plan: Plan[T]) -> Plan[T]:
        """Wrap a call that the program has made for OpenTelemetry tracing, if tracing is on.

        Background plans are not traced.
        """
        if not self._tracing:
            return plan
        from pykvd.client.core.tracing import traced_call  # noqa: PLC0415 - an extra

        return traced_call(plan)

    async def _drive(self, plan: Plan[T]) -> T:
        try:
            step = next(plan)
            while True:
                try:
                    result = await self._do(step)
                except GeneratorExit:  # the caller is garbage collected: nothing can be awaited
                    raise
                except BaseException as failure:  # noqa: BLE001 - the plan decides
                    step = plan.throw(self._seen(failure))
                else:
                    step = plan.send(result)
        except StopIteration as done:
            return cast("T", done.value)
        except BaseException:
            # Close the generator now, so that its `finally` blocks run: a stored traceback would
            # keep it alive, and delay them.
            plan.close()
            raise

    def check(self) -> None:
        """Raise ClientClosed if closed, or RuntimeError in a forked child that cannot reconnect."""
        if self.closed:
            raise ClientClosed
        if not self._redials:
            self._maker.check("client")
        self._check_process()

    def spawn(self, plan: Plan[None], stop: Callable[[], None]) -> None:
        """Run the I/O steps of `plan` in a new task; closing the client calls `stop` to end it."""
        self.check()
        task = asyncio.get_running_loop().create_task(self._ignore(plan), name="pykvd-client")
        self._spawned[task] = stop
        task.add_done_callback(self._spawned.pop)

    def cancel(self, close: Callable[[], None], *, defer: bool) -> None:
        """Call `close` now if that is safe and not deferred, else soon on the event loop."""
        self._check_process()
        loop = self._loop
        # Outside of a task, as in a signal handler, the event loop may be asleep. Then `close` goes
        # through `call_soon_threadsafe`, which wakes the loop.
        if loop is None or (not defer and _is_in_task_of(loop)):
            close()
        elif not self.closed:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(close)

    async def end(self, work: Callable[[], Awaitable[T]]) -> T | None:
        """Await `work`, which releases something on the server, such as a lock.

        Unlike the blocking runner, this one never defers the release.
        """
        return await work()

    async def close(self, wake: Callable[[], None]) -> None:
        """End all calls; `wake` first interrupts waiting calls, so that they can undo writes."""
        self._check_process()
        self.closed = True
        self.finalizers.clear()
        for stop in list(self._spawned.values()):
            stop()
        wake()
        limit = clocks.monotonic() + CLOSE_TIMEOUT
        while self._unsettled and (left := limit - clocks.monotonic()) > 0:
            await asyncio.wait(self._unsettled, timeout=left)
        self._ended = True
        for transport in self._transports.values():
            await transport.close()
        for task in (*self._detached, *self._spawned):
            task.cancel()
        if waiting := {*self._unsettled, *self._detached, *self._spawned}:
            await asyncio.wait(waiting)

    async def _do(self, step: Step) -> object:
        if isinstance(step, Send):
            transport = self._transport(step.endpoint)
            return await transport.unary(step.path, step.request, step.deadline, step.metadata)
        if isinstance(step, Receive):
            return await cast("AsyncStream", step.stream).receive(step.deadline)
        if isinstance(step, Open):
            self._loop = asyncio.get_running_loop()
            transport = self._transport(step.endpoint)
            if step.reconnect:
                reconnect(transport)
            return await transport.stream(step.path, step.deadline, step.metadata)
        if isinstance(step, Await):
            left = None if step.deadline is None else max(0.0, step.deadline - clocks.monotonic())
            async with asyncio.timeout(left):
                await cast("asyncio.Event", step.signal).wait()
            return None
        if isinstance(step, Finish):
            left = None if step.deadline is None else max(0.0, step.deadline - clocks.monotonic())
            async with asyncio.timeout(left):
                return await shield(self._start(self._drive(step.plan)))
        if isinstance(step, Detach):
            detached = self._start(self._ignore(step.plan))
            self._detached.add(detached)
            detached.add_done_callback(self._detached.discard)
            if step.expendable:
                self._unsettled.discard(detached)
            return True
        assert isinstance(step, Pause)
        # Use the `sleep` of `asyncio.tasks`, because programs' tests patch `asyncio.sleep`.
        await asyncio.tasks.sleep(step.seconds)
        if self._ended:
            raise ClientClosed
        return None

    def _start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.get_running_loop().create_task(work, name="pykvd-client")
        self._unsettled.add(task)
        task.add_done_callback(self._unsettled.discard)
        return task

    async def _ignore(self, plan: Plan[None]) -> None:
        with contextlib.suppress(EtcdError, TimeoutError):
            await self._drive(plan)

    def _seen(self, failure: BaseException) -> BaseException:
        """Return ClientClosed for a failure that closing the client has caused."""
        if self._ended and isinstance(failure, CallError):
            return ClientClosed()
        return failure

    def _transport(self, endpoint: str) -> AsyncTransport:
        transport = self._transports.get(endpoint)
        if transport is None:
            if self._ended:
                raise ClientClosed
            transport = self._transports[endpoint] = self.dial(endpoint)
        return transport

"""A task or thread of a program, so that one scenario serves both clients in every way of use.

Scenarios are coroutines. For the blocking client they run in a thread, and never suspend.
"""

import asyncio
import contextlib
from concurrent.futures import Future
from functools import partial

from tests.unit.client.simulated.threads import Event, Thread
from tests.unit.client.simulated.world import Interrupted

POOL = 3


class GaveUp(Exception):
    """The call was cancelled or interrupted."""


class Interrupt(BaseException):
    """As KeyboardInterrupt, which would end pytest."""


class Program:
    """One client, with the actors that use it. Its `client` is a view of the run's namespace."""

    def __init__(self, run, number, kind):
        self.run, self.number = run, number
        self.is_blocking = kind == "blocking"
        make = run.world.blocking_client if self.is_blocking else run.world.client
        self.whole = make(number, wait_for_server=True, **run.login("app"))
        self.client = run.view_of(self.whole)
        self.pool = []
        self._actors = 0

    def actor(self):
        self._actors += 1
        kind = BlockingActor if self.is_blocking else AsyncActor
        return kind(
            self, f"{'thread' if self.is_blocking else 'task'} {self.number}.{self._actors}"
        )

    async def close(self):
        for each in self.pool:
            each.submit(None)
        actor = self.actor()
        await actor.start(actor.do(self.whole.close))


class Actor:
    """`do` makes a call plainly; `call` and `within` in the plan's way, and perhaps interrupted."""

    def __init__(self, program, name):
        self.program, self.name, self.client = program, name, program.client
        self._run, self._world = program.run, program.run.world
        self._rng = self._world.rng

    def note(self, text):
        self._world.network.note(f"{self.name} {text}")

    def _patience(self, limit):
        """Seconds until the next call is interrupted, at any of its steps; at most `limit`."""
        run = self._run
        if run.is_stormy and "interrupts" in run.plan.faults and self._rng.random() < 0.3:
            scale = self._rng.choice([run.plan.latency, 4 * run.plan.latency, 2.0])
            return 1e-3 + self._rng.uniform(0, scale)
        return limit

    async def call(self, function, *, elsewhere=False, limit=None):
        """The result of `function()`, which a helper makes if `elsewhere`; raises GaveUp."""
        if elsewhere:
            return await self.elsewhere(partial(self._call, function, limit))
        return await self._call(function, limit)

    async def _call(self, function, limit):
        return await self._interruptible(partial(self.do, function), self._patience(limit))

    async def within(self, manager, body, *, limit=None):
        """Await `body(what the block gives)` in a `with` block; raises GaveUp."""
        if self._run.plan.way != "with, ended elsewhere":
            block = partial(self._block, manager, body)
            return await self._interruptible(block, self._patience(limit))
        stack = self._stack()
        enter = partial(self._enter, stack, manager)
        entered = await self._interruptible(partial(self.do, enter), self._patience(limit))
        try:
            await body(entered)
        except Exception as error:
            failure = type(error), error, None
            await self.call(partial(self._exit, stack, *failure), elsewhere=True)
            raise
        return await self.call(partial(self._exit, stack, None, None, None), elsewhere=True)


class AsyncActor(Actor):
    _stack = contextlib.AsyncExitStack
    _enter = staticmethod(_stack.enter_async_context)
    _exit = staticmethod(_stack.__aexit__)
    sleep = staticmethod(asyncio.sleep)

    def start(self, work):
        """Run a coroutine as this actor; returns a future of the loop."""
        return asyncio.ensure_future(work)

    async def do(self, function):
        result = function()
        return await result if hasattr(result, "__await__") else result

    async def elsewhere(self, work):
        """Await `work()` in a helper task, which then ends."""
        return await asyncio.ensure_future(work())

    async def gather(self, *works):
        """The results of coroutine functions that run at once; raises when all have ended."""
        return _results(await asyncio.gather(*(work() for work in works), return_exceptions=True))

    def function(self, work):
        """A coroutine function as the client takes it."""
        return work

    async def _block(self, manager, body):
        async with manager as entered:
            await body(entered)

    async def _call(self, function, limit):
        match self._run.plan.way:
            case "wait_for":
                return await self._wait_for(function(), self._patience(limit))
            case "gather":
                (result,) = await self._cancelling(asyncio.gather(function()), limit)
                return result
            case "create_task":
                return await self._cancelling(asyncio.ensure_future(function()), limit)
            case "shield" if limit is None:
                return await asyncio.shield(function())  # noqa: TID251 - as programs do
        return await super()._call(function, limit)

    async def _wait_for(self, awaitable, seconds):
        try:
            return await asyncio.wait_for(awaitable, seconds or 1e6)
        except TimeoutError as error:
            if isinstance(error.__cause__, asyncio.CancelledError):
                raise GaveUp from None
            raise

    async def _cancelling(self, future, limit):
        timer = self._world.loop.call_later(self._patience(limit) or 1e6, future.cancel)
        try:
            return await future
        except asyncio.CancelledError:
            raise GaveUp from None
        finally:
            timer.cancel()

    async def _interruptible(self, work, seconds):
        if seconds is None:
            return await work()
        task = asyncio.current_task()
        timer = self._world.loop.call_later(seconds, task.cancel)
        # A timer cannot fall between two steps of one instant, and cancels only once.
        waits = [self._rng.randint(1, 12) for _ in range(self._rng.choice([0, 0, 1, 2]))]
        try:
            return await Interrupted(work(), waits if self._run.is_stormy else ())
        except asyncio.CancelledError:
            raise GaveUp from None
        finally:
            timer.cancel()
            while task.uncancel():
                pass


def _results(outcomes):
    for each in outcomes:
        if isinstance(each, BaseException):
            raise each
    return outcomes


def _drive(work):
    try:
        work.send(None)
    except StopIteration as done:
        return done.value
    raise AssertionError("a thread has awaited something of the event loop")


def _settle(future, work):
    try:
        future.set_result(_drive(work))
    except Exception as error:  # noqa: BLE001 - it is for whoever waits
        future.set_exception(error)


class BlockingActor(Actor):
    _stack = contextlib.ExitStack
    _enter = staticmethod(_stack.enter_context)
    _exit = staticmethod(_stack.__exit__)

    def start(self, work):
        future = self._world.loop.create_future()
        Thread(self._world.threads, target=partial(_settle, future, work), daemon=True).start()
        return future

    async def sleep(self, seconds):
        Event(self._world.threads).wait(seconds)

    async def do(self, function):
        return function()

    async def elsewhere(self, work):
        """Await `work()` in one of the threads of the program's pool, which stay."""
        pool = self.program.pool
        while sum(not each.is_busy for each in pool) < POOL:
            pool.append(_PoolThread(self._world.threads))
        return self._rng.choice([each for each in pool if not each.is_busy]).submit(work()).result()

    async def gather(self, *works):
        futures = [Future() for _ in works]
        for future, work in zip(futures, works, strict=True):
            target = partial(_settle, future, work())
            Thread(self._world.threads, target=target, daemon=True).start()
        return _results([future.exception() or future.result() for future in futures])

    def function(self, work):
        return lambda *arguments: _drive(work(*arguments))

    async def _block(self, manager, body):
        with manager as entered:
            await body(entered)

    async def _interruptible(self, work, seconds):
        threads = self._world.threads
        strand, is_over = threads.current, False

        def interrupt():
            if not is_over:
                threads.interrupt(strand, Interrupt())

        if seconds is not None:
            self._world.scheduler.after(seconds, interrupt)
        try:
            return await work()
        except Interrupt:
            raise GaveUp from None
        finally:
            is_over = True


class _PoolThread:
    """Unlike those of `ThreadPoolExecutor`, it is chosen by the seed."""

    def __init__(self, threads):
        self._given, self._job = Event(threads), None
        self.is_busy = False
        Thread(threads, target=self._serve, daemon=True).start()

    def submit(self, work):
        """The future of a coroutine; None ends the thread."""
        self._job, self.is_busy = (future := Future(), work), True
        self._given.set()
        return future

    def _serve(self):
        while self._given.wait() and self._job[1]:
            self._given.clear()
            _settle(*self._job)
            self._job, self.is_busy = None, False

"""Acquires a lock, leadership or queue claim under asyncio, and releases it after any exception.

An *acquisition* is one attempt to get one of those, and the time for which it is then held.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import sys
import threading
from functools import partial, update_wrapper
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar, cast

from pykvd.client.errors import EtcdError
from pykvd.client.locks import tenures
from pykvd.client.locks.acquisitions import BaseAcquisition, R

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from pykvd.client.aio.runner import Runner
    from pykvd.client.core.steps import Plan
    from pykvd.client.locks.key_watch import KeyWatch
    from pykvd.client.runtime.statements import F

T = TypeVar("T")

SHORT_HOLD: Final = 0.1
"""Seconds until a holder watches its lock's key for deletion; most locks are released sooner."""


class _Call(NamedTuple):
    """The task that called a lock's or election's method, and what it held; see `by_caller`."""

    caller: object
    held: object
    """The acquisition that the calling task already had, if any."""
    tenure: tenures.Tenure
    """The context entry by which the caller's later tasks inherit this call's acquisition."""


_calls: dict[object, _Call] = {}
"""The original callers of the `by_caller` methods that are running in another task.

Each key is a task that `asyncio.wait_for` or `gather` has created to run such a method.
"""


def _running() -> object:
    """Return the running asyncio task, or the current thread outside of a task."""
    try:
        return asyncio.current_task() or threading.current_thread()
    except RuntimeError:
        return threading.current_thread()


def _was_made_for(task: asyncio.Task[Any], code: object) -> bool:
    """Whether `task` may have been created just to run the coroutine with this `code`."""
    is_plain = task.get_loop().get_task_factory() is None
    return not is_plain or getattr(task.get_coro(), "cr_code", None) is code


def by_caller(method: F) -> F:
    """Decorate a method so that it knows which task has called it.

    `wait_for` and `gather` may run the call in another task than the one that made it.
    """

    async def run(made: _Call, work: Callable[[], Awaitable[Any]]) -> Any:
        task = asyncio.current_task()
        if not task or Acquisition.caller() is made.caller or not _was_made_for(task, run.__code__):
            return await work()
        _calls[task] = made
        try:
            return await work()
        finally:
            _calls.pop(task, None)

    def call(self: Any, *args: Any, **kwargs: Any) -> Any:
        work = partial(method, self, *args, **kwargs)
        return run(_Call(Acquisition.caller(), self._acquisitions.own(), tenures.begin(work)), work)

    # Python's warning "was never awaited" should name the method.
    run.__qualname__ = method.__qualname__
    # `call` must note the calling task at once, so it cannot be an `async def`, which runs only
    # when awaited. Mark it as a coroutine function, for mocks and decorators.
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(call)
    else:
        flags = call.__code__.co_flags | inspect.CO_COROUTINE
        call.__code__ = call.__code__.replace(co_flags=flags)
    return cast("F", update_wrapper(call, method))


class Acquisition(BaseAcquisition[R]):
    """One use of a lock, election or queue claim under asyncio; any exception gives it up."""

    def __init__(self, runner: Runner, recipe: R, *, ends_with_lease: bool = False) -> None:
        super().__init__(recipe, ends_with_lease=ends_with_lease)
        self._runner = runner

    @staticmethod
    def caller() -> object:
        """The task that made this call, even if another runs it; outside a task, the thread."""
        task = _running()
        return _calls[task].caller if task in _calls else task

    @staticmethod
    def is_delegated() -> bool:
        """Whether this call runs in another task than its caller's, as under `asyncio.gather`."""
        return _running() in _calls

    @staticmethod
    def tenure_of_call() -> tenures.Tenure:
        """Return the `contextvars` entry by which the caller's tasks inherit this acquisition.

        If `asyncio.wait_for` runs the call in a new task, `by_caller` has already added that entry
        to the original caller's context. See `locks.tenures`.
        """
        call = _calls.get(_running())
        return call.tenure if call else tenures.begin()

    def was_held_at_call(self) -> bool:
        """Whether the caller already held the lock or leadership when it made this call.

        False if it was won between the making of that call and its start in a task.
        """
        return not self.is_delegated() or _calls[_running()].held is self

    @property
    def orphaned(self) -> bool:
        """Whether the task or thread that began this acquisition has ended."""
        owner = self.owner()
        if isinstance(owner, asyncio.Task):
            return owner.done()
        return owner not in threading.enumerate()

    async def run(self, plan: Plan[T]) -> T:
        """Run the I/O steps in `plan`; on any exception give up the lock, leadership or item."""
        try:
            return await self._runner.settle(plan)
        except GeneratorExit:
            raise
        except BaseException:
            await self.abandon()
            raise

    async def end(self, plan: Plan[T]) -> T | None:
        """Run the I/O steps in `plan`, which release the lock, leadership or queue item."""
        return await self.run(plan)

    def watch(self, key_watch: KeyWatch[Any]) -> None:
        """After `SHORT_HOLD`, start a task that notices if the lock's or leader's key is deleted.

        Called when the lock or election is won. Raises ClientClosed.
        """
        self._runner.check()
        # Use a timer, which costs much less than a task that starts now and sleeps first.
        timer = asyncio.get_running_loop().call_later(SHORT_HOLD, self._watch, key_watch)
        key_watch.on_stop = timer.cancel

    def _watch(self, key_watch: KeyWatch[Any]) -> None:
        key_watch.on_stop = None
        if not self._runner.closed:
            self._runner.spawn(key_watch.watch(), key_watch.stop)

    async def abandon(self) -> None:
        """Give up what the recipe holds: at once if servers respond, else in the background."""
        if not (self.abandoned or self.inherited):
            self.abandoned = True
            with contextlib.suppress(EtcdError):
                await self._runner.settle(self.recipe.abandon())

"""The real `Backend` over LMDB, with its thread replaced by jobs that take virtual time.

A commit is in the file when its job is done, which is what LMDB promises: a crash loses the batch
that is still waiting.
"""

from __future__ import annotations

import threading
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any

import lmdb

from pykvd.store.mvcc.backend.backend import Backend

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

    from pykvd.store.mvcc.backend.environment import Environment

HUNG_LOOK_SECONDS = 0.25
"""Between two looks whether a disk still hangs."""


class StoreFileError(lmdb.Error):
    """The disk has refused a write to the store's file."""


class VirtualJobs:
    """One job at a time, `seconds()` each; none finishes while `hung()`."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        seconds: Callable[[], float],
        hung: Callable[[], bool],
        on_failure: Callable[[BaseException], None],
    ) -> None:
        self._on_failure = on_failure
        self._hung = hung
        self._loop = loop
        self._seconds = seconds
        self._queue: deque[Callable[[], None]] = deque()
        self.running: Callable[[], None] | None = None

    def put(self, job: Callable[[], None]) -> None:
        """Run a job after all earlier ones."""
        self._queue.append(job)
        self._next()

    def _next(self) -> None:
        if self._queue and not self.running:
            self.running = self._queue[0]
            self._timer = self._loop.call_later(self._seconds(), self._run)

    def hurry(self) -> None:
        """End the job that is under way now."""
        if self.running:
            self._timer.cancel()
            self._timer = self._loop.call_later(0.0, self._run)

    def _run(self) -> None:
        if self._hung():
            self._timer = self._loop.call_later(HUNG_LOOK_SECONDS, self._run)
        elif self._queue:
            self.running = None
            try:
                self._queue.popleft()()
            except StoreFileError as error:
                self._queue = deque(maxlen=0)
                self._on_failure(error)
            self._next()

    def finish(self) -> None:
        """The process has ended: jobs that wait are lost, and replaced files are removed."""
        self._queue = deque(maxlen=0)
        for thread in threading.enumerate():
            if thread.name == "pykvd-remove":
                thread.join()


def simulated_backend(
    environment: Environment,
    *,
    loop: asyncio.AbstractEventLoop,
    seconds: Callable[[], float],
    recent_bytes: int,
    hung: Callable[[], bool] = lambda: False,
    check: Callable[[], None] = lambda: None,
    **_others: object,
) -> Backend:
    """A backend whose jobs take `seconds()` of the loop's time; `check` may fail its writes."""
    return Backend(
        _checked(environment, check),
        # At once: jobs run on the loop already, and some wait for what they post.
        post=lambda work: work(),
        on_failure=_raise,
        recent_bytes=recent_bytes,
        jobs=lambda on_failure: VirtualJobs(loop, seconds, hung, on_failure),
    )


def _checked(environment: Environment, check: Callable[[], None]) -> Environment:
    """Have commits and copies of this file and its successors fail when `check` raises OSError."""

    def attempt(work: Callable[..., Any], *arguments: Any) -> Any:
        try:
            check()
        except OSError as error:
            raise StoreFileError(error.strerror) from None
        return work(*arguments)

    successor = environment.successor
    environment.write = partial(attempt, environment.write)
    environment.successor = lambda *given: _checked(attempt(successor, *given), check)
    return environment


def _raise(error: BaseException) -> None:
    raise error

"""The real `Backend` over LMDB, with its thread replaced by jobs that take virtual time.

A commit is in the file when its job is done, which is what LMDB promises: a crash loses the batch
that is still waiting.
"""

from __future__ import annotations

import threading
from collections import deque
from typing import TYPE_CHECKING

from pykvd.mvcc.backend import Backend

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

    from pykvd.mvcc.environment import Environment

HUNG_LOOK_SECONDS = 0.25
"""Between two looks whether a disk still hangs."""


class VirtualJobs:
    """One job at a time, `seconds()` each; none finishes while `hung()`."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        seconds: Callable[[], float],
        hung: Callable[[], bool],
    ) -> None:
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
            self._loop.call_later(self._seconds(), self._run)

    def _run(self) -> None:
        if self._hung():
            self._loop.call_later(HUNG_LOOK_SECONDS, self._run)
        elif self._queue:
            self.running = None
            self._queue.popleft()()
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
    **_others: object,
) -> Backend:
    """A backend whose jobs take `seconds()` of the loop's time."""
    return Backend(
        environment,
        # At once: jobs run on the loop already, and some wait for what they post.
        post=lambda work: work(),
        on_failure=_raise,
        recent_bytes=recent_bytes,
        jobs=lambda _: VirtualJobs(loop, seconds, hung),
    )


def _raise(error: BaseException) -> None:
    raise error

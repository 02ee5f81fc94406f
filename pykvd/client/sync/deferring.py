"""Runs closes and releases in threads if their callers cannot (see `runtime.endings`)."""

from __future__ import annotations

import atexit
import threading
from collections import deque
from typing import TYPE_CHECKING, Any, Final, TypeVar

from pykvd.client.runtime.log import logger
from pykvd.client.runtime.threads import Job, in_hub
from pykvd.client.services.cancellation import CLOSE_TIMEOUT
from pykvd.common import clocks

if TYPE_CHECKING:
    from collections.abc import Callable

T = TypeVar("T")

WAIT_S: Final = 0.1
"""Seconds that a caller waits for a deferred ending. That is less than an ending's shortest
timeout, since the caller may be the thread that reads its response.
"""
START_S: Final = 0.005
"""Seconds in which a new thread can send its request."""


class DeferredEndings:
    """One client's closes and releases that run in other threads than their callers'.

    The callers may be finalizers or signal handlers, so they take no lock.
    """

    def __init__(self) -> None:
        self._closes: deque[Callable[[], None]] = deque()
        self._closing = threading.Lock()
        """Held by the one thread that runs `_closes`."""
        self._jobs: dict[object, tuple[Job[Any], int]] = {}
        """The unfinished endings that need a server, oldest first, with their callers' threads."""
        self._waits_at_exit = False

    def cancel(self, close: Callable[[], None]) -> None:
        """Start a close that needs no server; one thread serves all, as there may be thousands."""
        self._closes.append(close)
        if not self._closing.locked():
            Job(self._run_closes).start()

    def _run_closes(self) -> None:
        while self._closes and self._closing.acquire(blocking=False):
            try:
                while self._closes:
                    self._closes.popleft()()
            finally:
                self._closing.release()

    def start(self, work: Callable[[], object]) -> None:
        """Start a release that needs a server, without waiting for it."""
        self._add(work, [True]).start()

    def run(self, work: Callable[[], T]) -> T | None:
        """Start a release that needs a server, and wait a moment; None if it is still running.

        The wait is for a signal handler, which may exit the program next.
        """
        if in_hub():
            self.start(work)
            return None
        # If an earlier background release of this thread is still unfinished, waiting for this one
        # would be of no use either, so wait only long enough for its request to be sent.
        callers = [caller for _, caller in self._jobs.copy().values()]
        deadline = clocks.monotonic() + (START_S if threading.get_ident() in callers else WAIT_S)
        left: list[bool] = []
        try:
            return self._add(work, left).run(deadline, lambda: left.append(True))
        except TimeoutError:
            if not left:
                raise
            return None

    def _add(self, work: Callable[[], T], left: list[bool]) -> Job[T | None]:
        def run() -> T | None:
            try:
                return work()
            except Exception as error:
                if not left:
                    raise
                logger().warning("a deferred close or release has failed: %s", error)
                return None
            finally:
                del self._jobs[key]

        job = Job(run)
        key = object()
        self._jobs[key] = job, threading.get_ident()
        if not self._waits_at_exit:
            # Register the exit hook only now: hooks run in reverse order, so this one then waits
            # for the releases before an embedded server is stopped.
            atexit.register(self.wait)
            self._waits_at_exit = True
        return job

    def wait(self, thread: int | None = None) -> None:
        """Wait briefly for the background releases that a thread has started; None means all."""
        deadline = clocks.monotonic() + CLOSE_TIMEOUT
        for job, caller in self._jobs.copy().values():
            if thread in {None, caller} and not job.wait(deadline):
                return

"""Runs the endings that their callers cannot run themselves (`runtime.endings`) in threads."""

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
"""Less than an ending's shortest timeout: the caller may be the thread that reads its response."""
START_S: Final = 0.005
"""Seconds in which a new thread can send its request."""


class DeferredEndings:
    """Those of one client. Their callers take no lock."""

    def __init__(self) -> None:
        self._closes: deque[Callable[[], None]] = deque()
        self._closing = threading.Lock()
        """Held by the one thread that runs `_closes`."""
        self._jobs: dict[object, tuple[Job[Any], int]] = {}
        """The unfinished endings that need a server, oldest first, with their callers' threads."""
        self._waits_at_exit = False

    def cancel(self, close: Callable[[], None]) -> None:
        """Start an ending that needs no server. One thread serves all: there may be thousands."""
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
        """Start an ending that needs a server."""
        self._add(work, [True]).start()

    def run(self, work: Callable[[], T]) -> T | None:
        """As `start`, but wait a moment, as a signal handler may exit next; None if it goes on."""
        if in_hub():
            self.start(work)
            return None
        # An unfinished ending of this thread shows that waiting is of no use now.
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
            atexit.register(self.wait)  # late, so that it runs before an embedded server stops
            self._waits_at_exit = True
        return job

    def wait(self, thread: int | None = None) -> None:
        """Wait briefly for the earlier endings of a thread, or of all."""
        deadline = clocks.monotonic() + CLOSE_TIMEOUT
        for job, caller in self._jobs.copy().values():
            if thread in {None, caller} and not job.wait(deadline):
                return

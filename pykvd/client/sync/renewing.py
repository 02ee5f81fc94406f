"""The thread that renews leases."""

from __future__ import annotations

import contextlib
import threading
from functools import partial
from typing import TYPE_CHECKING

from pykvd.client.errors import ClientClosed
from pykvd.client.runtime.forking import PerProcess
from pykvd.client.runtime.threads import Job
from pykvd.client.runtime.timer import LONGEST_DELAY
from pykvd.client.services.cancellation import CLOSE_TIMEOUT
from pykvd.common import clocks
from pykvd.common.weak import WeakValues

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.services.leases import Keeper
    from pykvd.client.sync.runner import Runner


class Renewer(PerProcess):
    """Renews the leases of a client. The thread runs only while there is a lease to renew.

    Callers take no lock and set no flag, so an interrupt of a caller cannot stop the renewals.
    """

    def __init__(self, runner: Runner, keeper: Keeper) -> None:
        self._runner = runner
        self._keeper = keeper
        self.renewed_until = keeper.renewed_until
        self.is_overdue = keeper.is_overdue
        super().__init__()

    def _begin(self) -> None:
        self._keeper.clear()
        self._lost: WeakValues[int, threading.Event] = WeakValues()
        self._changed = threading.Lock()
        """Released to wake the thread."""
        self._running = threading.Lock()
        """Held by the one thread that renews."""
        self._job: Job[None] | None = None
        self._new: dict[int, Callable[[], object]] = {}
        """For each new lease's id, a function that cancels the delayed wake-up of the thread."""

    def lost_event(self, lease_id: int) -> threading.Event:
        """The `lost` event, which all `Lease` objects with this id share."""
        self._check_process()
        event = self._lost.get(lease_id)
        if event is None or event.is_set():  # a new lease may have the id of a lost one
            event = self._lost[lease_id] = threading.Event()
        return event

    def keep(self, lease_id: int, ttl: int, lost: threading.Event, since: float) -> None:
        """Renew a lease from now on; its time to live counts from `since`."""
        renewal = self._keeper.add(lease_id, ttl, lost.set, since)
        if renewal.due < clocks.monotonic() + LONGEST_DELAY:
            self._tell(lease_id)
        else:  # delay the thread's start: most leases serve a lock that is released sooner
            self._new[lease_id] = self._runner.call_soon(partial(self._tell, lease_id))

    def forget(self, lease_id: int) -> None:
        """Stop renewing a lease."""
        self._keeper.remove(lease_id)
        if cancel := self._new.pop(lease_id, None):
            cancel()
        else:
            self._wake()

    def close(self) -> None:
        """Stop the thread."""
        self._check_process()
        self._keeper.closed = True
        self._wake()
        if self._job:
            self._job.wait(clocks.monotonic() + CLOSE_TIMEOUT)

    def _tell(self, lease_id: int) -> None:
        """Wake or start the renewing thread, so that it notices a new lease."""
        self._new.pop(lease_id, None)
        self._wake()
        if not self._running.locked() and self._has_work():
            job = Job(lambda: self._run(job))
            job.start_thread("pykvd-leases")

    def _wake(self) -> None:
        # Releasing fails if the thread has been woken already.
        with contextlib.suppress(RuntimeError):
            self._changed.release()

    def _has_work(self) -> bool:
        return not self._keeper.closed and self._keeper.wait_seconds() is not None

    def _run(self, job: Job[None]) -> None:
        # Look for leases again after releasing `_running`. `_tell` starts no thread while that lock
        # is held, so a lease added just before the release would otherwise go unrenewed.
        while self._has_work() and self._running.acquire(blocking=False):
            try:
                self._job = job
                # Create the lock `_changed` anew: if gevent has patched `threading` since the old
                # one was made, this thread may be a greenlet, and waiting on the old lock would
                # block all greenlets.
                self._changed = threading.Lock()
                self._renew()
            except ClientClosed:
                return
            finally:
                self._running.release()

    def _renew(self) -> None:
        while not self._keeper.closed and (seconds := self._keeper.wait_seconds()) is not None:
            # Windows cannot wait longer than 49 days.
            if not (seconds and self._changed.acquire(timeout=min(seconds, threading.TIMEOUT_MAX))):
                self._runner.run(self._keeper.renew_due())

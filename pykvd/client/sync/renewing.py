"""The thread that renews leases."""

from __future__ import annotations

import contextlib
import threading
from typing import TYPE_CHECKING, Final

from pykvd.client.errors import ClientClosed
from pykvd.client.runtime.forking import PerProcess
from pykvd.client.runtime.threads import make_thread
from pykvd.client.services.cancellation import CLOSE_TIMEOUT
from pykvd.common.weak import WeakValues

if TYPE_CHECKING:
    from pykvd.client.services.leases import Keeper
    from pykvd.client.sync.lease import Lease
    from pykvd.client.sync.runner import Runner

LINGER: Final = 0.02
"""Seconds that the thread waits for another lease, so that a loop of locks starts only one."""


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
        self._closing = threading.Lock()
        """Released to end the thread's rest."""
        self._running = threading.Lock()
        """Held by the one thread that renews."""
        self._thread: threading.Thread | None = None

    def lost_event(self, lease_id: int) -> threading.Event:
        """The `lost` event, which all `Lease` objects with this id share."""
        self._check_process()
        event = self._lost.get(lease_id)
        if event is None or event.is_set():  # a new lease may have the id of a lost one
            event = self._lost[lease_id] = threading.Event()
        return event

    def keep(self, lease: Lease, since: float) -> None:
        """Renew a lease from now on; its time to live counts from `since`."""
        self._keeper.add(lease.id, lease.ttl, lease.lost.set, since)
        self._wake()
        if not self._running.locked():
            make_thread(self._run, "pykvd-leases").start()

    def forget(self, lease: Lease) -> None:
        """Stop renewing a lease."""
        self._keeper.remove(lease.id)
        self._wake()

    def close(self) -> None:
        """Stop the thread."""
        self._check_process()
        self._keeper.closed = True
        self._wake()
        with contextlib.suppress(RuntimeError):
            self._closing.release()
        thread = self._thread
        if thread is not None and thread is not threading.current_thread():
            thread.join(CLOSE_TIMEOUT)

    def _wake(self) -> None:
        # Releasing fails if the thread has been woken already.
        with contextlib.suppress(RuntimeError):
            self._changed.release()

    def _has_work(self) -> bool:
        return not self._keeper.closed and self._keeper.wait_seconds() is not None

    def _run(self) -> None:
        # Check again after releasing `_running`: `keep` starts no thread while it is held.
        while self._has_work() and self._running.acquire(blocking=False):
            try:
                self._thread = threading.current_thread()
                # Create the locks here, so that they suit this thread if gevent has patched
                # `threading`.
                self._changed = threading.Lock()
                self._closing = threading.Lock()
                self._closing.acquire()
                self._renew()
            except ClientClosed:
                return
            finally:
                self._running.release()

    def _renew(self) -> None:
        while not self._keeper.closed:
            seconds = self._keeper.wait_seconds()
            # Windows cannot wait longer than 49 days.
            pause = min(seconds or LINGER, threading.TIMEOUT_MAX)
            if seconds != 0 and self._changed.acquire(timeout=pause):
                # Pause briefly, or a loop of locks would wake this thread at each acquire and
                # release.
                self._closing.acquire(timeout=LINGER)
            elif seconds is None:
                return
            else:
                self._runner.run(self._keeper.renew_due())

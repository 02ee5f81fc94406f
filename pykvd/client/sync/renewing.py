"""The thread that renews leases."""

from __future__ import annotations

import contextlib
import threading
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from pykvd.client.errors import ClientClosed
from pykvd.client.forking import PerProcess
from pykvd.client.threads import make_thread

if TYPE_CHECKING:
    from pykvd.client.leases import Keeper
    from pykvd.client.sync.lease import Lease
    from pykvd.client.sync.runner import Runner


class Renewer(PerProcess):
    """Renews the leases of a client. The thread runs only while there is a lease to renew."""

    def __init__(self, runner: Runner, keeper: Keeper) -> None:
        self._runner = runner
        self._keeper = keeper
        self.renewed_until = keeper.renewed_until
        super().__init__()

    def _begin(self) -> None:
        self._keeper.clear()
        self._lost: WeakValueDictionary[int, threading.Event] = WeakValueDictionary()
        self._changed = threading.Condition()
        self._thread: threading.Thread | None = None
        self._closed = False

    def lost_event(self, lease_id: int) -> threading.Event:
        """The `lost` event, which all `Lease` objects with this id share."""
        self._check_process()
        event = self._lost.setdefault(lease_id, threading.Event())
        if event.is_set():  # this is a new lease with the same id
            event = self._lost[lease_id] = threading.Event()
        return event

    def keep(self, lease: Lease) -> None:
        """Renew a lease from now on."""
        with self._changed:
            self._keeper.add(lease.id, lease.ttl, lease.lost.set)
            self._changed.notify()
            if self._thread is not None:
                return
            self._thread = thread = make_thread(self._run, "pykvd-leases")
        thread.start()  # outside of the lock: under gevent it lets other greenlets run

    def forget(self, lease: Lease) -> None:
        """Stop renewing a lease."""
        with self._changed:
            self._keeper.remove(lease.id)
            self._changed.notify()

    def close(self) -> None:
        """Stop the thread."""
        self._check_process()
        with self._changed:
            self._closed = True
            self._changed.notify()
            thread = self._thread
        if thread is not None and thread is not threading.current_thread():
            with contextlib.suppress(RuntimeError):  # it is just being started
                thread.join()

    def _run(self) -> None:
        while True:
            with self._changed:
                seconds = self._keeper.wait_seconds()
                if seconds:
                    self._changed.wait(seconds)
                if seconds is None or self._closed:
                    self._thread = None
                    return
            try:
                self._runner.run(self._keeper.renew_due())
            except ClientClosed:
                with self._changed:
                    self._thread = None
                return

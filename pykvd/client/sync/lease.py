"""Leases that are renewed in the background while they are needed."""

from __future__ import annotations

import contextlib
import threading
from typing import TYPE_CHECKING, Self
from weakref import WeakValueDictionary

from pykvd.client import leases
from pykvd.client.errors import ClientClosed, LeaseNotFound
from pykvd.client.forking import Owner, PerProcess

if TYPE_CHECKING:
    from pykvd.client.engine import Engine
    from pykvd.client.leases import Keeper
    from pykvd.client.sync.runner import Runner
    from pykvd.client.values import LeaseInfo


class LeaseThread(PerProcess):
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
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="pykvd-leases", daemon=True)
                self._thread.start()
            self._changed.notify()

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


class Lease:
    """A lease; made by `Client.lease`. Keys put with it are deleted when it ends.

    As a context manager it is renewed until the end of the block and then revoked.
    """

    def __init__(
        self, runner: Runner, engine: Engine, thread: LeaseThread, lease_id: int, ttl: int
    ) -> None:
        self._runner = runner
        self._engine = engine
        self._thread = thread
        self.id = lease_id
        self.ttl = ttl
        """The time to live after each renewal, in seconds."""
        self._owner = Owner()
        self.lost = thread.lost_event(lease_id)
        """Set once the lease has ended: revoked, missing on the server, or not renewed in time."""

    def __repr__(self) -> str:
        return f"<Lease {self.id:x}, {self.ttl} s>"

    @property
    def alive(self) -> bool:
        """Whether it still exists, as far as the client knows; false in a child process."""
        return not (self.lost.is_set() or self.inherited)

    @property
    def inherited(self) -> bool:
        """Whether the lease belongs to the parent process, which alone renews and revokes it."""
        return self._owner.inherited

    def keep_alive(self) -> None:
        """Renew it in the background until it is revoked or the client is closed."""
        self._owner.check("lease")
        self._runner.check()
        self._thread.keep(self)

    def refresh(self, *, timeout: float | None = None) -> int:
        """Renew it once; returns its new time to live. Raises LeaseNotFound."""
        self._owner.check("lease")
        try:
            return self._runner.run(leases.renew_once(self._engine, self.id, timeout))
        except LeaseNotFound:
            self.let_go()
            raise

    def info(self, *, keys: bool = False, timeout: float | None = None) -> LeaseInfo:
        """The remaining time, and the attached keys."""
        return self._runner.run(leases.time_to_live(self._engine, self.id, timeout, keys=keys))

    def let_go(self) -> None:
        """Stop renewing it; it counts as lost. Its keys stay until it expires."""
        if not self.inherited:
            self._thread.forget(self)
            self.lost.set()

    def revoke(self, *, timeout: float | None = None) -> None:
        """Revoke it, which deletes its keys; raises LeaseNotFound."""
        self._owner.check("lease")
        plan = leases.revoke(self._engine, self.id, timeout)
        # Mark it lost first: another client may get its lock before the response arrives.
        self.let_go()
        self._runner.run(plan)

    def __enter__(self) -> Self:
        self.keep_alive()
        return self

    def __exit__(self, *_: object) -> None:
        if not self.inherited:
            with contextlib.suppress(LeaseNotFound):
                self.revoke()

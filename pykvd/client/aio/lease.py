"""Leases that are renewed in the background while they are needed."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Self
from weakref import WeakValueDictionary

from pykvd.client import leases
from pykvd.client.errors import ClientClosed, LeaseNotFound
from pykvd.client.forking import Owner, PerProcess

if TYPE_CHECKING:
    from pykvd.client.aio.runner import Runner
    from pykvd.client.engine import Engine
    from pykvd.client.leases import Keeper
    from pykvd.client.values import LeaseInfo


class LeaseTask(PerProcess):
    """Renews the leases of a client. The task runs only while there is a lease to renew."""

    def __init__(self, runner: Runner, keeper: Keeper) -> None:
        self._runner = runner
        self._keeper = keeper
        self.renewed_until = keeper.renewed_until
        super().__init__()

    def _begin(self) -> None:
        self._keeper.clear()
        self._lost: WeakValueDictionary[int, asyncio.Event] = WeakValueDictionary()
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def lost_event(self, lease_id: int) -> asyncio.Event:
        """The `lost` event, which all `Lease` objects with this id share."""
        self._check_process()
        event = self._lost.setdefault(lease_id, asyncio.Event())
        if event.is_set():  # this is a new lease with the same id
            event = self._lost[lease_id] = asyncio.Event()
        return event

    def keep(self, lease: Lease) -> None:
        """Renew a lease from now on."""
        self._keeper.add(lease.id, lease.ttl, lease.lost.set)
        self._changed.set()
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._run(), name="pykvd-leases")

    def forget(self, lease: Lease) -> None:
        """Stop renewing a lease."""
        self._keeper.remove(lease.id)
        self._changed.set()

    async def close(self) -> None:
        """Stop the task."""
        self._check_process()
        task = self._task
        if task is not None:
            task.cancel()
            await asyncio.wait([task])

    async def _run(self) -> None:
        try:
            while (seconds := self._keeper.wait_seconds()) is not None:
                self._changed.clear()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(seconds):
                        await self._changed.wait()
                await self._runner.run(self._keeper.renew_due())
        except ClientClosed:
            pass
        finally:
            self._task = None


class Lease:
    """A lease; made by `AsyncClient.lease`. Keys put with it are deleted when it ends.

    As a context manager it is renewed until the end of the block and then revoked.
    """

    def __init__(
        self, runner: Runner, engine: Engine, task: LeaseTask, lease_id: int, ttl: int
    ) -> None:
        self._runner = runner
        self._engine = engine
        self._task = task
        self.id = lease_id
        self.ttl = ttl
        """The time to live after each renewal, in seconds."""
        self._owner = Owner()
        self.lost = task.lost_event(lease_id)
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
        self._task.keep(self)

    async def refresh(self, *, timeout: float | None = None) -> int:
        """Renew it once; returns its new time to live. Raises LeaseNotFound."""
        self._owner.check("lease")
        try:
            return await self._runner.run(leases.renew_once(self._engine, self.id, timeout))
        except LeaseNotFound:
            self.let_go()
            raise

    async def info(self, *, keys: bool = False, timeout: float | None = None) -> LeaseInfo:
        """The remaining time, and the attached keys."""
        plan = leases.time_to_live(self._engine, self.id, timeout, keys=keys)
        return await self._runner.run(plan)

    def let_go(self) -> None:
        """Stop renewing it; it counts as lost. Its keys stay until it expires."""
        if not self.inherited:
            self._task.forget(self)
            self.lost.set()

    async def revoke(self, *, timeout: float | None = None) -> None:
        """Revoke it, which deletes its keys; raises LeaseNotFound."""
        self._owner.check("lease")
        plan = leases.revoke(self._engine, self.id, timeout)
        # Mark it lost first: another client may get its lock before the response arrives.
        self.let_go()
        await self._runner.run(plan)

    async def __aenter__(self) -> Self:
        self.keep_alive()
        return self

    async def __aexit__(self, *_: object) -> None:
        if not self.inherited:
            with contextlib.suppress(LeaseNotFound):
                await self.revoke()

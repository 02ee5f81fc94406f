"""The task that renews leases."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Final

from pykvd.client.errors import ClientClosed
from pykvd.client.runtime.forking import PerProcess
from pykvd.client.services.renewal_attempts import RENEWAL_MIN
from pykvd.common.weak import WeakValues

if TYPE_CHECKING:
    from pykvd.client.aio.runner import Runner
    from pykvd.client.services.leases import Keeper

DELAY: Final = 0.02
"""Seconds until the renewal task is started or woken for a new lease.

Most locks are released sooner, and so never need the task.
"""


class Renewer(PerProcess):
    """Renews the leases of a client. The task runs only while there is a lease to renew."""

    def __init__(self, runner: Runner, keeper: Keeper) -> None:
        self._runner = runner
        self._keeper = keeper
        self.renewed_until = keeper.renewed_until
        self.is_overdue = keeper.is_overdue
        super().__init__()

    def _begin(self) -> None:
        self._keeper.clear()
        self._lost: WeakValues[int, asyncio.Event] = WeakValues()
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._new: dict[int, asyncio.TimerHandle] = {}
        """For each new lease's id, the timer that wakes the renewal task after `DELAY` seconds."""

    def lost_event(self, lease_id: int) -> asyncio.Event:
        """The `lost` event, which all `Lease` objects with this id share."""
        self._check_process()
        event = self._lost.get(lease_id)
        # If this id's `lost` event is already set, it belongs to an earlier lease that was lost. A
        # new lease may reuse the id, so give it a new event.
        if event is None or event.is_set():
            event = self._lost[lease_id] = asyncio.Event()
        return event

    def keep(self, lease_id: int, ttl: int, lost: asyncio.Event, since: float) -> None:
        """Renew a lease from now on; its time to live counts from `since`."""
        self._keeper.add(lease_id, ttl, lost.set, since)
        if lease_id not in self._new:
            self._new[lease_id] = asyncio.get_running_loop().call_later(DELAY, self._tell, lease_id)

    def forget(self, lease_id: int) -> None:
        """Stop renewing a lease."""
        self._keeper.remove(lease_id)
        if timer := self._new.pop(lease_id, None):
            timer.cancel()
        self._changed.set()

    async def close(self) -> None:
        """Stop the task."""
        self._check_process()
        self._keeper.closed = True
        for timer in self._new.values():
            timer.cancel()
        task = self._task
        if task is not None and not task.done():
            task.cancel()
            await asyncio.wait([task])

    def _tell(self, lease_id: int) -> None:
        self._new.pop(lease_id, None)
        self._changed.set()
        if self._task is None or self._task.done():
            self._start()

    def _start(self, pause: float = 0) -> None:
        self._task = asyncio.get_running_loop().create_task(self._run(pause), name="pykvd-leases")

    async def _run(self, pause: float) -> None:
        try:
            if pause:
                await asyncio.tasks.sleep(pause)
            while (seconds := self._keeper.wait_seconds()) is not None:
                self._changed.clear()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(seconds):
                        await self._changed.wait()
                await self._runner.run(self._keeper.renew_due())
        except ClientClosed:
            pass
        # A signal handler raises in whichever task is running, so start a new task to go on
        # renewing.
        except (Exception, KeyboardInterrupt):
            self._start(RENEWAL_MIN)
            raise

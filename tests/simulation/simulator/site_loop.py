"""The event loop of a machine of `site`, which can freeze with or without its clocks."""

from __future__ import annotations

import asyncio
from math import inf
from typing import TYPE_CHECKING, Any

from tests.simulation.simulator.loop import ProcessLoop

if TYPE_CHECKING:
    from collections.abc import Callable
    from contextvars import Context


class FreezingLoop(ProcessLoop):
    """Under SIGSTOP the clocks run on. In a paused virtual machine they may stand still."""

    _frozen_at = 0.0

    @property
    def is_frozen(self) -> bool:
        return self.alive and self.paused_until == inf

    def freeze(self) -> None:
        if not self.is_frozen:
            self._frozen_at = self._scheduler.now
            self.pause(inf)

    def wake(self, *, clocks_ran: bool) -> None:
        if not self.is_frozen:
            return
        if not clocks_ran:
            missed = self._scheduler.now - self._frozen_at
            self._offset -= missed
            self._wall_offset -= missed
        self.resume()

    def call_later(
        self,
        delay: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(self.time() + delay, callback, args, self, context)
        self._schedule(handle, delay)
        return handle

    def _schedule(self, handle: asyncio.TimerHandle, delay: float) -> None:
        offset = self._offset

        def run() -> None:
            if self._offset != offset:  # the clock has stood still meanwhile
                self._schedule(handle, handle.when() - self.time())
            elif not handle.cancelled():
                handle._run()

        self._scheduler.after(delay, lambda: handle.cancelled() or self.run(run))

"""A timer for work that is usually cancelled before it is due.

The client uses it to delay starting the thread that renews a lease or watches a lock, so that a
briefly held lease or lock needs no such thread. The timer's own thread wakes once per *tick*.
"""

from __future__ import annotations

import _thread
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Final

from pykvd.client.runtime.threads import Job

if TYPE_CHECKING:
    import threading
    from collections.abc import Callable

TICK: Final = 0.1
"""Seconds between two checks for functions that are due."""
LONGEST_DELAY: Final = 2 * TICK
IDLE_TICKS: Final = 5
"""The timer's thread ends after this many ticks in which no function was added or waiting."""


class Timer:
    """Calls each added function after one to two ticks, unless it is cancelled first.

    Adding or cancelling a call takes no lock and wakes no thread. So it costs no context switch,
    and Ctrl-C in the middle of it cannot leave a lock held.
    """

    def __init__(self, ended: threading.Event) -> None:
        """Create a timer whose thread stops when `ended` is set."""
        self._ended = ended
        self._calls: dict[object, Callable[[], None]] = {}
        self._was_used = False
        self._running = _thread.allocate_lock()
        """Held by the timer's thread while it runs, so that there is only one."""

    def add(self, call: Callable[[], None]) -> Callable[[], object]:
        """Schedule `call`, and return a function that cancels it."""
        # Do not use `call` itself as the dict key, or the returned function would refer to it. The
        # object to which `call` is bound stores that function, so they would form a cycle.
        key = object()
        self._calls[key] = call
        self._was_used = True
        # The timer's thread serves later callers too, so it must not inherit this caller's context
        # variables.
        if not (self._running.locked() or Context().run(Job(self._run).start)):
            raise RuntimeError("can't start new thread")
        return partial(self._calls.pop, key, None)

    def _run(self) -> None:
        # Look for work again after releasing `_running`. `add` starts no thread while that lock is
        # held, so a function added just before the release would otherwise never be called.
        while self._has_work() and self._running.acquire(blocking=False):
            try:
                self._tick_while_used()
            finally:
                self._running.release()

    def _has_work(self) -> bool:
        return (self._was_used or bool(self._calls)) and not self._ended.is_set()

    def _tick_while_used(self) -> None:
        idle_ticks = 0
        while idle_ticks < IDLE_TICKS:
            idle_ticks = 0 if self._has_work() else idle_ticks + 1
            self._was_used = False
            waiting = list(self._calls)
            if self._ended.wait(TICK):
                self._calls.clear()
                return
            self._make(waiting)

    def _make(self, keys: list[object]) -> None:
        for key in keys:
            if call := self._calls.pop(key, None):
                try:
                    call()
                except RuntimeError:  # `call` could not start a thread; retry at the next tick
                    self._calls[key] = call

"""The deadlines of many calls, with one timer.

Calls are stored by tick, so that a call which ends in time is removed at once. Near deadlines have
ticks of a millisecond, later ones of ten, so that the timer runs less often; the additional delay
is small beside a long wait. A deadline beyond the horizon is kept in the last slot and moved from
there later, so that the number of slots is bounded whatever timeouts clients send. Slots are dicts
used as ordered sets: calls expire in the order they came.
"""

import heapq
from collections.abc import Callable
from typing import Protocol

TICKS_PER_SECOND = 1000
#: The coarser timer resolution, in ticks per second, for deadlines more than NEAR seconds away.
COARSE_PER_SECOND = 100
NEAR = 0.1
HORIZON = 10.0
_COARSE = TICKS_PER_SECOND // COARSE_PER_SECOND

Slot = dict["Expiring", None]


class Expiring(Protocol):
    """A call whose deadline (in seconds) a `DeadlineWheel` tracks; hashed by identity."""

    deadline: float | None
    slot: Slot | None
    """The slot that holds it. Code that ends a call in time removes it from there."""

    def deadline_passed(self) -> None:
        """Handle the call's timeout; the timer wheel has already stopped tracking the call."""


class DeadlineWheel:
    """All deadlines of one server. Times are seconds on the loop's clock.

    Invariant: `_ticks` is a heap of exactly the keys of `_slots`.
    """

    __slots__ = ("_arm", "_last", "_last_begin", "_last_end", "_slots", "_ticks")

    def __init__(self, arm: Callable[[float], None]) -> None:
        """Create an empty timer wheel, which calls `arm(when)` to move its timer earlier."""
        self._slots: dict[int, Slot] = {}
        self._ticks: list[int] = []
        self._arm = arm
        # Cache the timer slot (the calls that expire at one tick) that last took a distant
        # deadline, with its time range, because consecutive calls often belong in the same slot.
        self._last: Slot = {}
        self._last_begin = self._last_end = 0.0

    def add(self, call: Expiring, deadline: float, now: float) -> None:
        """Add a call, whose `deadline_passed` is called if it is still here at `deadline`."""
        ahead = deadline - now
        if self._last_begin <= deadline < self._last_end and ahead > NEAR:
            self._last[call] = None
            call.slot = self._last
            return
        # Round the deadline up to the next tick, so that a slot never expires before its calls'
        # deadlines.
        if ahead <= NEAR:
            tick = int(deadline * TICKS_PER_SECOND) + 1
        else:
            end = deadline if ahead <= HORIZON else now + HORIZON
            tick = (int(end * COARSE_PER_SECOND) + 1) * _COARSE
        slot = self._slots.get(tick)
        if slot is None:
            slot = self._slots[tick] = {}
            heapq.heappush(self._ticks, tick)
            if self._ticks[0] == tick:
                self._arm(tick / TICKS_PER_SECOND)
        slot[call] = None
        call.slot = slot
        if NEAR < ahead <= HORIZON:
            self._last = slot
            self._last_end = tick / TICKS_PER_SECOND
            self._last_begin = self._last_end - 1 / COARSE_PER_SECOND

    def expire(self, now: float) -> float | None:
        """Notify every call whose deadline has passed; returns when to call this next, or None."""
        late: list[Expiring] = []
        # Invalidate the cached timer slot that `add` reuses, because it may be among those that
        # expire now.
        self._last_end = 0.0
        while self._ticks and self._ticks[0] / TICKS_PER_SECOND <= now:
            for call in self._slots.pop(heapq.heappop(self._ticks)):
                if call.deadline is None or call.deadline <= now:
                    call.slot = None
                    late.append(call)
                else:
                    self.add(call, call.deadline, now)
        for call in late:
            call.deadline_passed()
        # Drop the timer slots whose calls have all ended in time, as most do, so that the timer
        # does not fire for nothing.
        while self._ticks and not self._slots[self._ticks[0]]:
            del self._slots[heapq.heappop(self._ticks)]
            self._last_end = 0.0
        return self._ticks[0] / TICKS_PER_SECOND if self._ticks else None

"""Lets other tasks or greenlets run while an iterator hands out a backlog without waiting."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeVar

from pykvd.client.core.steps import Pause
from pykvd.common import clocks

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan

T = TypeVar("T")

SLICE_S: Final = 0.005
"""Seconds of one slice; the same as Python's switch interval for threads."""


class TimeSlice:
    """How long a loop over an iterator may run before it lets other tasks or greenlets run."""

    def __init__(self) -> None:
        self.end = clocks.monotonic() + SLICE_S

    def is_over(self) -> bool:
        """Whether the slice is used up, so that the consumer should call `give_way`."""
        return clocks.monotonic() > self.end

    def give_way(self) -> Plan[None]:
        """Let other tasks or greenlets run, and begin the next slice."""
        yield Pause(0)
        self.end = clocks.monotonic() + SLICE_S

    def fetching(self, plan: Plan[T]) -> Plan[T]:
        """Fetch an iterator's next items with `plan`; the wait does not use up its time slice."""
        if self.is_over():
            yield from self.give_way()
        began = clocks.monotonic()
        items = yield from plan
        self.end += clocks.monotonic() - began
        return items

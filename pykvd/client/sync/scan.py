"""The iterator that `scan` returns, which reads a range page by page."""

# Written by `make generate` from pykvd/client/aio/scan.py: change that one.

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Self

from pykvd.client.core.time_slice import TimeSlice
from pykvd.common import clocks

if TYPE_CHECKING:
    from pykvd.client.services.calls import Scan
    from pykvd.client.sync.runner import Runner
    from pykvd.client.values import KeyValue


class ScanIterator:
    """Iterates over the keys of a scan.

    It is a class, because a generator would look finished after a failure or a cancellation.
    """

    def __init__(self, runner: Runner, scan: Scan) -> None:
        self._runner = runner
        self._scan = scan
        self._page: deque[KeyValue] = deque()
        self._slice = TimeSlice()
        self._is_reading = False

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> KeyValue:
        # Let other tasks run once this iterator has used up its time slice. The test is
        # `TimeSlice.is_over` inlined, to save a function call for each key.
        if clocks.monotonic() > self._slice.end:
            self._runner.give_way(self._slice)
        while not self._page:
            self._check_idle()
            if self._scan.done:
                raise StopIteration
            try:
                self._is_reading = True
                self._page += self._runner.run(self._scan.page())
            finally:
                self._is_reading = False
        return self._page.popleft()

    def close(self) -> None:
        """End the scan early, as closing a generator would."""
        self._check_idle()
        self._scan.done = True
        self._page.clear()

    def _check_idle(self) -> None:
        if self._is_reading:
            raise RuntimeError("another caller waits for this scan already")

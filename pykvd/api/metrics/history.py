"""Snapshots of the counters that the doctor judges, so that it can tell what happened lately."""

import asyncio
import zlib
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress

from pykvd.api.metrics.exposition import Family, render
from pykvd.doctor.windows import COUNTED, ELECTION_WINDOWS, WINDOW_S, Snapshots, lengths

#: Seconds between two snapshots.
STEP_S = 5.0


class MetricsHistory:
    """Keeps snapshots of `families` for the doctor's longest window."""

    def __init__(self, families: Callable[[], Iterable[Family]]) -> None:
        self._families = families
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        # At the start all counts are 0.
        first = self._loop.time(), zlib.compress(b"")
        self._kept = deque([first], maxlen=int(ELECTION_WINDOWS * WINDOW_S / STEP_S) + 1)

    def start(self) -> None:
        """Start taking snapshots."""
        self._timer = self._loop.call_later(STEP_S, self._keep)

    def stop(self) -> None:
        """Stop taking snapshots."""
        if self._timer:
            self._timer.cancel()

    def _keep(self) -> None:
        self.start()
        with suppress(OSError):  # a late import finds no descriptor; the next snapshot makes up
            self._kept.append((self._loop.time(), zlib.compress(self._take(), 1)))

    def _take(self) -> bytes:
        # Most counters stay 0. An empty bucket is kept, since its bound tells a quantile.
        return render(
            each._replace(help="", samples=[s for s in each.samples if s[1] or "le=" in s[0]])
            for each in self._families()
            if each.name in COUNTED
        )

    def snapshots(self, window_s: float) -> Snapshots:
        """One of now, and for each length of window the newest that is as old, or the oldest."""
        now = self._loop.time()
        chosen = dict(
            next((each for each in reversed(self._kept) if now - each[0] >= age), self._kept[0])
            for age in lengths(window_s)
        )
        earlier = [(now - at, zlib.decompress(text).decode()) for at, text in chosen.items()]
        return [(0.0, self._take().decode()), *earlier]

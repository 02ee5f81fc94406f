"""Times the outstanding writes of the log and the store, and logs those that do not finish."""

from collections import deque
from collections.abc import Callable
from pathlib import Path

from pykvd.common.histogram import Histogram
from pykvd.common.logs import get_logger

#: Seconds after which an outstanding write makes `/livez` fail.
DEAD_AFTER = 20.0
#: A write to the store that hangs for this many election timeouts makes a member unready. The limit
#: is generous, since requests do not wait for the store and its commits take long under load.
STORE_STALL_ELECTION_TIMEOUTS = 3
#: The lowest rate, in bytes a second, at which a working disk copies or hashes the store.
SLOWEST_RATE = 2 << 20
#: Election timeouts after which a past disk stall counts only half in `DiskWatch.slowest`.
HALF_LIFE = 2
#: The median sync latency of the log is taken over at most this many recent samples.
SAMPLES_MAX = 15
#: With fewer samples than this, the log's sync latency counts as unknown.
SAMPLES_MIN = 5
#: Longest time, in seconds, between two log lines about the same hanging write.
SILENCE_MAX = 600.0
#: Seconds after which an unfinished write counts as stalled. That is less than a membership change
#: waits for a member's log.
STALLED_S = 1.0

_log = get_logger("disk")


class WatchedFile:
    """Times the outstanding write of one file: the log or the store.

    `writing` returns a number for its oldest unfinished write (0 for none), and the bytes of long
    jobs ahead of it. The time that those may take does not count as waiting.
    """

    def __init__(
        self,
        name: str,
        path: Callable[[], Path],
        writing: Callable[[], tuple[int, int]],
        limit: float,
    ) -> None:
        self.name = name
        #: Seconds for which the file's oldest unfinished write has been outstanding.
        self.wait = 0.0
        #: The number of writes that were outstanding for `limit` seconds or more.
        self.stalls = 0
        self._path = path
        self._writing = writing
        self._write = 0
        self._age = 0.0
        self._limit = self._log_at = limit

    def tick(self, elapsed: float) -> None:
        """Update the age of the file's unfinished write by `elapsed` seconds, and log a stall."""
        write, ahead = self._writing()
        if write and write == self._write:
            self._age += elapsed
            self._waited(max(self.wait, self._age - ahead / SLOWEST_RATE))
            return
        if self.wait >= self._limit:
            _log.info(f"the write to the {self.name} has finished", **self._fields())
        self._write = write
        self._log_at = self._limit
        self.wait = self._age = 0.0

    def outstanding(self) -> float:
        """Return the seconds that the file's oldest write has waited; 0 if it just finished."""
        return self.wait if self._writing()[0] == self._write else 0.0

    @property
    def is_stalled(self) -> bool:
        """Whether a write has been outstanding for STALLED_S."""
        return self.outstanding() >= STALLED_S

    def _waited(self, wait: float) -> None:
        # Count each stall once, when its wait passes the limit.
        if self.wait < self._limit <= wait:
            self.stalls += 1
        self.wait = wait
        if wait >= self._log_at:
            self._log_at += min(wait, SILENCE_MAX)
            _log.warn(f"slow disk: a write to the {self.name} has not finished", **self._fields())

    def _fields(self) -> dict[str, object]:
        return {"path": self._path(), "waited": f"{self.wait:.1f}s"}

    def trouble(self, limit: float) -> str:
        """Describe the file's unfinished write if it has waited `limit` seconds; else empty."""
        if self.wait < limit:
            return ""
        return (
            f"a write to the {self.name} in {self._path()} has waited {self.wait:.1f}s for the disk"
        )


class DiskWatch:
    """Tracks the stalls and sync latency of a member's log and store, for health and leadership.

    `syncs` times log syncs, and `timeout` is the election timeout. `bulk_writes` counts the
    finished slices of the member's own bulk work.
    """

    def __init__(
        self,
        log: WatchedFile,
        store: WatchedFile,
        syncs: Histogram,
        timeout: float,
        bulk_writes: Callable[[], int],
    ) -> None:
        self.log = log
        self.store = store
        #: The longest recent wait for a write of the log or the store, in seconds.
        self.slowest = 0.0
        self._timeout = timeout
        self._syncs = syncs
        self._counted = (0, 0.0)
        self._bulk_writes = bulk_writes
        self._bulk_counted = bulk_writes()
        self._samples: deque[float] = deque(maxlen=SAMPLES_MAX)

    def tick(self, elapsed: float) -> None:
        """Check the log and the store for stalls, `elapsed` seconds after the last check."""
        self.log.tick(elapsed)
        self.store.tick(elapsed)
        faded = self.slowest * 0.5 ** (elapsed / (HALF_LIFE * self._timeout))
        self.slowest = max(faded, self.log.wait, self.store.wait)
        count = sum(self._syncs.counts)
        total = self._syncs.sum
        if count > self._counted[0]:
            # Skip a log sync that waited behind the member's own bulk writes: it does not show how
            # fast the disk is.
            if (bulk := self._bulk_writes()) == self._bulk_counted:
                self._samples.append((total - self._counted[1]) / (count - self._counted[0]))
            self._counted = (count, total)
            self._bulk_counted = bulk

    @property
    def sync(self) -> float | None:
        """The median of recent syncs of the log, in seconds; None if there were too few."""
        count = len(self._samples)
        return sorted(self._samples)[count // 2] if count >= SAMPLES_MIN else None

    @property
    def stalled(self) -> bool:
        """Whether a write of the log or the store has been outstanding for an election timeout."""
        return max(self.log.wait, self.store.wait) >= self._timeout

    def unready(self) -> str:
        """Describe a disk stall for which clients should use another member; else empty."""
        return self.log.trouble(self._timeout) or self.store.trouble(
            STORE_STALL_ELECTION_TIMEOUTS * self._timeout
        )

    def dead(self) -> str:
        """Describe a disk stall for which the process should be restarted; else empty."""
        return self.log.trouble(DEAD_AFTER) or self.store.trouble(DEAD_AFTER)

"""When the next log and the next snapshot are due. Times are monotonic seconds."""

import math

#: The share of --backup-lag after which changes are archived; the rest is a reserve for a slower
#: upload.
LAG_SHARE = 0.8
#: The time between two checks of the archive as a multiple of the lag, and its bounds in seconds.
CHECK_LAGS = 3
CHECK_MIN_S = 1.0
CHECK_MAX_S = 60.0


class Schedule:
    """When a leader's next log and snapshot are due, by --backup-lag and --backup-every.

    Both are due at first.
    """

    def __init__(self, lag_s: float, every_s: float) -> None:
        self._lag_s = lag_s
        self._every_s = every_s
        self.log_due = self.snapshot_due = 0.0
        #: A snapshot that only closes a gap in the archive waits until this time, so that such
        #: snapshots take at most half of the time.
        self.rest_until = 0.0
        self._snapshot_ended = 0.0
        #: While the logs catch up after a slow snapshot: the seconds that the last log's upload
        #: took. Otherwise 0.
        self._round_s = 0.0

    @property
    def is_catching_up(self) -> bool:
        """Whether archiving still lags after a slow snapshot upload, but less with each upload."""
        return bool(self._round_s)

    def logged(self, started: float, now: float) -> None:
        """Schedule the next log, now that the changes up to `started` are archived."""
        took = now - started
        interval = self._lag_s * LAG_SHARE
        self.log_due = started + max(interval - took, interval / 4)
        if started >= self._snapshot_ended:
            self._round_s = took if self._lag_s < took < self._round_s else 0.0

    def found_snapshot(self, taken: float) -> None:
        """Schedule the next snapshot, given the time at which the newest was `taken`."""
        self.snapshot_due = taken + self._every_s

    def took_snapshot(self, started: float, now: float) -> None:
        """Schedule the next snapshot, after one was uploaded from `started` until `now`."""
        self.found_snapshot(started)
        self._snapshot_ended = now
        self.rest_until = now + (now - started)
        self._round_s = math.inf if now - started > self._lag_s else 0.0

"""Why watches have ended: counts for the metrics, and a bounded number of log lines."""

from enum import Enum

from pykvd.common import clocks
from pykvd.common.logs import get_logger

#: Each reason for cancelling a watch is logged at most LINES times in PERIOD_S seconds, because any
#: client can cause these log lines.
LINES = 10
PERIOD_S = 60.0
KEY_BYTES = 128

_log = get_logger("watch")


class Reason(Enum):
    """Why a watch was cancelled or refused; the values label the metric."""

    CLIENT = "client"
    STREAM_CLOSED = "stream_closed"
    COMPACTED = "compacted"
    AUTH = "auth"
    CORRUPT = "corrupt"
    INVALID = "invalid"


class Cancellations:
    """Counts a member's cancelled watches by reason, and logs a limited number of them."""

    def __init__(self) -> None:
        self.counts = dict.fromkeys(Reason, 0)
        self._lines: dict[Reason, int] = {}
        self._period_end = 0.0

    def note(self, reason: Reason, count: int, remote: str, user: str, key: bytes) -> None:
        """Count and log `count` cancelled watches of one stream; `key` is the first watch's key."""
        self.counts[reason] += count
        if (now := clocks.monotonic()) >= self._period_end:
            self._lines = {}
            self._period_end = now + PERIOD_S
        lines = self._lines[reason] = self._lines.get(reason, 0) + 1
        if lines <= LINES:
            is_usual = reason in {Reason.CLIENT, Reason.STREAM_CLOSED}
            (_log.debug if is_usual else _log.info)(
                "cancelled a watch",
                reason=reason.value,
                remote=remote,
                user=user,
                key=key[:KEY_BYTES],
                watches=count,
                total=self.counts[reason],
            )

"""Logs slow requests, and keeps the most recent of them for the `Overview.Slow` call."""

from collections import Counter, deque
from time import time_ns
from typing import Final, NamedTuple

from pykvd.common.clocks import perf_counter
from pykvd.common.logs import get_logger

#: The most lines about slow requests per second for one connection, so that it cannot crowd out the
#: others.
LINES_PER_CLIENT: Final = 10
#: The most lines about slow requests per second for all connections together.
LINES_PER_SECOND: Final = 100
#: The number of recent slow requests that a member remembers.
KEPT: Final = 500

_log = get_logger("apply")


class LineBudget:
    """Limits log lines to a number per second, and counts those that are left out."""

    def __init__(self) -> None:
        self._until = 0.0
        self._written: Counter[str] = Counter()
        self._total = 0
        self._missed = 0

    def take(self, peer: str) -> bool:
        """Return whether the rate limit allows another log line about this client, and count it."""
        now = perf_counter()
        if now >= self._until:
            self._until = now + 1.0
            self._total = 0
            self._written.clear()
        if self._total >= LINES_PER_SECOND or self._written[peer] >= LINES_PER_CLIENT:
            self._missed += 1
            return False
        self._total += 1
        self._written[peer] += 1
        return True

    def missed(self) -> dict[str, object]:
        """Return a log field with the number of lines left out since the last line, if any."""
        count, self._missed = self._missed, 0
        return {"lines_not_written": count} if count else {}


class SlowRequest(NamedTuple):
    """One slow request: those fields of `pykvdpb.SlowRequest` that the serving member knows."""

    address: str
    user: str
    method: str
    request: str
    request_bytes: int
    response_bytes: int
    took_us: int
    status: str


class SlowLog:
    """Logs and remembers the requests that took more than `limit` seconds from arrival to end."""

    def __init__(self, limit: float) -> None:
        self.limit = limit
        self.budget = LineBudget()
        #: The recent slow requests, oldest first, each with its arrival in nanoseconds since the
        #: epoch.
        self.last: deque[tuple[int, SlowRequest]] = deque(maxlen=KEPT)

    def write(self, slow: SlowRequest, steps: dict[str, float] | None = None) -> None:
        """Log and remember a slow request; `steps` says where its time went.

        The caller has taken a line from `budget` before.
        """
        begun = time_ns() - slow.took_us * 1000
        self.last.append((begun, slow))
        fields: dict[str, object] = {
            "start time": f"{begun / 1e9:.6f}",
            "time spent": f"{slow.took_us / 1e6:.6f}s",
            "remote": slow.address,
            "user": slow.user,
            "response type": slow.method,
            "request count": 1,
            "request size": slow.request_bytes,
            "response size": slow.response_bytes,
            "request content": slow.request,
            "status": slow.status,
        }
        if steps:
            fields["steps"] = {name: f"{seconds:.6f}s" for name, seconds in steps.items()}
        _log.warn("request stats", **fields, **self.budget.missed())

"""The log of slow requests, and the last of them for `Overview.Slow`."""

from collections import Counter, deque
from time import time_ns
from typing import Final, NamedTuple

from pykvd.common.clocks import perf_counter
from pykvd.common.logs import get_logger

#: Log lines per second for one connection, so that it cannot crowd out the others, and in all.
LINES_PER_CLIENT: Final = 10
LINES_PER_SECOND: Final = 100
#: Slow requests that a member remembers.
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
        """Whether one more line about this client may be written."""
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
        """A field with the number of lines left out since the last one, if any."""
        count, self._missed = self._missed, 0
        return {"lines_not_written": count} if count else {}


class SlowRequest(NamedTuple):
    """The fields of `pykvdpb.SlowRequest` that one member knows."""

    address: str
    user: str
    method: str
    request: str
    request_bytes: int
    response_bytes: int
    took_us: int
    status: str


class SlowLog:
    """Requests that took more than `limit` seconds from their arrival to their end."""

    def __init__(self, limit: float) -> None:
        self.limit = limit
        self.budget = LineBudget()
        #: With the time of their arrival, in nanoseconds since the epoch; the oldest first.
        self.last: deque[tuple[int, SlowRequest]] = deque(maxlen=KEPT)

    def write(self, slow: SlowRequest, steps: dict[str, float] | None = None) -> None:
        """Log a request for which `budget` had a line; `steps` says where its time went."""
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

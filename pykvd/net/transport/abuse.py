"""Budgets for requests that cost the server more than the client.

These are too frequent pings (counted as grpc-go does), streams opened and reset (CVE-2023-44487,
and streams that the client makes the server reset, CVE-2025-8671), and frames without content.
"""

from typing import Final

from pykvd.net.transport.cutoffs import Limit
from pykvd.net.transport.frames import ErrorCode, Http2ConnectionError
from pykvd.net.transport.limits import Limits

#: The flood limit allows this many frames without request content (such as WINDOW_UPDATE) for each
#: open stream, because honest clients send bursts of them when they read or close all their streams
#: at once.
IDLE_FRAMES_PER_STREAM: Final = 4
#: The count of frames without content falls by this much at each tick, so that the pings of several
#: days do not add up to the limit.
IDLE_FRAMES_PER_TICK: Final = 10


class LimitExceededError(Http2ConnectionError):
    """A client has exceeded a limit that ends its connection."""

    def __init__(self, limit: Limit, debug: str) -> None:
        super().__init__(ErrorCode.ENHANCE_YOUR_CALM, debug)
        self.limit = limit


class AbuseGuard:
    """Counts a connection's pings, resets and empty frames; too many raise LimitExceededError."""

    __slots__ = (
        "_last_ping_at",
        "_limits",
        "_ping_strikes",
        "_resets_left",
        "_resets_refilled_at",
        "data_sent",
        "idle_frames",
        "most_streams",
    )

    def __init__(self, limits: Limits, now: float) -> None:
        self._limits = limits
        self._ping_strikes = 0
        self._last_ping_at: float | None = None
        self._resets_left = float(limits.reset_burst)
        self._resets_refilled_at = now
        self.idle_frames = 0
        """Frames without content since the last one with some; the connection resets it to 0."""
        self.most_streams = 0
        """The most streams that were open at a time."""
        self.data_sent = False
        """Set when HEADERS or DATA are sent: allows the next ping, and forgets earlier ones."""

    def count_idle_frame(self) -> None:
        """Count a frame that carries no request content; too many raise LimitExceededError."""
        self.idle_frames += 1
        most = max(self._limits.max_idle_frames, IDLE_FRAMES_PER_STREAM * self.most_streams)
        if self.idle_frames > most:
            raise LimitExceededError(Limit.IDLE_FRAMES, "too many frames without work")

    def tick(self) -> None:
        """Lower the count of frames without content a little, so that rare frames never add up."""
        self.idle_frames = max(0, self.idle_frames - IDLE_FRAMES_PER_TICK)

    def count_reset(self, now: float) -> None:
        """Count a stream that the client reset, or that was reset for its error."""
        limits = self._limits
        refill = (now - self._resets_refilled_at) * limits.resets_per_second
        self._resets_refilled_at = now
        self._resets_left = min(float(limits.reset_burst), self._resets_left + refill) - 1.0
        if self._resets_left < 0.0:
            raise LimitExceededError(Limit.RESETS, "too many stream resets")

    def count_ping(self, now: float, *, streams_open: bool) -> None:
        """Count a PING if it came too soon after the last one, without data sent in between."""
        limits = self._limits
        previous = self._last_ping_at
        self._last_ping_at = now
        if self.data_sent:
            self.data_sent = False
            self._ping_strikes = 0
            return
        least = limits.keepalive_min_time if streams_open else limits.keepalive_min_time_idle
        if previous is None or now - previous >= least:
            return
        self._ping_strikes += 1
        if self._ping_strikes > limits.ping_strikes:
            raise LimitExceededError(Limit.PINGS, "too_many_pings")

"""Logs and counts the connections that a limit has ended."""

from enum import StrEnum
from typing import Final

from pykvd.common.clocks import monotonic
from pykvd.common.logs import get_logger

#: The most ended connections that are logged per second; further connections are only counted.
LINES_PER_SECOND: Final = 100

_log = get_logger("transport")


class Limit(StrEnum):
    """A limit that ends connections, as logs and metrics name it (docs/limits.md)."""

    CONNECTIONS = "connections"
    HANDSHAKE = "handshake"
    MEMORY = "memory"
    HEADERS = "headers"
    BODY = "body"
    RESETS = "resets"
    IDLE_FRAMES = "idle-frames"
    PINGS = "pings"
    KEEPALIVE = "keepalive"
    SLOW_REQUEST = "slow-request"
    UNREAD_ANSWER = "unread-answer"
    IDLE = "idle"


class Cutoffs:
    """Logs and counts the connections of one process that were ended for exceeding a limit."""

    def __init__(self) -> None:
        self.counts: dict[str, int] = {each.value: 0 for each in Limit}
        self._until = 0.0
        self._written = self._missed = 0

    def note(self, peer: str, limit: Limit, reason: str) -> None:
        """Record that the connection of `peer` ends."""
        self.counts[limit] += 1
        if (now := monotonic()) >= self._until:
            self._until = now + 1.0
            self._written = 0
        self._written += 1
        if self._written > LINES_PER_SECOND:
            self._missed += 1
            return
        missed = {"lines_not_written": self._missed} if self._missed else {}
        self._missed = 0
        write = _log.info if limit is Limit.IDLE else _log.warn
        write("a limit has ended a connection", remote=peer, limit=limit, reason=reason, **missed)

"""Connection timeouts and error texts, for the blocking and the asyncio transport."""

from __future__ import annotations

from typing import Final, NamedTuple

from pykvd.common.clocks import Duration, in_seconds
from pykvd.net.transport.keepalive import KeepAlive
from pykvd.net.transport.limits import Limits

CLOSED: Final = "the client is closed"
GONE: Final = "the connection was lost"
SILENT: Final = "the server does not answer"

KEEPALIVE_PAUSE: Final = 1.0
"""Seconds between keepalive checks."""
DOUBT_AFTER: Final = 0.25
"""A connection takes no new calls after a call has waited this many seconds in silence."""
READ_BYTES: Final = 1 << 18
"""The most bytes that are read at once."""


class Times(NamedTuple):
    """The timeouts of a connection, in seconds."""

    dial: Duration = 3.0
    """Timeout for connecting to one server, with the handshake; then another one is tried.

    The DNS look-up before it gets the same time. A slower look-up goes on in the background, for
    the next attempt.
    """
    keepalive_interval: Duration = 10.0
    """Silence, while calls are open, after which a PING asks whether the server is still there.

    Servers end connections that are pinged more often than every five seconds.
    """
    keepalive_timeout: Duration = 5.0
    """Timeout for the answer to a PING; then the connection counts as lost."""

    def keepalive(self) -> KeepAlive:
        """Create the keepalive state of one connection."""
        return KeepAlive(
            Limits(
                keepalive_interval=in_seconds(self.keepalive_interval),
                keepalive_timeout=in_seconds(self.keepalive_timeout),
            )
        )

"""Connection timeouts and error texts, for the blocking and the asyncio transport."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.client.runtime.log import logger
from pykvd.common import clocks
from pykvd.common.clocks import Duration, in_seconds
from pykvd.common.status import Code
from pykvd.net.transport.keepalive import KeepAlive
from pykvd.net.transport.limits import Limits

if TYPE_CHECKING:
    from pykvd.net.transport.client_call import Call

CLOSED: Final = "the client is closed"
GONE: Final = "the connection was lost"
REPLACED: Final = "the connection was replaced"
SILENT: Final = "the server does not answer"
NO_RESPONSE: Final = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED)
"""The codes of a call that may have reached no server."""

KEEPALIVE_PAUSE: Final = 1.0
"""Seconds between keepalive checks."""
DOUBT_AFTER: Final = 0.25
"""A call that times out within this many seconds says nothing about its connection.

After a longer silence, calls dial anew until anything arrives on the old connection.
"""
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

    Servers end connections that are pinged more often than every five seconds, by default. Each
    time that happens, the client doubles the interval for that endpoint.
    """
    keepalive_timeout: Duration = 5.0
    """Timeout for the response to a PING; then the connection counts as lost."""

    def keepalive(self) -> KeepAlive:
        """Create the keepalive state of one connection."""
        return KeepAlive(
            Limits(
                keepalive_interval=in_seconds(self.keepalive_interval),
                keepalive_timeout=in_seconds(self.keepalive_timeout),
            )
        )


def seems_congested(started: float, answered_start: float) -> bool:
    """Whether a new connection is worth one dial, after the call begun at `started` has timed out.

    Behind a load balancer a new connection may take another path. Late bytes do not clear the old
    one, because a congested path delivers them too. Only the response to a later call does;
    `answered_start` is when the call began that was answered last.

    No call should wait for that dial. On a slow link the wait would use up the call's time, and its
    timeout would cause the next dial. The dial begins with the next call. If the connection is
    still silent then, that call dials anyway.
    """
    return answered_start < started < clocks.monotonic() - DOUBT_AFTER


def was_left_waiting(call: Call) -> bool:
    """Whether a call still waited for a free stream when its connection was replaced."""
    return not call.opened and call.text == REPLACED


def with_fewer_pings(times: Times, endpoint: str) -> Times:
    """The times for the next connections to a server that has said `too_many_pings`.

    gRPC requires twice the interval (gRFC A8, client-side keepalive).
    """
    # Double the interval that was really in effect: pings are never sent more often than every
    # `KEEPALIVE_PAUSE`, however short the configured interval is.
    interval = 2 * max(in_seconds(times.keepalive_interval), KEEPALIVE_PAUSE)
    logger().warning(
        "%s ended a connection for too many pings; the keepalive interval is now %g s",
        endpoint,
        interval,
    )
    return times._replace(keepalive_interval=interval)

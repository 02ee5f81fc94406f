"""The HTTP server: the connections that listeners hand over, and one timer for their limits."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from email.utils import formatdate
from time import time
from typing import TYPE_CHECKING

from pykvd.common import memory
from pykvd.net.http.connection import HttpConnection
from pykvd.net.http.limits import HttpLimits
from pykvd.net.http.stream import HttpStream
from pykvd.net.transport.budget import MemoryBudget
from pykvd.net.transport.scheduler import Scheduler
from pykvd.net.transport.server import DRAIN_POLL_S, FAREWELL_S

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.net.http.exchange import Exchange
    from pykvd.net.http.message import Head, Response
    from pykvd.net.transport.request import RequestHead

_logger = logging.getLogger("pykvd.http")

MAX_TICK_S = 1.0
"""Longest time between two checks of timeouts; four fit into the shortest timeout."""


class HttpServer:
    """Serves one application on the sockets that `transport.Server` gives it (`transport.Http`).

    `application` begins the response of an exchange; `refusal` makes the response to an invalid or
    failed request from a status, a text, and the head if there is one.
    """

    def __init__(
        self,
        application: Callable[[Exchange], None],
        refusal: Callable[[int, str, Head | None], Response],
        limits: HttpLimits | None = None,
        budget: MemoryBudget | None = None,
        scheduler: Scheduler | None = None,
    ) -> None:
        self.application = application
        self.refusal = refusal
        self.limits = limits or HttpLimits()
        loop = asyncio.get_running_loop()
        self.time = loop.time
        self.scheduler = scheduler or Scheduler()
        self.draining = False
        self.budget = budget or MemoryBudget()
        self._connections: dict[HttpConnection, None] = {}
        self._empty = asyncio.Event()
        self._empty.set()
        self._timer: asyncio.TimerHandle | None = None
        self._second = 0
        self._date = ""
        limits = self.limits
        shortest = min(
            limits.head_timeout,
            limits.body_timeout,
            limits.idle_timeout,
            limits.write_timeout,
            limits.half_closed_timeout,
            limits.linger,
        )
        self._tick_seconds = min(MAX_TICK_S, shortest / 4)

    @property
    def connections(self) -> int:
        """Open connections."""
        return len(self._connections)

    @property
    def date(self) -> str:
        """The text of the `Date` header (RFC 9110 6.6.1)."""
        now = int(time())
        if now != self._second:
            self._second = now
            self._date = formatdate(now, usegmt=True)
        return self._date

    def make_protocol(self, peer: str) -> asyncio.Protocol:
        """Make the asyncio protocol that serves HTTP/1.1 on one client socket."""
        return HttpConnection(self, peer)

    def open_stream(self, head: RequestHead) -> None:
        """Serve a request on HTTP/2 that is not a gRPC call."""
        head.open = HttpStream
        head.target = self

    def serve(self, exchange: Exchange) -> None:
        """Pass a request to the application; a handler's exception is logged and becomes a 500."""
        try:
            self.application(exchange)
        except Exception:  # noqa: BLE001 - `explain` logs it
            head = exchange.head
            text = memory.explain(_logger, f"the handler of {head.method} {head.target} failed")
            if exchange.started:
                exchange.abort()
            else:
                exchange.respond(self.refusal(500, text, head))

    async def drain(self, timeout: float) -> None:  # noqa: ASYNC109 - the contract's name
        """Stop gracefully: end idle connections and endless streams, and wait `timeout` at most.

        Responses that are unfinished after `timeout` seconds are aborted. Clients without a request
        have `FAREWELL_S` seconds to disconnect.
        """
        self.draining = True
        for connection in list(self._connections):
            connection.drain()
        farewell = self.time()
        deadline = farewell + timeout
        while self._connections and self.time() < min(deadline, farewell + FAREWELL_S):
            if any(connection.answering for connection in self._connections):
                farewell = self.time()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._empty.wait(), DRAIN_POLL_S)
        await self.close()

    async def close(self) -> None:
        """Abort all connections, and return when they are closed."""
        self.draining = True
        for connection in list(self._connections):
            connection.cut()
        await self._empty.wait()

    # The methods that each `HttpConnection` calls on its server.

    def admit(self, connection: HttpConnection) -> None:
        """Register a connection."""
        self._connections[connection] = None
        self._empty.clear()
        if self._timer is None:
            self._tick()

    def forget(self, connection: HttpConnection) -> None:
        """Remove a closed connection."""
        self._connections.pop(connection, None)
        if not self._connections:
            self._empty.set()

    def _tick(self) -> None:
        self._timer = None
        now = self.time()
        for connection in list(self._connections):
            connection.tick(now)
        if self._connections:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(self._tick_seconds, self._tick)

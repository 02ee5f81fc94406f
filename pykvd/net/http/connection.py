"""One socket that speaks HTTP/1.1: requests are served one after the other, in order."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Protocol, cast

from pykvd.common.steps import REQUESTS_SLICE_S
from pykvd.net.http.exchange import Exchange, Site
from pykvd.net.http.message import Head, Headers, Response, render_head
from pykvd.net.http.parser import BadRequestError, RequestParser
from pykvd.net.transport.cutoffs import Limit
from pykvd.net.transport.delivery import undelivered

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from pykvd.net.transport.budget import MemoryBudget
    from pykvd.net.transport.scheduler import Scheduler

_CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
_BODILESS = frozenset({204, 304})
#: Maps the HTTP status of a refused request to the limit that the request has exceeded.
_LIMITS = {408: Limit.SLOW_REQUEST, 413: Limit.BODY, 431: Limit.HEADERS, 503: Limit.MEMORY}


class ConnectionOwner(Site, Protocol):
    """The methods and attributes of the HTTP server that its connections use."""

    draining: bool
    budget: MemoryBudget
    scheduler: Scheduler
    time: Callable[[], float]

    def admit(self, connection: HttpConnection) -> None:
        """Register a connection."""

    def forget(self, connection: HttpConnection) -> None:
        """Remove a closed connection."""


class HttpConnection(asyncio.Protocol):
    """Serves the HTTP/1.1 requests of one client socket, and enforces their timeouts.

    Invariant: while `_exchange` is set no further request is begun; input that comes early waits in
    the parser, and above a bound in the kernel.
    """

    def __init__(self, server: ConnectionOwner, peer: str) -> None:
        self.congested = False
        self.peer = peer
        #: The headers of the last request, from which the scheduler learns which user to charge for
        #: this connection's time.
        self.metadata: Mapping[str, str] = {}
        self.common_name = ""
        self.secure = False
        self._server = server
        self._limits = server.limits
        self._parser = RequestParser(server.limits)
        self._transport: asyncio.Transport
        self._exchange: Exchange | None = None
        self._on_input: Callable[[], bool] | None = None
        self._keep_alive = True
        self._closing = False
        self._has_served = False
        self._half_closed = False
        self._serving = False
        self._reading_paused = False
        self.noted = False
        self._kept = self._passed_on = 0
        self._deadline: float | None = None
        self._expected: tuple[bool, bool] | None = None
        self._unsent_before = 0
        #: Used during shutdown: whether the client still waits for a response that will end by
        #: itself, unlike a watch.
        self._owes_response = False

    @property
    def unsent(self) -> int:
        """The number of written bytes that the kernel has not accepted yet."""
        return self._transport.get_write_buffer_size()

    # The methods of asyncio.Protocol, which the event loop calls.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the new socket with the server."""
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(
            high=self._limits.high_water, low=self._limits.low_water
        )
        self.secure = transport.get_extra_info("ssl_object") is not None
        self._server.admit(self)
        self._watch_input()

    def data_received(self, data: bytes) -> None:
        """Pass received bytes to the parser, and serve the requests that are complete."""
        if self._closing:
            return
        self._parser.feed(data)
        self._serve()
        if (
            self._busy or self._serving
        ) and self._parser.buffered > self._limits.max_pipelined_bytes:
            self._reading_paused = True
            self._transport.pause_reading()
        if self.noted or not self._parser.idle or self.congested:
            self._server.budget.note(self)

    @property
    def held(self) -> int:
        """The bytes of an incomplete request, and of responses that the client has not read."""
        if self._closing:
            return 0
        return self._parser.held + self.unsent + self._kept

    @property
    def progress(self) -> int:
        """A number that changes whenever the client reads bytes of a long response."""
        return self._passed_on - self.unsent

    def let_go(self, reason: str) -> None:
        """Free memory: refuse an incomplete request, or disconnect a client in mid-response."""
        if self._busy:
            self._cut_for(Limit.MEMORY, reason)
        else:
            self._refuse(BadRequestError(503, reason))

    def eof_received(self) -> bool:
        """Handle the client's half-close: respond to its requests, but end streamed responses."""
        self._half_closed = True
        exchange = self._exchange
        if not (self._busy or self._serving) or self._closing or self.secure:
            return False
        if exchange is not None and exchange.started:
            exchange.gone()
            return False
        self._set_deadline(self._limits.half_closed_timeout)
        return True

    def pause_writing(self) -> None:
        """Note that the client reads slowly."""
        self.congested = True
        self._server.budget.note(self)
        self._unsent_before = self.unsent
        self._set_deadline(self._limits.write_timeout)

    def resume_writing(self) -> None:
        """Resume sending and serving: the client has read enough of its buffered output."""
        self.congested = False
        if self._closing:
            return
        if self._exchange is None:
            self._expected = None
            self._resume_reading()
            self._serve()
            return
        if not self._half_closed:
            self._deadline = None
        if self._exchange.on_writable is not None:
            self._exchange.on_writable()

    def connection_lost(self, exc: Exception | None) -> None:
        """Abandon the current response, because the socket is closed."""
        del exc
        self._closing = True
        self._server.budget.forget(self)
        self._server.forget(self)
        exchange = self._exchange
        self._exchange = None
        self._on_input = None
        if exchange is not None:
            exchange.gone()

    def _serve(self) -> None:
        """Serve the buffered requests, for as long as each gets its response immediately.

        When the server is busy, the scheduler shares its time among the clients. No request is
        begun while the client does not read its responses.
        """
        if self._serving:
            return
        self._serving = True
        scheduler = self._server.scheduler
        if not scheduler.busy:
            started = scheduler.clock()
            self._serve_until(started + REQUESTS_SLICE_S)
            scheduler.spend(scheduler.clock() - started)
        if self._serving:
            scheduler.submit(self, self._serve_until)

    def _serve_until(self, until: float) -> bool:
        """Serve buffered requests until the time `until`; returns whether work is left."""
        while not self._busy and not self._closing and self._serve_one():
            if not self._busy and self._server.scheduler.clock() > until:
                return True
        while self._on_input and not (self._closing or self.congested) and self._on_input():
            if self._server.scheduler.clock() > until:
                return True
        self._serving = False
        if not self._busy:
            self._resume_reading()
        return False

    @property
    def _busy(self) -> bool:
        return self._exchange is not None or self.congested

    def _serve_one(self) -> bool:
        try:
            request = self._parser.next()
        except BadRequestError as error:
            self._refuse(error)
            return False
        if request is None:
            if self._half_closed:
                self._close()
                return False
            if self._parser.take_continue():
                self._transport.write(_CONTINUE)
            self._watch_input()
            return False
        self._handle(*request)
        return True

    def _handle(self, head: Head, body: bytes) -> None:
        self._has_served = True
        self.metadata = head.headers
        self._expected = None
        self._deadline = None
        last = self._server.draining or (self._half_closed and self._parser.idle)
        self._keep_alive = head.keep_alive and not last
        self._exchange = Exchange(self, head, body)
        self._server.serve(self._exchange)

    def _refuse(self, error: BadRequestError) -> None:
        """Send an error for an invalid request, if the client speaks HTTP at all, and close."""
        if limit := _LIMITS.get(error.status):
            self.note_cutoff(limit, error.message)
        if error.head is None and not self._has_served and not self._parser.speaks_http:
            self.cut()
            return
        self._keep_alive = False
        response = self._server.refusal(error.status, error.message, error.head)
        self._write_response(response)
        self._close()

    # The methods through which an `Exchange` sends its response.

    def answer(self, response: Response, extra: Headers) -> None:
        """Send a whole response, `extra` headers first, and continue with the next request."""
        exchange = self._exchange
        assert exchange is not None
        self._write_response(response, extra, head_only=exchange.head.method == "HEAD")
        self._finish()

    def _write_response(
        self, response: Response, extra: Headers = (), *, head_only: bool = False
    ) -> None:
        status, headers, body = response
        data = render_head(status, extra + headers) + self._common_headers()
        if status in _BODILESS:
            data += b"\r\n"
        else:
            data += b"Content-Length: %d\r\n\r\n" % len(body)
        self._transport.write(data if head_only else data + body)

    def hold(self, size: int) -> None:
        """Charge `size` bytes, which the handler keeps for the response, to the memory budget."""
        self._kept = size
        self._server.budget.note(self)

    def begin(self, status: int, headers: Headers) -> None:
        """Send the status line and headers of a streamed response."""
        assert self._exchange is not None
        if self._exchange.head.version == "1.0":
            # HTTP/1.0 has no chunked encoding, so only closing the connection can end the body.
            self._keep_alive = False
        if self._half_closed:
            # The client may have left, and a watch without events would never notice.
            self._set_deadline(self._limits.half_closed_timeout)
        self._transport.write(render_head(status, headers) + self._common_headers() + b"\r\n")

    def send(self, data: bytes) -> None:
        """Send a part of a streamed response."""
        self._passed_on += len(data)
        self._transport.write(data)

    def end(self, last: bytes) -> None:
        """End a streamed response and continue with the next request."""
        if last:
            self._transport.write(last)
        self._finish()

    def _common_headers(self) -> bytes:
        text = f"Date: {self._server.date}\r\n"
        if not self._keep_alive:
            text += "Connection: close\r\n"
        elif self._exchange is not None and self._exchange.head.version == "1.0":
            text += "Connection: keep-alive\r\n"
        return text.encode()

    def _finish(self) -> None:
        self._exchange = None
        self._kept = 0
        if not self._keep_alive or self._server.draining:
            self._close()
            return
        if self.congested:
            return
        self._resume_reading()
        if not self._parser.idle or self._half_closed:
            self._serve()
        else:
            self._expected = None
            self._set_deadline(self._limits.idle_timeout)

    def _resume_reading(self) -> None:
        if self._reading_paused:
            self._reading_paused = False
            self._transport.resume_reading()

    # The methods below serve an upgraded protocol (WebSocket), which lasts as long as the upgrade
    # request.

    @property
    def max_body_bytes(self) -> int:
        """The size limit of a request body, which also applies to a WebSocket message."""
        return self._limits.max_body_bytes

    def switch(self, headers: Headers, on_input: Callable[[], bool]) -> None:
        """Switch the protocol with a 101 response, and let `on_input` read all further input.

        Whenever this client is served, `on_input` is called until it returns False.
        """
        self._transport.write(render_head(101, headers) + b"\r\n")
        self._keep_alive = False
        self._on_input = on_input

    def read(self, size: int) -> bytes:
        """Take up to `size` bytes of raw input, after an upgrade to WebSocket."""
        data = self._parser.take_raw(size)
        if not data:
            self._resume_reading()
        return data

    def wake(self) -> None:
        """Let the upgraded protocol (WebSocket) process its input, though none is new."""
        self._serve()

    # Closing the connection.

    def _close(self) -> None:
        """Close the socket once the client has the response, or after `linger` in any case.

        Our side is closed first, and further input is read and dropped: closing a socket with
        unread input resets it, and the client might lose the response.
        """
        self._closing = True
        if self._half_closed or not self._transport.can_write_eof():
            self._transport.close()
            self._set_deadline(self._limits.write_timeout)
            return
        self._resume_reading()
        self._transport.write_eof()
        self._set_deadline(self._limits.linger if not self.unsent else self._limits.write_timeout)

    @property
    def answering(self) -> bool:
        """While the server stops: whether a response has not reached the client yet."""
        if self._exchange is not None and not self._exchange.done:
            return True
        return self._owes_response and undelivered(self._transport) > 0

    def cut(self) -> None:
        """Close the socket at once, dropping unsent data."""
        self._closing = True
        self._transport.abort()

    def note_cutoff(self, limit: Limit, reason: str) -> None:
        """Log and count that a limit ends the connection."""
        self._server.budget.cutoffs.note(self.peer, limit, reason)

    def _cut_for(self, limit: Limit, reason: str) -> None:
        self.note_cutoff(limit, reason)
        self.cut()

    def drain(self) -> None:
        """Prepare for the server's stop: close now if idle, else after the current response."""
        if self._exchange is None:
            self._owes_response = undelivered(self._transport) > 0
            if not self._closing:
                self._close()
        elif self._exchange.on_drain is None:
            self._owes_response = True
        else:
            self._exchange.on_drain()

    def _watch_input(self) -> None:
        """Set the timeout for the next input: a request, its headers or its body."""
        state = (self._parser.idle, self._parser.in_body)
        if state == self._expected:
            # Empty lines, or more bytes of the same headers or body, do not extend the timeout.
            return
        self._expected = state
        idle, in_body = state
        limits = self._limits
        if idle:
            self._set_deadline(limits.idle_timeout if self._has_served else limits.head_timeout)
        else:
            self._set_deadline(limits.body_timeout if in_body else limits.head_timeout)

    def _set_deadline(self, seconds: float) -> None:
        self._deadline = self._server.time() + seconds

    def tick(self, now: float) -> None:
        """Enforce the client's timeouts."""
        if self._deadline is None or now < self._deadline:
            return
        unsent = self.unsent
        if unsent and unsent < self._unsent_before:
            # The client is slow but still reads, so the write timeout starts again.
            self._unsent_before = unsent
            self._set_deadline(self._limits.write_timeout)
        elif unsent:
            self._cut_for(Limit.UNREAD_ANSWER, "the client does not read its answer")
        elif self._closing:
            self.cut()
        elif self._exchange:
            self._cut_for(Limit.UNREAD_ANSWER, "the client has closed its side before the answer")
        elif self._parser.idle:
            self._cut_for(Limit.IDLE, "no request has come")
        else:
            self._refuse(BadRequestError(408, "the request came too slowly"))

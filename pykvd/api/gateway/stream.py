"""Streams: JSON objects in the body, one line of JSON for each message of the service."""

from __future__ import annotations

import asyncio
from functools import partial
from operator import methodcaller
from typing import TYPE_CHECKING, Final

from pykvd.api.gateway.context import SUCCESS_HEADERS, CallContext
from pykvd.api.gateway.errors import http_status, stream_error
from pykvd.api.v3.calls import BaseStream
from pykvd.common.status import Code, RpcError
from pykvd.common.steps import GATEWAY_SLICE_S
from pykvd.net.http import Response
from pykvd.net.transport.stream_calls import STOPPED_TEXT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from pykvd.api.gateway.codec import Codec
    from pykvd.net.transport import StreamReceiver

#: Without this header, nginx holds a stream's messages back until they fill a buffer.
_STREAM_HEADERS: Final = (*SUCCESS_HEADERS, ("X-Accel-Buffering", "no"))


class GatewayStream(BaseStream):
    """A streaming call of any kind whose responses are sent over HTTP.

    All requests are in the body, so the client's side is closed once they are read. On a WebSocket
    they come by `add` instead, and `on_hungry` is called when the stream can take more. The
    response head is sent with the first message, so that an earlier failure can still set the
    status.
    """

    def __init__(
        self, context: CallContext, codec: Codec, on_hungry: Callable[[], None] | None
    ) -> None:
        super().__init__(context)
        self._context = context
        self._exchange = exchange = context.exchange
        self._codec = codec
        self._on_hungry = on_hungry
        self._feeding = self._half_closed = False
        exchange.on_gone = self.cancel
        exchange.on_writable = self._writable
        context.follow(self)

    @property
    def buffered(self) -> int:
        """The number of written bytes that the client has not read yet."""
        return self._exchange.buffered

    @property
    def congested(self) -> bool:
        """Whether the client reads too slowly to be sent more now."""
        return self._exchange.congested

    def send(self, message: bytes) -> None:
        """Send one message to the client as a line of JSON."""
        if not self.done:
            self._context.counts.sent += 1
            self._exchange.begin(200, _STREAM_HEADERS)
            self._exchange.write(b'{"result":' + self._codec.convert(message) + b"}\n")

    def _send_end(self, error: RpcError | None) -> None:
        exchange = self._exchange
        line = stream_error(error.code, error.message) if error else b""
        if exchange.started:
            exchange.write(line)
            exchange.end()
        elif error:
            exchange.respond(Response(http_status(error.code), SUCCESS_HEADERS[:1], line))
        else:
            exchange.respond(Response(200, SUCCESS_HEADERS, line))

    def resume_reading(self) -> None:
        """Pass the client's queued requests to the service again."""
        self._paused = False
        self._feed()

    @property
    def hungry(self) -> bool:
        """Whether the service has received all queued requests and is ready for more."""
        return not (self._requests or self._waits)

    def add(self, requests: Iterable[bytes]) -> None:
        """Queue the client's requests and pass them to the service as it accepts them."""
        self._requests += requests
        self._feed()

    def _feed(self) -> None:
        if self._feeding:
            return
        self._feeding = True
        loop = asyncio.get_running_loop()
        end = loop.time() + GATEWAY_SLICE_S
        while self._requests and not self._waits:
            if loop.time() > end:
                loop.call_soon(self._feed_on)
                return
            request = self._requests.popleft()
            self._context.counts.received += 1
            self._tell(methodcaller("message_received", request))
        self._feeding = False
        if self._on_hungry is not None:
            if self.hungry:
                self._on_hungry()
        elif not self._requests and not self._half_closed and not self.done:
            self._half_closed = True
            self._tell(methodcaller("half_closed"))

    def _feed_on(self) -> None:
        self._feeding = False
        self._feed()

    @property
    def _waits(self) -> bool:
        """Whether to wait for the service or the client before passing on more."""
        return self._paused or self.done or self._exchange.congested

    def _tell(self, event: Callable[[StreamReceiver], None]) -> None:
        if self._receiver is not None:
            self._guarded(partial(event, self._receiver))

    def _writable(self) -> None:
        if not self.done:
            self._tell(methodcaller("writable"))
            self._feed()

    def drain(self) -> None:
        """End the stream, because the server stops."""
        self.refuse(RpcError(Code.UNAVAILABLE, STOPPED_TEXT))

"""Calls on a WebSocket, as in etcd: a request in each message, a message for each response."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.api.gateway.errors import error_response
from pykvd.common.status import Code, RpcError
from pykvd.net.transport.stream_calls import STOPPED_TEXT

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.api.gateway.stream import GatewayStream
    from pykvd.net.http import Exchange
    from pykvd.net.http.websocket import WebSocket

    #: Parses JSON, and calls back with the requests or the error, now or later.
    Parser = Callable[[bytes, Callable[[list[bytes] | RpcError], None]], None]


class SocketCall:
    """Passes the messages of a socket to `stream`, or begins a call with the first by `start`."""

    def __init__(
        self,
        socket: WebSocket,
        parse: Parser,
        start: Callable[[Exchange, list[bytes] | RpcError], None],
        stream: GatewayStream | None,
    ) -> None:
        self._socket, self._parse, self._stream = socket, parse, stream
        self._start = None if stream else start
        self._parsing = False
        socket.on_message, socket.waits = self._received, self._waits
        if stream is None:
            socket.exchange.on_drain = self._drain

    def _waits(self) -> bool:
        return self._parsing or (self._stream is not None and not self._stream.hungry)

    def _received(self, message: bytes) -> None:
        # Like further objects in a body, further messages of a single request are ignored.
        if self._stream or self._start:
            self._parsing = True
            self._parse(message, self._parsed)

    def _parsed(self, requests: list[bytes] | RpcError) -> None:
        self._parsing = False
        exchange, start, self._start = self._socket.exchange, self._start, None
        if start:
            exchange.on_drain = None
            start(exchange, requests)
        elif self._stream and isinstance(requests, RpcError):
            self._stream.refuse(requests)
        elif self._stream and not isinstance(requests, RpcError):
            self._stream.add(requests)
        self._socket.wake()

    def _drain(self) -> None:
        self._socket.exchange.respond(error_response(Code.UNAVAILABLE, STOPPED_TEXT))

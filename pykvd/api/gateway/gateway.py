"""Passes HTTP requests below `/v3/` to the handlers of their RPCs."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.api.gateway.codec import Codec, JsonError, codec, load
from pykvd.api.gateway.context import CallContext
from pykvd.api.gateway.errors import error_response
from pykvd.api.gateway.routes import OLD_PREFIXES, PREFIX, ROUTES, find_method
from pykvd.api.gateway.stream import GatewayStream
from pykvd.api.gateway.unary import GatewayCall
from pykvd.common import memory
from pykvd.common.etcd.methods import FINITE_STREAMS
from pykvd.common.status import Code, RpcError
from pykvd.common.threads import ThreadPool
from pykvd.net.transport.grpc import message_too_large
from pykvd.net.transport.stream_calls import STOPPED_TEXT

if TYPE_CHECKING:
    from collections.abc import Mapping

    from pykvd.net.http import Exchange, Handler
    from pykvd.net.http.websocket import WebSocket
    from pykvd.net.transport import StreamHandler, UnaryHandler
    from pykvd.net.transport.statistics import Counters, MethodCounters

    Parser = Callable[[bytes, Callable[[list[bytes] | RpcError], None]], None]

#: A body above this size is parsed in a thread: JSON takes twenty times as long as the same
#: protobuf.
LARGE_BODY_BYTES: Final = 32 << 10

_Parsed = list[bytes] | RpcError
_Reader = Callable[[bytes], _Parsed]
_Starter = Callable[["Exchange", list[bytes]], object]


class _Route(NamedTuple):
    """The functions that parse the requests of one gRPC method and start its calls.

    `open` exists for methods with many requests, and starts a call before the first.
    """

    read: _Reader
    start: _Starter
    open: Callable[[Exchange, list[bytes], Callable[[], None]], GatewayStream] | None


class _Kind(NamedTuple):
    """What all gateway calls of one method share: response codec, counters and flags."""

    replies: Codec
    counts: MethodCounters
    timed: bool
    is_finite_stream: bool


class Gateway:
    """Serves `POST` and WebSockets below `/v3/` with the gRPC handlers and all their checks.

    `max_message_bytes` bounds a request as it does for gRPC. Calls are counted in `counters` like
    those of a listener; with `timed`, their latency is recorded too.
    """

    def __init__(
        self,
        unary: Mapping[str, UnaryHandler],
        streams: Mapping[str, StreamHandler],
        *,
        max_message_bytes: int,
        counters: Counters,
        timed: bool = False,
    ) -> None:
        self._max_message_bytes = max_message_bytes
        self._reader = ThreadPool(1, "gateway-reader")
        self._handlers: dict[str, Handler] = {}
        for path, (service, name) in ROUTES.items():
            method = find_method(service, name)
            grpc_path = f"/{service}/{name}"
            replies = codec(method.output_type)
            counts = counters.of_method(grpc_path)
            kind = _Kind(replies, counts, timed, is_finite_stream=grpc_path in FINITE_STREAMS)
            start: _Starter
            opener = None
            if grpc_path in unary:
                start = partial(_start_unary, unary[grpc_path], kind)
            elif grpc_path in streams:
                start = opener = partial(_start_stream, streams[grpc_path], kind)
            else:
                start = partial(_unimplemented, f"unknown service {service}")
            read = partial(self._read, codec(method.input_type), method.client_streaming)
            route = _Route(read, start, opener if method.client_streaming else None)
            self._handlers[path] = partial(self._serve, route)

    def routes(self) -> dict[str, Handler]:
        """The handlers by path, for the application of a listener."""
        routes: dict[str, Handler] = dict(self._handlers)
        for prefix in OLD_PREFIXES:
            for path, handler in self._handlers.items():
                routes[prefix + path.removeprefix(PREFIX)] = handler
            routes[prefix] = _unknown_path
        routes[PREFIX] = _unknown_path
        return routes

    def close(self) -> None:
        """Stop the thread that reads large bodies."""
        self._reader.shutdown(wait=False, cancel_futures=True)

    def _serve(self, route: _Route, exchange: Exchange) -> None:
        if exchange.head.headers.get("upgrade", "").lower() == "websocket":
            self._serve_socket(route, exchange)
        elif exchange.head.method != "POST":
            exchange.respond(_METHOD_NOT_ALLOWED)
        else:
            self._parse(route.read, exchange.body, partial(_start, route.start, exchange))

    def _serve_socket(self, route: _Route, request: Exchange) -> None:
        # The WebSocket code is imported only when needed, because few clients use it.
        from pykvd.net.http.websocket import accept  # noqa: PLC0415

        socket = accept(request)
        if socket is None:
            return
        stream = route.open(socket.exchange, [], socket.wake) if route.open else None
        SocketCall(socket, partial(self._parse, route.read), partial(_start, route.start), stream)

    def _parse(self, read: _Reader, text: bytes, then: Callable[[_Parsed], None]) -> None:
        """Parse a JSON body and pass its requests, or the error, to `then`.

        A small body is parsed at once, a large one in a thread.
        """
        if len(text) <= LARGE_BODY_BYTES:
            then(read(text))
            return

        def parsed(reading: asyncio.Future[_Parsed]) -> None:
            # Do nothing if the parsing was cancelled, which happens when the gateway is closed
            # while this request body still waits for the parser thread.
            if not reading.cancelled():
                is_short = memory.note(reading.exception(), "a large request was not read")
                then(RpcError(Code.UNKNOWN, memory.TEXT) if is_short else reading.result())

        loop = asyncio.get_running_loop()
        loop.run_in_executor(self._reader, read, text).add_done_callback(parsed)

    def _read(self, requests: Codec, many: bool, body: bytes) -> _Parsed:
        """Convert a JSON body to serialized protobuf requests: one, or with `many` all of them."""
        messages = []
        try:
            for value in load(body):
                message = requests.parse(value).SerializeToString()
                if len(message) > self._max_message_bytes:
                    return message_too_large(len(message), self._max_message_bytes)
                messages.append(message)
                if not many:
                    # Further JSON objects in the body of a single request are ignored, as by
                    # grpc-gateway.
                    return messages
        except JsonError as error:
            return RpcError(Code.INVALID_ARGUMENT, str(error))
        return messages if many else [b""]


def _start(start: _Starter, exchange: Exchange, requests: _Parsed) -> None:
    """Begin the call, if its requests are valid and its client is still there."""
    if isinstance(requests, RpcError):
        exchange.respond(error_response(requests.code, requests.message))
    elif not exchange.done:
        # Free the request body, because a stream may last long.
        exchange.body = b""
        start(exchange, requests)


def _start_unary(
    handler: UnaryHandler, kind: _Kind, exchange: Exchange, messages: list[bytes]
) -> None:
    call = GatewayCall(CallContext(exchange, kind.counts, timed=kind.timed), kind.replies)
    if not call.done:
        call.run(handler, messages[0])


def _start_stream(
    handler: StreamHandler,
    kind: _Kind,
    exchange: Exchange,
    messages: list[bytes],
    on_hungry: Callable[[], None] | None = None,
) -> GatewayStream:
    context = CallContext(exchange, kind.counts, timed=kind.timed)
    stream = GatewayStream(context, kind.replies, on_hungry)
    if not stream.done:
        exchange.on_drain = None if kind.is_finite_stream else stream.drain
        stream.start(handler)
        stream.add(messages)
    return stream


def _unimplemented(text: str, exchange: Exchange, messages: list[bytes]) -> None:
    del messages
    exchange.respond(error_response(Code.UNIMPLEMENTED, text))


def _unknown_path(exchange: Exchange) -> None:
    exchange.respond(_NOT_FOUND)


_NOT_FOUND = error_response(Code.NOT_FOUND, "Not Found")
_METHOD_NOT_ALLOWED = error_response(
    Code.UNIMPLEMENTED, "Method Not Allowed", status=405, extra=(("Allow", "POST"),)
)


class SocketCall:
    """Carries one gRPC call of the JSON gateway over a WebSocket.

    Its messages go to `stream`; without a stream, the first message begins a call through `start`.
    """

    def __init__(
        self,
        socket: WebSocket,
        parse: Parser,
        start: Callable[[Exchange, list[bytes] | RpcError], None],
        stream: GatewayStream | None,
    ) -> None:
        self._socket = socket
        self._parse = parse
        self._stream = stream
        self._start = None if stream else start
        self._parsing = False
        socket.on_message = self._received
        socket.waits = self._waits
        if stream is None:
            socket.exchange.on_drain = self._drain

    def _waits(self) -> bool:
        return self._parsing or (self._stream is not None and not self._stream.hungry)

    def _received(self, message: bytes) -> None:
        # A method that takes a single request ignores further WebSocket messages, like further
        # objects in a body.
        if self._stream or self._start:
            self._parsing = True
            self._parse(message, self._parsed)

    def _parsed(self, requests: list[bytes] | RpcError) -> None:
        self._parsing = False
        exchange = self._socket.exchange
        start = self._start
        self._start = None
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

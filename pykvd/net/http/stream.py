"""Requests on HTTP/2 that are not gRPC calls, as from browsers over TLS and `curl --http2`.

The same application serves them as those of HTTP/1.1; `pykvd.net.transport` handles frames,
windows and header compression.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.net.http.exchange import Exchange
from pykvd.net.http.message import Head, body_too_large, decode_path
from pykvd.net.transport import frames, grpc
from pykvd.net.transport.frames import ErrorCode
from pykvd.net.transport.stream import Http2Stream

if TYPE_CHECKING:
    from pykvd.net.http.exchange import Site
    from pykvd.net.http.message import Headers, Response
    from pykvd.net.transport.connection import ServerConnection
    from pykvd.net.transport.request import RequestHead

_MAX_BLOCK_BYTES: Final = 16_384
#: An oversized request body is still read, up to this multiple of the size limit, before the error
#: is sent. If the stream ended earlier, clients would report a failed connection instead of the
#: error.
_DRAIN_FACTOR: Final = 16
_BODILESS: Final = frozenset({204, 304})


class HttpStream(Http2Stream):
    """One non-gRPC request on HTTP/2, and its response; `head.target` is the HTTP server."""

    __slots__ = (
        "_body",
        "_exchange",
        "_is_endless",
        "_kept",
        "_received",
        "_request",
        "_served",
        "_server",
        "congested",
    )

    def __init__(
        self, connection: ServerConnection, stream_id: int, head: RequestHead, timeout: str | None
    ) -> None:
        super().__init__(connection, stream_id)
        self.congested = False
        self._server: Site = head.target
        self._request = _make_head(head, timeout)
        self._body = bytearray()
        self._received = self._kept = 0
        #: The exchange is kept only until its response is complete, because the exchange refers
        #: back to this stream.
        self._exchange: Exchange | None = None
        self._served = self._is_endless = False

    # The methods through which an `Exchange` sends its response.

    @property
    def peer(self) -> str:
        """The client's address."""
        return self.connection.peer

    @property
    def secure(self) -> bool:
        """Whether the request came through TLS."""
        return self.connection.secure

    @property
    def unsent(self) -> int:
        """Bytes held back by the client's windows or a full socket."""
        return self.queued_bytes

    def answer(self, response: Response, extra: Headers) -> None:
        """Send a whole response, with the `extra` headers in front of its own."""
        self._exchange = None
        status, headers, body = response
        if status not in _BODILESS:
            headers = (*headers, ("Content-Length", str(len(body))))
        if not body or self._request.method == "HEAD":
            self._send_head(status, extra + headers, end=True)
        elif self._send_head(status, extra + headers, end=False):
            self.send_data(b"", body)
            self.send_trailers(b"")

    def hold(self, size: int) -> None:
        """Charge `size` bytes, which the handler keeps for the response, to the memory budget."""
        self.connection.queued_bytes += size - self._kept
        self._kept = size

    def begin(self, status: int, headers: Headers) -> None:
        """Send the status and headers of a streamed response."""
        self._send_head(status, headers, end=False)

    def send(self, data: bytes) -> None:
        """Send a part of a streamed response."""
        if self._kept:
            self.connection.passed_on += len(data)
        self.send_data(b"", data)
        if self.queued_bytes > self._server.limits.high_water:
            self.congested = True

    def end(self, last: bytes) -> None:
        """End a streamed response."""
        self._exchange = None
        del last
        self.hold(0)
        self.send_trailers(b"")

    def cut(self) -> None:
        """Abort the response by resetting the stream."""
        self.hold(0)
        if not self.released:
            self.connection.reset_stream(self, ErrorCode.INTERNAL_ERROR)

    def _send_head(self, status: int, headers: Headers, *, end: bool) -> bool:
        """Send the response's head; returns False if it is too large."""
        block = grpc.literal_field(b":status", b"%d" % status)
        for name, value in (*headers, ("Date", self._server.date)):
            block += grpc.literal_field(name.lower().encode(), value.encode("latin-1", "replace"))
        if len(block) > _MAX_BLOCK_BYTES:
            self.cut()
            return False
        self.connection.append_headers(self.stream_id, block, end_stream=end)
        if end:
            self.connection.finish_stream(self)
        return True

    def _end(self) -> None:
        """End the response with END_STREAM on an empty DATA frame, as there are no trailers."""
        self.connection.append(
            frames.frame_header(0, frames.DATA, frames.END_STREAM, self.stream_id)
        )
        self.connection.finish_stream(self)

    # The hooks that the HTTP/2 connection calls on its streams.

    def data_received(self, buffer: bytes, start: int, stop: int, ended: bool) -> None:
        """Gather the body; serve the request when it is complete.

        A body that is too large is read to its end, within limits, before it is refused: clients
        treat the early end of a stream as a failure of the connection.
        """
        if self._served:
            return
        size = stop - start
        connection = self.connection
        if size and not self._received:
            connection.note_begun(self)
        held = connection.buffered_request_bytes + size
        self._received += size
        limit = self._server.limits.max_body_bytes
        if self._received <= limit and held <= connection.limits.max_buffered_request_bytes:
            self._body += memoryview(buffer)[start:stop]
            connection.buffered_request_bytes = held
            if ended and self._length_differs():
                connection.fault_stream(self, ErrorCode.PROTOCOL_ERROR)
            elif ended:
                self._server.serve(self._make_exchange(bytes(self._body)))
            return
        self._drop_body()
        self._received = max(self._received, limit + 1)
        if ended or self._received > _DRAIN_FACTOR * limit:
            refusal = self._server.refusal(413, body_too_large(limit), self._request)
            self._make_exchange(b"").respond(refusal)

    def _length_differs(self) -> bool:
        """Whether the body's length differs from that in the headers (RFC 9113 8.1.1)."""
        length = self._request.headers.get("content-length")
        return length is not None and length.lstrip("0") != str(self._received).lstrip("0")

    def _make_exchange(self, body: bytes) -> Exchange:
        self._drop_body()
        self._served = True
        self._exchange = exchange = Exchange(self, self._request, body)
        return exchange

    def _drop_body(self) -> None:
        self.connection.buffered_request_bytes -= len(self._body)
        self._body.clear()

    @property
    def held(self) -> int:
        """The bytes of queued output, of an incomplete body, and of what the handler keeps."""
        return super().held + len(self._body) + self._kept

    @property
    def has_begun(self) -> bool:
        """Whether a part of the body has arrived, even if it was dropped as too large."""
        return self._received > 0

    @property
    def missing(self) -> int:
        """The bytes of the body that have yet to arrive, according to Content-Length."""
        length = self._request.headers.get("content-length", "")
        if not (length.isascii() and length.isdigit() and len(length) < 10):
            return super().missing
        return max(0, min(int(length), self._server.limits.max_body_bytes) - self._received)

    @property
    def answered(self) -> bool:
        """Whether the response has begun."""
        return self._served and (self._exchange is None or self._exchange.started)

    def give_up(self, reason: str) -> None:
        """Free memory: refuse an incomplete request, or reset a stream that is being served."""
        if not self._served:
            refusal = self._server.refusal(503, reason, self._request)
            self._make_exchange(b"").respond(refusal)
        else:
            self.connection.reset_stream(self, ErrorCode.ENHANCE_YOUR_CALM)
            self.aborted()

    def output_drained(self) -> None:
        """Notify a handler that waits until it can send again."""
        if self.congested and self.queued_bytes <= self._server.limits.low_water:
            self.congested = False
            if self._exchange is not None and self._exchange.on_writable is not None:
                self._exchange.on_writable()

    def server_stops(self) -> bool:
        """End the response if it is endless; returns whether the stopping server must wait."""
        exchange = self._exchange
        if exchange is not None and exchange.on_drain is not None:
            self._is_endless = True
            exchange.on_drain()
        return not self._is_endless

    def deadline_passed(self) -> None:
        """Do nothing: the handler enforces the deadline of a request that is not gRPC."""

    def aborted(self) -> None:
        """Handle a reset by the client, or a lost connection."""
        self._drop_body()
        self.hold(0)
        exchange, self._exchange = self._exchange, None
        if exchange is not None:
            exchange.gone()


def _make_head(head: RequestHead, timeout: str | None) -> Head:
    headers: dict[str, str] = {}
    for name, value, _ in head.fields:
        name = "host" if name == ":authority" else name
        if name[0] != ":":
            headers[name] = f"{headers[name]}, {value}" if name in headers else value
    if timeout is not None:
        headers["grpc-timeout"] = timeout
    path, query = decode_path(head.path)
    return Head(head.method, head.path, path, query, headers, "2")

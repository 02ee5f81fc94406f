"""A WebSocket (RFC 6455) on an HTTP/1.1 connection; wsproto reads and writes its frames."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from wsproto import ConnectionType, events
from wsproto.connection import Connection
from wsproto.frame_protocol import CloseReason
from wsproto.utilities import generate_accept_token

from pykvd.net.http.connection import HttpConnection
from pykvd.net.http.exchange import Exchange
from pykvd.net.http.message import Head, Headers, Response, text_response
from pykvd.net.transport.cutoffs import Limit

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

VERSION: Final = "13"
#: The most bytes of input that are decoded at once. The rest stays in the HTTP connection's buffer,
#: which is bounded.
READ_BYTES: Final = 16 << 10
#: A valid Sec-WebSocket-Key header: sixteen bytes in base64.
_KEY: Final = re.compile(r"[A-Za-z0-9+/]{22}==")
#: Browsers cannot set headers on a WebSocket. So, as with etcd, they send the auth token by
#: offering two subprotocols: `Bearer` and the token.
_BEARER: Final = "Bearer"


def accept(request: Exchange) -> WebSocket | None:
    """Complete a WebSocket handshake; for an invalid handshake, send 400 and return None."""
    head = request.head
    connection = request.channel
    options = {each.strip() for each in head.headers.get("connection", "").lower().split(",")}
    if (
        isinstance(connection, HttpConnection)
        and (head.method, head.version) == ("GET", "1.1")
        and "upgrade" in options
        and head.headers.get("sec-websocket-version") == VERSION
        and _KEY.fullmatch(head.headers.get("sec-websocket-key", ""))
    ):
        return WebSocket(request, connection)
    request.add_headers((("Sec-WebSocket-Version", VERSION),))
    request.respond(text_response(400, "This is no valid handshake of a WebSocket.\n"))
    return None


class WebSocket:
    """An open WebSocket, which sends each line of `exchange`'s response as a text message.

    It is the `Channel` of `exchange`. The handler assigns:

    - on_message: gets each whole message of the client.
    - waits: says whether no message is wanted now; call `wake` when that changes.
    """

    def __init__(self, request: Exchange, connection: HttpConnection) -> None:
        self.on_message: Callable[[bytes], None] = lambda _: None
        self.waits: Callable[[], bool] = lambda: False
        self.wake = connection.wake
        self.peer = connection.peer
        self.secure = connection.secure
        self._request = request
        self._connection = connection
        self._limit = connection.max_body_bytes
        self._frames = Connection(ConnectionType.SERVER)
        self._events: Iterator[events.Event] = iter(())
        self._message = bytearray()
        self._held = 0
        self._in_line = False
        self.exchange = Exchange(self, self._open(request.head), b"")
        request.started = True
        request.on_gone = self._gone
        request.on_writable = self._writable
        request.on_drain = self._drain

    def _open(self, head: Head) -> Head:
        """Accept the WebSocket handshake; return the head of an equivalent POST for the handler."""
        proof = generate_accept_token(head.headers["sec-websocket-key"].encode()).decode()
        handshake: Headers = (
            ("Upgrade", "websocket"),
            ("Connection", "Upgrade"),
            ("Sec-WebSocket-Accept", proof),
        )
        headers = dict(head.headers)
        first, _, token = headers.get("sec-websocket-protocol", "").partition(",")
        if first.strip() == _BEARER:
            handshake += (("Sec-WebSocket-Protocol", _BEARER),)
            headers["authorization"] = token.strip()
        self._connection.metadata = headers
        self._connection.switch(handshake, self._take_event)
        return replace(head, method="POST", version="websocket", headers=headers)

    def _take_event(self) -> bool:
        """Handle one frame or a part of it; returns whether more may follow."""
        if self._request.done or self.waits():
            return False
        match next(self._events, None):
            case None:
                data = self._connection.read(READ_BYTES)
                self._frames.receive_data(data)
                self._events = self._frames.events()
                return bool(data)
            case events.Message() as part:
                self._take_part(part.data, last=part.message_finished)
            case events.Ping() as ping:
                self._write(ping.response())
            case events.CloseConnection() as close:
                # wsproto also reports a broken frame as a CloseConnection event.
                self._close(close.response())
        return True

    def _take_part(self, data: str | bytes | bytearray, *, last: bool) -> None:
        self._message += data.encode() if isinstance(data, str) else data
        if len(self._message) > self._limit:
            reason = f"the limit is {self._limit} bytes"
            self._connection.note_cutoff(Limit.BODY, f"a message is too large: {reason}")
            self._close(events.CloseConnection(CloseReason.MESSAGE_TOO_BIG, reason))
        elif last:
            message, self._message = bytes(self._message), bytearray()
            self.on_message(message)
        self.hold(self._held)

    def _writable(self) -> None:
        if self.exchange.on_writable is not None:
            self.exchange.on_writable()
        self.wake()

    def _drain(self) -> None:
        if self.exchange.on_drain is not None:
            self.exchange.on_drain()

    # The `Channel` methods, through which the exchange sends its response.

    @property
    def congested(self) -> bool:
        """Whether the client reads so slowly that the handler should pause sending."""
        return self._connection.congested

    @property
    def unsent(self) -> int:
        """The bytes of the response that the kernel has not accepted yet."""
        return self._connection.unsent

    def answer(self, response: Response, extra: Headers) -> None:
        """Send the body and close; status and headers have no place in a message."""
        del extra
        if response.body:
            self.send(response.body)
        self.end(b"")

    def hold(self, size: int) -> None:
        """Charge the handler's `size` bytes and any incomplete message to the memory budget."""
        self._held = size
        self._request.hold(size + len(self._message))

    def begin(self, status: int, headers: Headers) -> None:
        """Do nothing: the WebSocket handshake has already sent the status and headers."""

    def send(self, data: bytes) -> None:
        """Send a response line as a text message; a partial line must not split a character."""
        self._in_line = not data.endswith(b"\n")
        text = data.removesuffix(b"\n").decode()
        self._write(events.TextMessage(text, message_finished=not self._in_line))

    def end(self, last: bytes) -> None:
        """End the last line and close."""
        del last
        if self._in_line:
            self.send(b"\n")
        self._close(events.CloseConnection(CloseReason.NORMAL_CLOSURE))

    def cut(self) -> None:
        """Close without a handshake."""
        self._connection.cut()

    def _write(self, event: events.Event) -> None:
        self._request.write(self._frames.send(event))

    def _close(self, event: events.CloseConnection) -> None:
        self._message.clear()
        self._write(event)
        self._gone()
        self._request.end()

    def _gone(self) -> None:
        """End the call, and drop what refers back to this socket."""
        exchange, self.exchange = self.exchange, self._request
        self.on_message = lambda _: None
        self.waits = lambda: False
        exchange.gone()

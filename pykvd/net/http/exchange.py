"""One HTTP request and its response, as a handler sees them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.net.http.limits import HttpLimits
    from pykvd.net.http.message import Head, Headers, Response
    from pykvd.net.transport.budget import MemoryBudget

_CHUNKED = ("Transfer-Encoding", "chunked")


class Channel(Protocol):
    """The HTTP/1.1 connection or HTTP/2 stream that carries an exchange's response."""

    @property
    def congested(self) -> bool:
        """Whether the client reads so slowly that the handler should pause sending."""

    @property
    def peer(self) -> str:
        """The client's address."""

    @property
    def secure(self) -> bool:
        """Whether the request came through TLS."""

    @property
    def unsent(self) -> int:
        """The bytes of the response that the kernel has not accepted yet."""

    def answer(self, response: Response, extra: Headers) -> None:
        """Send a whole response, with the `extra` headers in front of its own."""

    def hold(self, size: int) -> None:
        """Charge `size` bytes, which the handler keeps for the response, to the memory budget."""

    def begin(self, status: int, headers: Headers) -> None:
        """Send the status and headers of a streamed response."""

    def send(self, data: bytes) -> None:
        """Send a part of a streamed response."""

    def end(self, last: bytes) -> None:
        """End a streamed response; `last` has the final bytes of the chunked encoding, if any."""

    def cut(self) -> None:
        """Abort a response that has begun."""


class Site(Protocol):
    """What an HTTP/1.1 connection or HTTP/2 stream needs from the server to serve a request."""

    limits: HttpLimits
    budget: MemoryBudget
    refusal: Callable[[int, str, Head | None], Response]

    @property
    def date(self) -> str:
        """The text of the `Date` header."""

    def serve(self, exchange: Exchange) -> None:
        """Pass a request to the application, which begins the response."""


class Exchange:
    """An HTTP request in progress, through which its handler sends the response.

    Respond with one `respond`, or with `begin`, any number of `write` and `end`. The methods do
    nothing once the response is complete or the client has left. The handler may assign:

    - on_gone: called once if the client leaves before the response's end.
    - on_writable: called when a slow client reads again (see `congested`).
    - on_drain: called when the server stops; endless responses should end then.
    """

    __slots__ = (
        "_channel",
        "_chunked",
        "_extra",
        "body",
        "done",
        "head",
        "on_drain",
        "on_gone",
        "on_writable",
        "started",
    )

    def __init__(self, channel: Channel, head: Head, body: bytes) -> None:
        self.head = head
        self.body = body
        self.done = False
        self.started = False
        self.on_gone: Callable[[], object] | None = None
        self.on_writable: Callable[[], None] | None = None
        self.on_drain: Callable[[], None] | None = None
        self._channel = channel
        self._extra: Headers = ()
        self._chunked = False

    @property
    def channel(self) -> Channel:
        """The connection or stream that carries the response."""
        return self._channel

    @property
    def peer(self) -> str:
        """The client's address, as `transport.Call.peer`."""
        return self._channel.peer

    @property
    def secure(self) -> bool:
        """Whether the request came through TLS."""
        return self._channel.secure

    @property
    def buffered(self) -> int:
        """The bytes of the response that the kernel has not accepted yet."""
        return self._channel.unsent

    @property
    def congested(self) -> bool:
        """Whether the client reads slowly; then wait for `on_writable` before sending more."""
        return self._channel.congested

    def add_headers(self, headers: Headers) -> None:
        """Add headers to the response."""
        self._extra += headers

    def respond(self, response: Response) -> None:
        """Send the whole response in one piece."""
        if not self.done and not self.started:
            self.started = True
            self._finish()
            self._channel.answer(response, self._extra)

    def begin(self, status: int, headers: Headers) -> None:
        """Send the status and headers of a response of unknown length."""
        if self.done or self.started:
            return
        self.started = True
        self._chunked = self.head.version == "1.1"
        framing = (_CHUNKED,) if self._chunked else ()
        self._channel.begin(status, self._extra + headers + framing)

    def hold(self, size: int) -> None:
        """Charge `size` bytes, which the handler keeps for the response, to the memory budget."""
        if not self.done:
            self._channel.hold(size)

    def write(self, data: bytes) -> None:
        """Send some of the body, as one chunk."""
        if self.done or not data or self.head.method == "HEAD":
            return
        self._channel.send(b"%x\r\n%b\r\n" % (len(data), data) if self._chunked else data)

    def end(self) -> None:
        """End the body."""
        if not self.done:
            self._finish()
            last = b"0\r\n\r\n" if self._chunked and self.head.method != "HEAD" else b""
            self._channel.end(last)

    def abort(self) -> None:
        """Abort a response that has begun."""
        self._channel.cut()

    def gone(self) -> None:
        """Handle the client's disconnect (called by the connection)."""
        if not self.done:
            on_gone = self.on_gone
            self._finish()
            if on_gone is not None:
                on_gone()

    def _finish(self) -> None:
        self.done = True
        # The callbacks refer back to this exchange, so dropping them breaks a reference cycle.
        self.on_gone = self.on_writable = self.on_drain = None

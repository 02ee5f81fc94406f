"""One request and its answer, as a handler sees them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.net.http.limits import HttpLimits
    from pykvd.net.http.message import Head, Headers, Response
    from pykvd.net.transport.budget import MemoryBudget

_CHUNKED = ("Transfer-Encoding", "chunked")


class Channel(Protocol):
    """The HTTP/1.1 connection or HTTP/2 stream that carries an exchange's answer."""

    @property
    def congested(self) -> bool:
        """As `Exchange.congested`."""

    @property
    def peer(self) -> str:
        """As `Exchange.peer`."""

    @property
    def secure(self) -> bool:
        """As `Exchange.secure`."""

    @property
    def unsent(self) -> int:
        """As `Exchange.buffered`."""

    def answer(self, response: Response, extra: Headers) -> None:
        """Send a whole answer, with more headers in front."""

    def hold(self, size: int) -> None:
        """As `Exchange.hold`."""

    def begin(self, status: int, headers: Headers) -> None:
        """Send the head of a long answer."""

    def send(self, data: bytes) -> None:
        """Send a part of a long answer."""

    def end(self, last: bytes) -> None:
        """End a long answer with these bytes of framing."""

    def cut(self) -> None:
        """Abort an answer that has begun."""


class Site(Protocol):
    """The server's interface for a request, on HTTP/1.1 or HTTP/2."""

    limits: HttpLimits
    budget: MemoryBudget
    refusal: Callable[[int, str, Head | None], Response]

    @property
    def date(self) -> str:
        """The text of the `Date` header."""

    def serve(self, exchange: Exchange) -> None:
        """Begin the answer of an exchange."""


class Exchange:
    """A request in progress. Its methods do nothing once it is answered or the client has left.

    Answer with one `respond`, or with `begin`, any number of `write` and `end`.
    on_gone: called once if the client leaves before the answer's end.
    on_writable: called when a slow client reads again (see `congested`).
    on_drain: called when the server stops; endless answers should end then.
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
        """What carries the answer."""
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
        """Bytes of the answer that the kernel has not taken."""
        return self._channel.unsent

    @property
    def congested(self) -> bool:
        """Whether the client reads slowly; then wait for `on_writable` before sending more."""
        return self._channel.congested

    def add_headers(self, headers: Headers) -> None:
        """Add headers to the answer."""
        self._extra += headers

    def respond(self, response: Response) -> None:
        """Answer in one piece."""
        if not self.done and not self.started:
            self.started = True
            self._finish()
            self._channel.answer(response, self._extra)

    def begin(self, status: int, headers: Headers) -> None:
        """Send the head of an answer of unknown length."""
        if self.done or self.started:
            return
        self.started = True
        self._chunked = self.head.version == "1.1"
        framing = (_CHUNKED,) if self._chunked else ()
        self._channel.begin(status, self._extra + headers + framing)

    def hold(self, size: int) -> None:
        """Count `size` bytes that the handler keeps for the answer as this client's memory."""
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
        """Abort an answer that has begun."""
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
        self.on_gone = self.on_writable = self.on_drain = None  # they refer to this exchange

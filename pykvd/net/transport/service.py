"""The interface between the transport and the services.

A service names its methods by full path (`/etcdserverpb.KV/Put`) and gives one plain callable for
each. A unary handler gets a `Call` and the request bytes; a stream handler gets a `Stream` and
returns a `StreamReceiver` for the client's messages. Everything runs on the loop's thread and must
not block. Calls do not have tasks; `async_stream` is for the few methods that are easier to write
as a coroutine.

`Call` and `Stream` are Protocols, so a gateway or a test can have its own.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final, Protocol, cast

if TYPE_CHECKING:
    import asyncio

    from pykvd.net.transport.request import RequestHead

PARTS_BYTES: Final = 128 << 10
"""Buffered bytes of a `PartedCall` above which further parts should wait."""


class Caller(Protocol):
    """What is known of the client of a call."""

    @property
    def metadata(self) -> Mapping[str, str | bytes]:
        """Request metadata by lower-case name; for a repeated name the first value.

        Text is decoded as latin-1 (gRPC specifies ASCII; `encode("latin-1")` gives the original
        bytes); names that end in `-bin` map to bytes. gRPC's own headers (`grpc-*`, `te`) are left
        out.
        """

    @property
    def deadline(self) -> float | None:
        """When the client stops waiting, on the loop's clock (seconds), or None."""

    @property
    def peer(self) -> str:
        """The client's address: `127.0.0.1:4242`, `[::1]:4242` or `unix:<path or number>`."""

    @property
    def common_name(self) -> str:
        """Subject common name of the client's verified certificate; empty without one."""


class AnyCall(Caller, Protocol):
    """What unary and streaming calls have in common, for code that observes how a call ends."""

    on_end: EndListener | None
    """Called once when the call ends in any way."""

    failure: str | None
    """The service's text if it has failed the call; None if the client or the transport ended it.

    Read it only after an end with a status other than OK.
    """


class Call(AnyCall, Protocol):
    """One unary call in progress."""

    on_done: Callable[[], None] | None
    """Called once if the call ends without the handler's `reply` or `fail`.

    That is if it is cancelled, times out, or the connection is lost.
    """

    @property
    def done(self) -> bool:
        """Whether the call has a response, was cancelled, timed out, or lost its connection."""

    def reply(self, message: bytes) -> None:
        """Respond with OK and one message. Does nothing if the call is done."""

    def fail(self, code: int, message: str) -> None:
        """Respond with a status other than OK. Does nothing if the call is done."""


class PartedCall(Call, Protocol):
    """A unary call whose long reply may be sent piece by piece, as the client reads it.

    Until `end_reply` the call is not `done`; `fail` then ends it in the middle of the message.
    """

    @property
    def buffered(self) -> int:
        """The bytes of the reply that wait for the client's windows or a full socket."""

    def begin_reply(self, size: int, writable: Callable[[], None]) -> None:
        """Begin a reply of `size` bytes; `writable` is called when `buffered` has fallen enough."""

    def send_parts(self, parts: list[bytes]) -> None:
        """Queue the next bytes of the reply."""

    def end_reply(self) -> None:
        """End the reply with the status OK, after exactly `size` bytes were sent."""


def in_parts(call: Call) -> PartedCall | None:
    """Return the call as a `PartedCall` if it supports a reply in parts, else None."""
    return cast("PartedCall", call) if hasattr(type(call), "begin_reply") else None


class Stream(AnyCall, Protocol):
    """One streaming call of any kind. Methods do nothing once it is finished or closed."""

    @property
    def done(self) -> bool:
        """Whether `finish` was called, or the client, its deadline or the network ended it."""

    @property
    def buffered(self) -> int:
        """Bytes queued here because of the client's windows or a full socket.

        Other unsent bytes are in the connection's socket buffer, which `Limits.socket_buffer_bytes`
        bounds for all streams together.
        """

    @property
    def congested(self) -> bool:
        """Whether `buffered` has passed the high-water mark and `writable` was not called yet."""

    def send_headers(self) -> None:
        """Send the response headers now instead of with the first message."""

    def send(self, message: bytes) -> None:
        """Queue one message."""

    def send_shared(self, framed: bytes, count: int = 1) -> None:
        """Queue `count` messages that have their five-byte gRPC prefixes (see `frame_message`).

        Many streams may share the same object; it is never copied or changed.
        """

    def finish(self, code: int = 0, message: str = "") -> None:
        """End the call with this status after everything queued."""

    def pause_reading(self) -> None:
        """Pause reading: stop returning receive window to the client.

        Messages within the present window still arrive.
        """

    def resume_reading(self) -> None:
        """Resume reading."""


class StreamReceiver(Protocol):
    """Gets the client's messages and the end of one stream.

    Its methods are called on the loop's thread, never after `closed` or `finish`.
    """

    def message_received(self, message: bytes) -> None:
        """Handle one complete request message.

        May raise RpcError, which finishes the stream; `closed` follows.
        """

    def half_closed(self) -> None:
        """The client will send no more messages."""

    def closed(self) -> None:
        """The stream was cancelled, timed out or lost, or a method of this class raised.

        Called once, and not after `finish`.
        """

    def writable(self) -> None:
        """Called when `buffered` falls to `Limits.stream_low_water` after congestion."""


class Http(Protocol):
    """Serves clients without gRPC."""

    @property
    def connections(self) -> int:
        """The number of open HTTP sockets, which count against `Limits.max_connections`."""

    def make_protocol(self, peer: str) -> asyncio.Protocol:
        """Make the protocol for a socket without HTTP/2; `peer` as in `Call`."""

    def open_stream(self, head: RequestHead) -> None:
        """Route a non-gRPC HTTP/2 request to the HTTP server, by `head.open` and `head.target`."""


EndListener = Callable[[Any, int, int], None]
"""Takes a `Call` or `Stream` that has ended, its status code, and the size of a unary reply."""

UnaryHandler = Callable[[Call, bytes], bytes | None]
"""Returns the reply, or None if it will call `call.reply` or `call.fail` later.

May raise RpcError.
"""

StreamHandler = Callable[[Stream], StreamReceiver]
"""Starts one streaming call; may raise RpcError."""

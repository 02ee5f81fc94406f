"""A `Call` and a `Stream` of the transport's interface whose client is in the same process.

The client is the program around an embedded server, a service that is built on others, the link to
a worker, or the JSON gateway. All live on the server's loop. A callback gets the client's side:
each message, then None after the last one, or the RpcError that ended the call.
"""

from __future__ import annotations

import asyncio
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, TypeAlias, cast

from pykvd.common import memory
from pykvd.common.logs import get_logger
from pykvd.common.status import Code, RpcError
from pykvd.net.transport.grpc import unframed

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from pykvd.net.transport import Stream, StreamHandler, StreamReceiver, UnaryHandler
    from pykvd.net.transport.service import Caller, EndListener

ClientEvent: TypeAlias = bytes | RpcError | None

#: A stream counts as slow above HIGH_WATER unread bytes, and is writable again at LOW_WATER. The
#: network uses the same values (`pykvd.net.transport.Limits`).
HIGH_WATER = 1 << 20
LOW_WATER = 256 << 10

_log = get_logger("api")


class BaseCall:
    """The common part of unary and streaming calls: the caller, and the ways to end."""

    __slots__ = (
        "_caller",
        "common_name",
        "deadline",
        "done",
        "failure",
        "on_end",
        "peer",
        "release",
    )

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self.deadline = caller.deadline
        self.peer = caller.peer
        self.common_name = caller.common_name
        self.done = False
        self.failure: str | None = None
        self.on_end: EndListener | None = None
        #: Assigned by whoever started the call, to learn that it has ended and with which status
        #: code.
        self.release: Callable[[Any, int], None] | None = None

    @property
    def metadata(self) -> Mapping[str, str | bytes]:
        """The caller's metadata. It is not copied, because the gateway decodes it on demand."""
        return self._caller.metadata

    def refuse(self, error: RpcError) -> None:
        """End the call with an error that the client gets, and notify the service."""
        raise NotImplementedError

    def _end(self, code: int, size: int = 0) -> None:
        self.done = True
        if self.on_end is not None:
            self.on_end(self, code, size)
        if self.release is not None:
            self.release(self, code)

    def _guarded(self, step: Callable[[], None]) -> None:
        """Run the service's code; an exception ends the call, and the service is notified."""
        try:
            step()
        except Exception:  # noqa: BLE001 - `memory.status` logs unexpected errors
            error = RpcError(*memory.status(_log, "a handler failed"))
            self.failure = error.message
            self.refuse(error)


class LocalCall(BaseCall):
    """A unary call (`pykvd.net.transport.Call`) from a client in the same process.

    `answered` gets the response or the error; it is called once at most, on the loop.
    """

    __slots__ = ("answered", "on_done")

    def __init__(self, caller: Caller, answered: Callable[[bytes | RpcError], None]) -> None:
        super().__init__(caller)
        self.answered = answered
        self.on_done: Callable[[], None] | None = None

    def run(self, handler: UnaryHandler, request: bytes) -> None:
        """Run the service's handler; unexpected errors are handled as on the network."""
        try:
            reply = handler(self, request)
        except Exception:  # noqa: BLE001 - `memory.status` logs unexpected errors
            self.fail(*memory.status(_log, "a handler failed"))
        else:
            if reply is not None:
                self.reply(reply)

    def reply(self, message: bytes) -> None:
        """End the call successfully and pass the response to the client."""
        if not self.done:
            self._end(Code.OK, len(message))
            self.answered(message)

    def fail(self, code: int, message: str) -> None:
        """End the call with an error status and pass the error to the client."""
        if not self.done:
            self.failure = message
            self._end(code)
            self.answered(RpcError(code, message))

    def abandon(self, code: int = Code.CANCELLED) -> None:
        """End the call without a response, and notify the service."""
        if not self.done:
            self._end(code)
            if self.on_done is not None:
                self._guarded(self.on_done)

    def refuse(self, error: RpcError) -> None:
        """End the call with an error that the client gets, and notify the service."""
        if not self.done:
            self.abandon(error.code)
            self.answered(error)


class BaseStream(BaseCall):
    """A streaming call (`pykvd.net.transport.Stream`) without flow control, which subclasses add.

    The service's methods come first, the client's after them.
    """

    __slots__ = ("_paused", "_receiver", "_requests")

    def __init__(self, caller: Caller) -> None:
        super().__init__(caller)
        self._receiver: StreamReceiver | None = None
        self._requests: deque[bytes] = deque()
        self._paused = False

    def send_headers(self) -> None:
        """Nothing to do: calls within a process have no headers."""

    def send(self, message: bytes) -> None:
        """Send one message to the client."""
        raise NotImplementedError

    def send_shared(self, framed: bytes, count: int = 1) -> None:
        """Send `count` messages that already have their gRPC frames to the client."""
        for message in unframed(framed, count):
            self.send(message)

    def finish(self, code: int = 0, message: str = "") -> None:
        """End the stream from the service's side, with this status."""
        if not self.done:
            self._requests.clear()
            self.failure = message
            # Drop the receiver: it refers back to this stream, which would leave a reference cycle.
            self._receiver = None
            self._end(code)
            self._send_end(RpcError(code, message) if code else None)

    def _send_end(self, error: RpcError | None) -> None:
        raise NotImplementedError

    def pause_reading(self) -> None:
        """Stop passing the client's requests to the service; they queue up in this object."""
        self._paused = True

    def start(self, handler: StreamHandler) -> None:
        """Run the service's handler for this stream."""
        self._guarded(partial(self._begin, handler))

    def _begin(self, handler: StreamHandler) -> None:
        receiver = handler(cast("Stream", self))
        self._receiver = None if self.done else receiver

    def cancel(self, code: int = Code.CANCELLED) -> None:
        """End the stream without a status for the client, and notify the service."""
        if not self.done:
            self._requests.clear()
            self._end(code)
            receiver, self._receiver = self._receiver, None
            if receiver is not None:
                self._guarded(receiver.closed)

    def refuse(self, error: RpcError) -> None:
        """End the stream with an error that the client gets, and notify the service."""
        if not self.done:
            self.cancel(error.code)
            self._send_end(error)


class LocalStream(BaseStream):
    """An in-process stream that passes every message to the `deliver` callback.

    For flow control, the client reports through `consumed` what it has read.
    """

    __slots__ = ("_half_closed", "buffered", "congested", "deliver")

    def __init__(self, caller: Caller, deliver: Callable[[ClientEvent], None]) -> None:
        super().__init__(caller)
        self.deliver = deliver
        self.buffered = 0
        self.congested = self._half_closed = False

    def send(self, message: bytes) -> None:
        """Deliver one message to the client, and count it as unread."""
        if not self.done:
            self.count(len(message))
            self.deliver(message)

    def count(self, size: int) -> None:
        """Add the size of a message that the client has not read yet."""
        self.buffered += size
        self.congested = self.congested or self.buffered > HIGH_WATER

    def _send_end(self, error: RpcError | None) -> None:
        self.deliver(error)

    def resume_reading(self) -> None:
        """Pass the client's queued requests to the service again."""
        if self._paused:
            self._paused = False
            # Deliver the queued requests in a later event loop iteration, because the service may
            # have called this method while it is still handling the previous request.
            asyncio.get_running_loop().call_soon(self._hand_over)

    def request(self, message: bytes, *, last: bool) -> None:
        """Pass on a message from the client; with `last`, half-close after it."""
        self._requests.append(message)
        self._half_closed = self._half_closed or last
        self._hand_over()

    def half_close(self) -> None:
        """End the client's side: it sends no more messages."""
        self._half_closed = True
        self._hand_over()

    def _hand_over(self) -> None:
        while self._requests and not self._paused and not self.done:
            self._guarded(
                partial(self._receiver_or_fail().message_received, self._requests.popleft())
            )
        if self._half_closed and not self._requests and not self.done:
            self._half_closed = False
            self._guarded(self._receiver_or_fail().half_closed)

    def _receiver_or_fail(self) -> StreamReceiver:
        assert self._receiver is not None
        return self._receiver

    def consumed(self, size: int) -> None:
        """Record that the client has read `size` bytes of messages."""
        self.buffered -= size
        if self.congested and self.buffered <= LOW_WATER:
            self.congested = False
            if not self.done:
                self._guarded(self._receiver_or_fail().writable)

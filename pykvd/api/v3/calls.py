"""A `Call` and a `Stream` of the transport's interface whose client is in the same process.

The client is the program around an embedded server, or a service that is built on others. Both live
on the server's loop. A callback gets the client's side: each message, then None after the last one,
or the RpcError that ended the call.
"""

from __future__ import annotations

import asyncio
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, TypeAlias

from pykvd.common.logs import get_logger
from pykvd.common.status import Code, RpcError
from pykvd.net.transport.calls import INTERNAL_TEXT
from pykvd.net.transport.grpc import PREFIX_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.net.transport import StreamHandler, StreamReceiver, UnaryHandler
    from pykvd.net.transport.service import Caller, EndListener

ClientEvent: TypeAlias = bytes | RpcError | None

#: Unread bytes of a stream above which it counts as slow, and at which it is writable again; the
#: same values as on the network (`pykvd.net.transport.Limits`).
HIGH_WATER = 1 << 20
LOW_WATER = 256 << 10

_log = get_logger("api")


class LocalCall:
    """A unary call (`pykvd.net.transport.Call`); `answered` is called once at most, on the loop."""

    __slots__ = (
        "answered",
        "common_name",
        "deadline",
        "done",
        "metadata",
        "on_done",
        "on_end",
        "peer",
        "release",
    )

    def __init__(self, caller: Caller, answered: Callable[[bytes | RpcError], None]) -> None:
        self.metadata = caller.metadata
        self.deadline = caller.deadline
        self.peer = caller.peer
        self.common_name = caller.common_name
        self.answered = answered
        self.done = False
        self.on_done: Callable[[], None] | None = None
        self.on_end: EndListener | None = None
        #: Tells the owner of the call that it no longer needs to keep it.
        self.release: Callable[[LocalCall], None] | None = None

    def run(self, handler: UnaryHandler, request: bytes) -> None:
        """Run the service's handler; unexpected errors are handled as on the network."""
        try:
            reply = handler(self, request)
        except RpcError as error:
            self._answer(error)
        except Exception:  # noqa: BLE001 - a service's mistake ends one call
            _log.exception("a handler failed")
            self.fail(Code.UNKNOWN, INTERNAL_TEXT)
        else:
            if reply is not None:
                self.reply(reply)

    def reply(self, message: bytes) -> None:
        """As `Call.reply`."""
        self._answer(message)

    def fail(self, code: int, message: str) -> None:
        """As `Call.fail`."""
        self._answer(RpcError(code, message))

    def _answer(self, answer: bytes | RpcError) -> None:
        if not self.done:
            if isinstance(answer, bytes):
                self._end(Code.OK, len(answer))
            else:
                self._end(answer.code, 0)
            self.answered(answer)

    def abandon(self) -> None:
        """The client has left: notify the handler."""
        if not self.done:
            self._end(Code.CANCELLED, 0)
            if self.on_done is not None:
                self.on_done()

    def _end(self, code: int, size: int) -> None:
        self.done = True
        if self.on_end is not None:
            self.on_end(self, code, size)
        if self.release is not None:
            self.release(self)


class LocalStream:
    """A streaming call (`pykvd.net.transport.Stream`); `deliver` gets everything for the client.

    The service's methods come first, the client's after them.
    """

    __slots__ = (
        "_half_closed",
        "_paused",
        "_receiver",
        "_requests",
        "buffered",
        "common_name",
        "congested",
        "deadline",
        "deliver",
        "done",
        "metadata",
        "on_end",
        "peer",
    )

    def __init__(self, caller: Caller, deliver: Callable[[ClientEvent], None]) -> None:
        self.metadata = caller.metadata
        self.deadline = caller.deadline
        self.peer = caller.peer
        self.common_name = caller.common_name
        self.deliver = deliver
        self.on_end: Callable[[LocalStream], None] | None = None
        self.done = False
        self.buffered = 0
        self.congested = False
        self._receiver: StreamReceiver | None = None
        self._requests: deque[bytes] = deque()
        self._half_closed = self._paused = False

    def send_headers(self) -> None:
        """Nothing to do: calls within a process have no headers."""

    def send(self, message: bytes) -> None:
        """As `Stream.send`."""
        if not self.done:
            self.count(len(message))
            self.deliver(message)

    def count(self, size: int) -> None:
        """Add the size of a message that the client has not read yet."""
        self.buffered += size
        self.congested = self.congested or self.buffered > HIGH_WATER

    def send_shared(self, framed: bytes) -> None:
        """As `Stream.send_shared`."""
        self.send(framed[PREFIX_BYTES:])

    def finish(self, code: int = 0, message: str = "") -> None:
        """As `Stream.finish`."""
        if not self.done:
            self._end()
            self.deliver(RpcError(code, message) if code else None)

    def pause_reading(self) -> None:
        """As `Stream.pause_reading`: requests wait here."""
        self._paused = True

    def resume_reading(self) -> None:
        """As `Stream.resume_reading`."""
        if self._paused:
            self._paused = False
            # In a later loop iteration: the service may be in the middle of handling a message.
            asyncio.get_running_loop().call_soon(self._hand_over)

    def start(self, handler: StreamHandler) -> None:
        """Run the service's handler for this stream."""
        self._guarded(partial(self._begin, handler))

    def _begin(self, handler: StreamHandler) -> None:
        self._receiver = handler(self)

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

    def cancel(self) -> None:
        """End the call because the client has gone."""
        if not self.done:
            self._end()
            if self._receiver is not None:
                self._receiver.closed()

    def refuse(self, error: RpcError) -> None:
        """End the call with an error that the client gets, and notify the service."""
        if not self.done:
            self.cancel()
            self.deliver(error)

    def _end(self) -> None:
        self.done = True
        self._requests.clear()
        if self.on_end is not None:
            self.on_end(self)

    def _guarded(self, step: Callable[[], None]) -> None:
        """Run the service's code; an exception ends the call, and the service is notified."""
        try:
            step()
        except RpcError as error:
            self.refuse(error)
        except Exception:  # noqa: BLE001 - a service's mistake ends one stream
            _log.exception("a stream handler failed")
            self.refuse(RpcError(Code.UNKNOWN, INTERNAL_TEXT))

"""Streams as coroutines, for the few methods that need simple code more than speed.

Each stream gets a task, so this is for slow paths only (locks, elections, snapshots).
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from typing import TYPE_CHECKING

from pykvd.common import memory
from pykvd.common.cycles import drop_cancellation
from pykvd.common.status import Code

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Mapping

    from pykvd.net.transport.service import Stream, StreamHandler

MAX_WAITING_MESSAGES = 16
"""Unread requests above which reading from the client pauses."""

_logger = logging.getLogger("pykvd.transport")


class AsyncStream:
    """A streaming gRPC call with async methods, for a handler that is a coroutine.

    Iterating gives the client's messages until it half-closes.
    """

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._messages: deque[bytes] = deque()
        self._half_closed = False
        self._arrived = asyncio.Event()
        #: Set when the stream is no longer `congested`.
        self.drained = asyncio.Event()

    @property
    def metadata(self) -> Mapping[str, str | bytes]:
        """The request's metadata, by lower-case name."""
        return self._stream.metadata

    @property
    def waiting(self) -> int:
        """The number of messages that `recv` gives without waiting."""
        return len(self._messages)

    @property
    def exhausted(self) -> bool:
        """Whether the client has half-closed the stream, and `recv` has given all its messages."""
        return self._half_closed and not self._messages

    @property
    def buffered(self) -> int:
        """The bytes of output that wait for the client's windows or a full socket."""
        return self._stream.buffered

    @property
    def congested(self) -> bool:
        """Whether so much output is queued that the handler should pause sending."""
        return self._stream.congested and not self._stream.done

    @property
    def deadline(self) -> float | None:
        """When the client stops waiting, in seconds on the loop's clock; None for never."""
        return self._stream.deadline

    @property
    def peer(self) -> str:
        """The client's address."""
        return self._stream.peer

    @property
    def common_name(self) -> str:
        """The common name of the client's verified certificate; empty without a certificate."""
        return self._stream.common_name

    def send_headers(self) -> None:
        """Send the response headers now."""
        self._stream.send_headers()

    def send_nowait(self, message: bytes) -> None:
        """Queue one message, however slow the client is."""
        self._stream.send(message)

    async def send(self, message: bytes) -> None:
        """Queue one message; waits while the client is slow."""
        self._stream.send(message)
        if self._stream.done:
            # Sending on an ended stream never waits, so yield to the event loop here. Otherwise a
            # handler that sends in a loop could never be cancelled.
            await asyncio.sleep(0)
        while self.congested:
            self.drained.clear()
            await self.drained.wait()

    async def recv(self) -> bytes | None:
        """The next message, or None after the client's last one."""
        while not self._messages:
            if self._half_closed:
                return None
            self._arrived.clear()
            await self._arrived.wait()
        message = self._messages.popleft()
        if len(self._messages) < MAX_WAITING_MESSAGES:
            self._stream.resume_reading()
        return message

    async def __aiter__(self) -> AsyncIterator[bytes]:
        while (message := await self.recv()) is not None:
            yield message

    def put(self, message: bytes) -> None:
        """Queue a message that has arrived from the client, for `recv` to return."""
        self._messages.append(message)
        self._arrived.set()
        if len(self._messages) >= MAX_WAITING_MESSAGES:
            self._stream.pause_reading()

    def end_input(self) -> None:
        """Record the client's half-close, so that `recv` returns None after the last message."""
        self._half_closed = True
        self._arrived.set()

    def resume_sending(self) -> None:
        """Wake a `send` that waits for a slow client, because the queued output has drained."""
        self.drained.set()


class _Receiver:
    """Feeds an AsyncStream and runs its handler in a task."""

    def __init__(self, handler: Callable[[AsyncStream], Awaitable[None]], stream: Stream) -> None:
        self._handler = handler
        self._raw = stream
        self._stream = AsyncStream(stream)
        self._task = asyncio.get_running_loop().create_task(self._run())
        self._task.add_done_callback(drop_cancellation)

    async def _run(self) -> None:
        try:
            await self._handler(self._stream)
        except asyncio.CancelledError:
            self._raw.finish(Code.CANCELLED, "context canceled")
            raise
        except Exception:  # noqa: BLE001 - `status` logs it
            self._raw.finish(*memory.status(_logger, "stream handler failed"))
        else:
            self._raw.finish()

    def message_received(self, message: bytes) -> None:
        self._stream.put(message)

    def half_closed(self) -> None:
        self._stream.end_input()

    def closed(self) -> None:
        self._task.cancel()

    def writable(self) -> None:
        self._stream.resume_sending()


def async_stream(handler: Callable[[AsyncStream], Awaitable[None]]) -> StreamHandler:
    """A StreamHandler that runs this coroutine function in a task for each stream.

    Returning finishes the stream with OK, raising RpcError with its status; any other exception is
    logged and becomes UNKNOWN. The task is cancelled when the client leaves.
    """

    def start(stream: Stream) -> _Receiver:
        return _Receiver(handler, stream)

    return start

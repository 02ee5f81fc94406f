"""A stream whose handler starts later."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable

from pykvd.common import memory
from pykvd.common.cycles import drop_cancellation
from pykvd.common.logs import get_logger
from pykvd.net.transport import Stream, StreamHandler, StreamReceiver

#: Reading from the client pauses when this many messages wait for the handler to start.
MAX_HELD = 16

_log = get_logger("api")


class DeferredStream:
    """Buffers what the client sends until `ready` completes, then starts the handler.

    `ready` may raise RpcError, which ends the stream, and so may the handler.
    """

    def __init__(
        self, stream: Stream, handler: StreamHandler, ready: Callable[[], Awaitable[None]]
    ) -> None:
        self._stream = stream
        self._handler = handler
        self._held: deque[bytes] = deque()
        self._half_closed = False
        self._receiver: StreamReceiver | None = None
        self._task = asyncio.get_running_loop().create_task(self._start(ready))
        self._task.add_done_callback(drop_cancellation)

    async def _start(self, ready: Callable[[], Awaitable[None]]) -> None:
        try:
            await ready()
            self._receiver = receiver = self._handler(self._stream)
            self._stream.resume_reading()
            while self._held and not self._stream.done:
                receiver.message_received(self._held.popleft())
            if self._half_closed and not self._stream.done:
                receiver.half_closed()
        except Exception:  # noqa: BLE001 - `memory.status` logs unexpected errors
            self._stream.finish(*memory.status(_log, "a stream could not be started"))
            if self._receiver:
                self._receiver.closed()

    def message_received(self, message: bytes) -> None:
        """Buffer a client's message, or pass it to the handler if that has started."""
        if self._receiver:
            self._receiver.message_received(message)
            return
        self._held.append(message)
        if len(self._held) >= MAX_HELD:
            self._stream.pause_reading()

    def half_closed(self) -> None:
        """Note that the client has sent its last request, and tell the handler if it runs."""
        self._half_closed = True
        if self._receiver:
            self._receiver.half_closed()

    def closed(self) -> None:
        """Handle the client's disconnect."""
        self._task.cancel()
        if self._receiver:
            self._receiver.closed()

    def writable(self) -> None:
        """Tell the handler, if it has started, that the client can take more data."""
        if self._receiver:
            self._receiver.writable()

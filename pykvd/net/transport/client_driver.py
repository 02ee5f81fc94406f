"""Runs `ClientConnection` on asyncio, for `pykvd.client` and between members.

It has no task. What one loop iteration queues is sent in one write at its end.
"""

from __future__ import annotations

import asyncio
import math
from typing import TYPE_CHECKING, cast

from pykvd.common.sockets.tcp import set_tcp_options
from pykvd.common.status import Code
from pykvd.common.timer_coalescing import on_beat
from pykvd.net.transport.keepalive import Action, KeepAlive

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.net.transport.client_call import Call
    from pykvd.net.transport.client_connection import ClientConnection, Metadata


class ClientDriver(asyncio.Protocol):
    """Connects a `ClientConnection` to one asyncio socket; belongs to the running loop.

    It polls `keepalive` every `pause` seconds, with the time of `clock`. Calls end with the text
    `silent` if a ping gets no response, and with the text of `explain_loss` if the socket is lost.
    """

    def __init__(
        self,
        connection: ClientConnection,
        keepalive: KeepAlive,
        *,
        pause: float,
        clock: Callable[[], float],
        silent: str,
        explain_loss: Callable[[Exception | None], str],
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport
        self._connection = connection
        self._keepalive = keepalive
        self._pause = pause
        self._clock = clock
        self._silent = silent
        self._explain_loss = explain_loss
        self._last_received = self._expecting_since = clock()
        self.amid_message_at = -math.inf
        """When a part of a message last arrived; other responses may wait behind the rest."""
        self._timer: asyncio.TimerHandle | None = None
        self._flush_armed = False
        self.handshake: asyncio.Future[None] = self.loop.create_future()
        """Done when the server has shown that it speaks HTTP/2, or is gone."""
        self.gone: asyncio.Future[None] = self.loop.create_future()
        """Done when the socket is closed."""

    @property
    def lost(self) -> str:
        """Why no calls can be started; empty while they can."""
        return self._connection.lost

    @property
    def is_trusted(self) -> bool:
        """Whether calls can be started, and the connection is not in `doubt`."""
        return not (self._connection.lost or self._connection.is_doubted)

    @property
    def is_probed(self) -> bool:
        """Whether nothing has arrived since `probe`."""
        return self._connection.is_probed

    @property
    def pinged_too_often(self) -> bool:
        """Whether the server has ended the connection for too many pings."""
        return self._connection.pinged_too_often

    def start(self, path: str, metadata: Metadata, timeout: str = "") -> Call:
        """Start a gRPC call; the connection must not be `lost`. `timeout` is `grpc-timeout`."""
        call = self._connection.start(path, metadata, timeout)
        self._flush_soon()
        return call

    def send(self, call: Call, message: bytes, *, last: bool = False) -> None:
        """Queue one message of a call."""
        self._connection.send(call, message, last=last)
        self._flush_soon()

    def take(self, call: Call) -> bytes:
        """Remove and return the oldest received message of a call; there must be one."""
        message = self._connection.take(call)
        self._flush_soon()
        return message

    def cancel(
        self, call: Call, text: str = "call was cancelled", code: int = Code.CANCELLED
    ) -> None:
        """End a call with this status, unless it has ended."""
        if call.code is None:
            self._connection.cancel(call, text, code)
            self._flush_soon()

    def doubt(self, since: float) -> None:
        """If nothing has arrived since time `since`, distrust the connection until bytes do."""
        if self._last_received < since:
            self._connection.is_doubted = True

    def probe(self) -> None:
        """Ask the server for a sign of life."""
        self._connection.probe()
        self._flush_soon()

    @property
    def has_queue(self) -> bool:
        """Whether calls wait for a free stream."""
        return self._connection.has_queue

    def retire(self, reason: str) -> None:
        """Start no more calls, and close when the open ones have ended."""
        self._connection.retire(reason)
        self._flush_soon()

    def abort(self, reason: str) -> None:
        """End all calls as CANCELLED and close at once; the future `gone` completes later."""
        self._connection.cancel_all(reason)
        self.flush()
        self._connection.close(reason)
        self._transport.abort()

    def flush(self) -> None:
        """Write pending output now instead of at the end of the loop iteration."""
        out = self._connection.take_output()
        # Do not touch a closing transport. uvloop would raise for a write, as it reports the lost
        # connection only an iteration later; and asyncio's TLS transport cannot be aborted after a
        # second `close`.
        if self.gone.done() or self._transport.is_closing():
            return
        if out:
            self._transport.write(b"".join(out))
        if self._connection.lost and not self._connection.calls:
            self._transport.close()

    def _flush_soon(self) -> None:
        if not self._flush_armed:
            self._flush_armed = True
            self.loop.call_soon(self._flush_later)

    def _flush_later(self) -> None:
        self._flush_armed = False
        self.flush()

    def _receive(self, data: bytes) -> None:
        self._connection.receive(data)
        if not self.handshake.done() and (self._connection.greeted or self._connection.lost):
            self.handshake.set_result(None)

    def _may_ping(self) -> bool:
        """Whether calls are open: gRPC servers close a connection that pings without calls."""
        return bool(self._connection.calls)

    def _tick(self) -> None:
        self._timer = self.loop.call_later(on_beat(self.loop.time(), self._pause), self._tick)
        now = self._clock()
        if not self._may_ping():
            self._expecting_since = now
            return
        action = self._keepalive.tick(now, max(self._last_received, self._expecting_since))
        if action is Action.SEND_PING:
            self._connection.ping()
            self.flush()
        elif action is Action.CUT:
            self._connection.close(self._silent)
            self._transport.abort()

    # The methods of asyncio.Protocol, which the event loop calls.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Set socket options and send the HTTP/2 preface."""
        self._transport = cast("asyncio.Transport", transport)
        set_tcp_options(transport.get_extra_info("socket"))
        self.flush()
        self._tick()

    def data_received(self, data: bytes) -> None:
        """Pass received bytes to the HTTP/2 connection."""
        self._last_received = self._clock()
        # Convert to bytes, because Windows' event loop passes a bytearray before Python 3.12.
        self._receive(bytes(data))
        if self._connection.is_amid_message:
            self.amid_message_at = self._last_received
        self.flush()

    def connection_lost(self, exc: Exception | None) -> None:
        """Mark the socket as closed, then end all calls.

        The future `gone` is completed first, so that the calls' callbacks see the closed socket.
        """
        if self._timer is not None:
            self._timer.cancel()
        for future in (self.handshake, self.gone):
            if not future.done():
                future.set_result(None)
        self._connection.close(self._explain_loss(exc))

"""Runs `ServerConnection` on asyncio, with one Protocol object per socket.

The first bytes determine the protocol: an HTTP/2 preface starts a ServerConnection; a TLS handshake
goes to the acceptor of a port that allows both; anything else goes to the server's HTTP/1.1
protocol, or the socket is closed.
"""

from __future__ import annotations

import asyncio
import socket
from typing import TYPE_CHECKING, Protocol, cast

from pykvd.common import memory
from pykvd.common.forks import close_in_forks
from pykvd.common.sockets.tcp import GIVE_UP_S, set_tcp_options
from pykvd.common.steps import REQUESTS_SLICE_S
from pykvd.net.transport.cutoffs import Limit
from pykvd.net.transport.delivery import limit_unsent, undelivered
from pykvd.net.transport.frames import CLIENT_PREFACE, ErrorCode, refusal
from pykvd.net.transport.pacing import ClientQueue, Pacing, is_crowded

if TYPE_CHECKING:
    from collections.abc import Callable
    from logging import Logger

    from pykvd.net.tls import Acceptor
    from pykvd.net.transport.budget import MemoryBudget
    from pykvd.net.transport.connection import ServerConnection
    from pykvd.net.transport.limits import Limits
    from pykvd.net.transport.scheduler import Scheduler
    from pykvd.net.transport.statistics import Counters

# The shortest prefix of the HTTP/2 client preface with which no HTTP/1.1 request can begin ("PRI "
# alone could be a method).
_HTTP2_PREFIX = CLIENT_PREFACE[:14]
#: The first byte of a TLS handshake record (RFC 8446 5.1).
_TLS_PREFIX = b"\x16"
_TCP_USER_TIMEOUT = getattr(socket, "TCP_USER_TIMEOUT", None)


class SocketOwner(Protocol):
    """The server, as the driver of a socket uses it."""

    limits: Limits
    counters: Counters
    budget: MemoryBudget
    scheduler: Scheduler
    logger: Logger
    time: Callable[[], float]

    def make_connection(self, protocol: Http2Protocol, peer: str) -> ServerConnection:
        """Make the protocol state for a new socket."""

    def admit(self, protocol: Http2Protocol, transport: asyncio.BaseTransport) -> bool:
        """Register a new connection; returns False if it must be closed."""

    def forget(self, protocol: Http2Protocol) -> None:
        """Remove a closed connection."""

    def wake(self, protocol: Http2Protocol) -> None:
        """Flush the connection in the next loop iteration."""

    def call_later(self, delay: float, callback: Callable[[], None]) -> asyncio.TimerHandle:
        """Start a timer on the server's loop."""

    def hand_over(
        self, transport: asyncio.Transport, data: bytes, peer: str, acceptor: Acceptor | None
    ) -> None:
        """Pass the socket of a client without HTTP/2 to another protocol, with its first bytes."""


class Http2Protocol(asyncio.Protocol):
    """Connects one client socket to a `ServerConnection`, or passes it to another protocol."""

    def __init__(self, server: SocketOwner, acceptor: Acceptor | None = None) -> None:
        """Create the protocol for one socket; `acceptor` takes over if the client begins TLS."""
        self._server = server
        self._acceptor = acceptor
        self._transport: asyncio.Transport
        self._connection: ServerConnection
        self._head = b""
        self._is_http2 = False
        self._lost = False
        #: Whether received input waits in the scheduler's queue to be processed.
        self._waiting = False
        #: The waiting input that has not been passed to the HTTP/2 connection yet.
        self._rest = b""
        #: The two reasons to stop reading the socket. `_backed_up`: more input came while earlier
        #: input waits in the scheduler. `_reading_paused`: the client does not read its responses.
        self._backed_up = self._reading_paused = False
        self._pacing: Pacing | None = None
        self._client_queue = ClientQueue()
        self._cut_handle: asyncio.TimerHandle | None = None
        self.noted = False
        #: Used during shutdown: whether a response has not reached the client yet.
        self._owes_response = False

    @property
    def connection(self) -> ServerConnection:
        """The protocol state behind this socket."""
        return self._connection

    # The methods of asyncio.Protocol, which the event loop calls.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Set socket options and make the connection's state."""
        self._transport = cast("asyncio.Transport", transport)
        close_in_forks(transport)
        server = self._server
        limits = server.limits
        self._transport.set_write_buffer_limits(
            high=limits.socket_buffer_bytes, low=limits.socket_buffer_bytes // 4
        )
        sock = transport.get_extra_info("socket")
        set_tcp_options(sock)
        limit_unsent(sock)
        _set_user_timeout(sock, GIVE_UP_S)
        self._connection = server.make_connection(self, _describe_peer(transport))
        self._connection.send_now = self.flush
        self._connection.secure = transport.get_extra_info("ssl_object") is not None
        self._connection.common_name = transport.get_extra_info("common_name", "")
        if not server.admit(self, transport):
            self._transport.abort()

    def data_received(self, data: bytes) -> None:
        """Pass data to the connection and send its output in one write."""
        if not self._is_http2:
            data = self._detect_protocol(data)
            if not data:
                return
        self._server.counters.bytes_received += len(data)
        if self._waiting:
            self._rest += data
            self._backed_up = True
            self._transport.pause_reading()
            return
        scheduler = self._server.scheduler
        if scheduler.busy:
            self._rest = data
        else:
            started = scheduler.clock()
            self._handle(data, started + REQUESTS_SLICE_S)
            scheduler.spend(scheduler.clock() - started)
            if not self._connection.interrupted:
                return
        self._waiting = True
        scheduler.submit(self._connection, self._handle_waiting_input)

    def _handle(self, data: bytes, until: float) -> None:
        connection = self._connection
        server = self._server
        # Mark the connection `dirty` in advance, so that queuing output does not schedule a flush:
        # this method flushes at its end anyway.
        connection.dirty = True
        try:
            connection.receive(data, server.time(), until)
        except Exception:  # noqa: BLE001 - `explain` logs it
            what = f"internal error on the connection of {connection.peer}"
            connection.terminate(ErrorCode.INTERNAL_ERROR, memory.explain(server.logger, what))
        if self._client_queue.is_long(connection, len(data)):
            self._pace(crowded=True)
        self.flush()

    def _handle_waiting_input(self, until: float) -> bool:
        """Process waiting input until the time `until`; returns whether input is left."""
        if self._lost:
            return False
        data, self._rest = self._rest, b""
        self._handle(data, until)
        self._waiting = self._connection.interrupted
        if self._backed_up and not self._waiting and not self._lost:
            self._backed_up = False
            if not self._reading_paused:
                self._transport.resume_reading()
        return self._waiting

    def eof_received(self) -> bool:
        """Close the socket at the client's EOF, because gRPC needs both directions."""
        if self._waiting:
            # Process the waiting input first: a stream's last messages count even if the client has
            # left.
            self._handle_waiting_input(self._server.scheduler.clock() + REQUESTS_SLICE_S)
        return False

    def pause_writing(self) -> None:
        """Keep stream data queued: the socket's buffer is full."""
        self._connection.set_writable(writable=False)

    def resume_writing(self) -> None:
        """Send queued data again: the socket's buffer has room."""
        self._connection.set_writable(writable=True)
        if self._reading_paused:
            self._reading_paused = False
            if not self._backed_up:
                self._transport.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        """End all calls of the connection."""
        del exc
        if self._cut_handle is not None:
            self._cut_handle.cancel()
        self._detach()
        self._rest = b""

    # The methods that the gRPC `Server` calls on its connections.

    def flush(self) -> None:
        """Write all pending output.

        More may be pending afterwards (`dirty`), for the next loop iteration.
        """
        if self._lost:
            return
        connection = self._connection
        if connection.buffered_request_bytes or self._pacing or self._server.scheduler.held:
            self._pace(crowded=is_crowded(connection, self._server.budget))
        self._write()
        if connection.queued_bytes or connection.buffered_request_bytes or self.noted:
            self._server.budget.note(self)
        if connection.closing:
            # Write again, because the memory budget may just have ended the connection with a
            # GOAWAY.
            self._write()
            self._begin_close()
        elif connection.dirty:
            self._server.wake(self)
        elif not connection.writable:
            self._pause_if_output_stalls()

    def _write(self) -> None:
        out = self._connection.take_output()
        if out:
            data = out[0] if len(out) == 1 else b"".join(out)
            self._server.counters.bytes_sent += len(data)
            self._transport.write(data)

    def _pace(self, *, crowded: bool) -> None:
        connection = self._connection
        server = self._server
        held = connection.peer in server.scheduler.held
        if self._pacing is None:
            if not (server.limits.paced and (held or crowded)):
                return
            self._pacing = Pacing(connection, server.budget, self._wake)
        if held:
            server.scheduler.held[connection.peer] = self._wake
        self._pacing.update(held=held)

    def _wake(self) -> None:
        if not self._connection.dirty:
            self._connection.dirty = True
            self._server.wake(self)

    def _end_pacing(self) -> None:
        if self._pacing is not None:
            self._pacing.end()
            self._pacing = None

    def tick(self, now: float) -> None:
        """Enforce timeouts, and stop throttling large requests once that is not needed."""
        self._connection.tick(now)
        if self._pacing is not None:
            if not self._pacing.tick():
                self._end_pacing()
            self._wake()

    def drain(self, now: float) -> None:
        """Send GOAWAY, because the server is stopping."""
        # Note whether a response is still undelivered before GOAWAY is queued. Otherwise the GOAWAY
        # would count as one, and a dead client, which never acknowledges it, would delay the
        # shutdown.
        self._owes_response = undelivered(self._transport) > 0
        self._connection.drain(now)

    def server_stops(self) -> bool:
        """At shutdown, end endless streams such as watches; return whether a response is due."""
        is_responding = [each.server_stops() for each in list(self._connection.streams.values())]
        self._owes_response = any(is_responding) or (
            self._owes_response and undelivered(self._transport) > 0
        )
        return self._owes_response

    def cut(self) -> None:
        """Close the socket at once, dropping unsent data."""
        self._transport.abort()

    @property
    def held(self) -> int:
        """Bytes of unfinished requests and unread replies, including the socket's buffer."""
        if self._lost or self._connection.closing:
            return 0
        return self._connection.held + self._transport.get_write_buffer_size()

    @property
    def peer(self) -> str:
        """The client's address."""
        return self._connection.peer

    @property
    def progress(self) -> int:
        """A number that changes when the client reads a long response, but not for other calls."""
        return self._connection.passed_on - self._transport.get_write_buffer_size()

    def let_go(self, reason: str) -> None:
        """End the calls that use memory, and the connection if its client does not read."""
        self._connection.let_go(reason)
        if not self._connection.writable:
            self._connection.end_for(Limit.MEMORY, reason)

    def _pause_if_output_stalls(self) -> None:
        """Stop reading requests while far too much output is unsent.

        This is only done while the socket is full: then sending depends on the kernel, and not on a
        WINDOW_UPDATE that would have to be read.
        """
        waiting = self._connection.queued_bytes + self._transport.get_write_buffer_size()
        if not self._reading_paused and waiting > self._server.limits.stalled_output_bytes:
            self._reading_paused = True
            self._transport.pause_reading()

    def _detach(self) -> None:
        """End the calls and send nothing more: the socket is closed or has another protocol."""
        self._lost = True
        # A connection schedules a flush only when it is not yet `dirty`. Set that flag for good,
        # because this one no longer has a socket.
        self._connection.dirty = True
        self._connection.close()
        self._connection.return_window()
        self._end_pacing()
        self._connection.detach()
        if self._connection.exceeded:
            self._server.budget.cutoffs.note(self._connection.peer, *self._connection.exceeded)
            self._connection.exceeded = None
        self._server.budget.forget(self)
        self._server.forget(self)

    def _begin_close(self) -> None:
        """Close once the peer has got the output, or after `linger` in any case.

        Our side is closed first, and further input is read and dropped: closing a socket with
        unread input resets it, and the peer might lose the GOAWAY.
        """
        linger = self._connection.linger
        if not linger:
            self.cut()
        elif self._cut_handle is None:
            self._cut_handle = self._server.call_later(linger, self.cut)
            if self._transport.can_write_eof():
                self._transport.write_eof()
            else:
                self._transport.close()

    def _detect_protocol(self, data: bytes) -> bytes:
        """Determine the protocol: HTTP/2, TLS or HTTP/1.1.

        Returns the received bytes for HTTP/2; empty if more are needed or another protocol has
        them.
        """
        data = self._head + data
        if _HTTP2_PREFIX.startswith(data):
            self._head = data
            return b""
        self._head = b""
        if not data.startswith(_HTTP2_PREFIX):
            self._detach()
            # Turn TCP_USER_TIMEOUT off for other protocols: a slow HTTP/1.1 reader closes its TCP
            # window, which the kernel would treat as missing acknowledgements.
            _set_user_timeout(self._transport.get_extra_info("socket"), 0)
            acceptor = self._acceptor if data.startswith(_TLS_PREFIX) else None
            self._server.hand_over(self._transport, data, self._connection.peer, acceptor)
            return b""
        if not self._server.limits.http2:
            self._transport.write(refusal("the member is starting, and serves no clients yet"))
            self.cut()
            return b""
        self._is_http2 = True
        return data


def _describe_peer(transport: asyncio.BaseTransport) -> str:
    address = transport.get_extra_info("peername")
    if isinstance(address, tuple):
        host, port = address[:2]
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    # Clients of a unix socket seldom have an address, so the file descriptor tells their
    # connections apart.
    sock = transport.get_extra_info("socket")
    return f"unix:{address or (sock.fileno() if sock else '')}"


def _set_user_timeout(sock: socket.socket | None, seconds: int) -> None:
    """End the connection if output stays unacknowledged; 0 leaves that to the system.

    This also replaces the number of keep-alive probes: with a short time, one lost probe ends it.
    """
    if sock is not None and sock.family != socket.AF_UNIX and _TCP_USER_TIMEOUT is not None:
        sock.setsockopt(socket.IPPROTO_TCP, _TCP_USER_TIMEOUT, seconds * 1000)

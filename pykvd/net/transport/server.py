"""The gRPC server: its listeners and connections.

All connections share one timer for deadlines, one for timeouts, and one flush per loop iteration.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
import stat
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from pykvd.common import clocks, open_files
from pykvd.common.files.modes import make_private
from pykvd.common.forks import close_in_forks
from pykvd.common.sockets.unix_sockets import short_path
from pykvd.common.timer_coalescing import on_beat
from pykvd.net.listening import BACKLOG, accept, bind, bindable, if_available, other_wildcard
from pykvd.net.transport.budget import MemoryBudget
from pykvd.net.transport.connection import ServerConnection
from pykvd.net.transport.cutoffs import Limit
from pykvd.net.transport.deadlines import DeadlineWheel
from pykvd.net.transport.dispatch import Dispatcher, is_grpc
from pykvd.net.transport.driver import Http2Protocol
from pykvd.net.transport.limits import Limits
from pykvd.net.transport.scheduler import Scheduler
from pykvd.net.transport.statistics import Counters, Statistics

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from pykvd.config.urls import URL
    from pykvd.net.tls import Acceptor, Handshakes, TlsServer
    from pykvd.net.transport.request import RequestHead
    from pykvd.net.transport.service import Http, StreamHandler, UnaryHandler

FAREWELL_S = 0.3
"""Seconds for clients without calls to disconnect when the server stops."""
DRAIN_POLL_S = 0.05
"""Seconds between two checks of a stopping server for calls in progress."""
MAX_TICK_S = 1.0
"""Longest time between two checks of timeouts; four fit into the shortest timeout."""


class Server:
    """A gRPC server. Belongs to the loop on which its first `listen_*` runs; not thread-safe."""

    def __init__(
        self,
        *,
        unary: Mapping[str, UnaryHandler],
        streams: Mapping[str, StreamHandler],
        limits: Limits | None = None,
        logger: logging.Logger | None = None,
        http: Http | None = None,
        timed: bool = False,
        budget: MemoryBudget | None = None,
        overdue: Mapping[str, tuple[int, str]] | None = None,
        scheduler: Scheduler | None = None,
    ) -> None:
        """Make a server; `unary` and `streams` map full paths to handlers.

        `overdue` has the errors of methods that return something else than DEADLINE_EXCEEDED after
        the client's deadline (see `Dispatcher`). `http` serves the clients of HTTP/1.1, and those
        of HTTP/2 that do not speak gRPC. With `timed` the `counters` include the duration of calls.
        Listeners may share a `budget` and a `scheduler`.
        """
        self.budget = budget or MemoryBudget()
        self.scheduler = scheduler or Scheduler()
        self.limits = limits or Limits()
        self.logger = logger or logging.getLogger("pykvd.transport")
        self.counters = Counters()
        self.counters.cutoffs = self.budget.cutoffs.counts
        self._dispatcher = Dispatcher(unary, streams, self.counters, timed=timed, overdue=overdue)
        self._deadlines = DeadlineWheel(self._arm_deadlines)
        self._http = http
        self._loop: asyncio.AbstractEventLoop
        #: Returns seconds on the loop's clock. It is not `loop.time`, which uvloop updates only
        #: once per iteration: a deadline that is counted from a stale time would end before the
        #: client's deadline.
        self.time: Callable[[], float] = clocks.monotonic
        self._listeners: list[asyncio.Server] = []
        self._unix_paths: dict[str, os.stat_result] = {}
        self._handshakes: Handshakes | None = None
        # A dict as ordered set: the order of iteration must not depend on memory addresses.
        self._protocols: dict[Http2Protocol, None] = {}
        self._dirty: list[Http2Protocol] = []
        self._deadline_timer: asyncio.TimerHandle | None = None
        self._tick_timer: asyncio.TimerHandle | None = None
        self._empty: asyncio.Event | None = None
        self._draining = False

    async def listen_tcp(
        self,
        host: str,
        port: int,
        *,
        reuse_port: bool = False,
        tls: TlsServer | None = None,
        plain: bool = False,
        beside: Iterable[URL] = (),
    ) -> tuple[str, int]:
        """Accept connections on a TCP address; returns the bound address (port 0: a free one).

        With `tls` all connections must use TLS, unless `plain` allows both. A wildcard stands for
        both IP families, unless one of the process's other URLs, `beside`, has the same port.

        Raises:
            OSError: the address cannot be bound.

        """
        self._start()
        factory = self._factory(tls, plain)
        sockets = bind(bindable(host), port, reuse_port=reuse_port)
        if other := other_wildcard(host, port, beside):
            port = sockets[0].getsockname()[1]
            with if_available(other, port):
                sockets += bind(other, port, reuse_port=reuse_port)
        return await accept(sockets, factory, self._listeners)

    async def listen_socket(
        self, listening: socket.socket, *, tls: TlsServer | None = None, plain: bool = False
    ) -> asyncio.Server:
        """Accept connections on a listening socket; for `tls` and `plain` see `listen_tcp`."""
        self._start()
        factory = self._factory(tls, plain)
        listener = await self._loop.create_server(factory, sock=listening, backlog=BACKLOG)
        self._listeners.append(listener)
        return listener

    def stop_accepting(self, listener: asyncio.Server) -> None:
        """Undo `listen_socket`; other processes that have the socket go on accepting."""
        if listener in self._listeners:
            self._listeners.remove(listener)
            listener.close()

    async def listen_unix(
        self, path: str, *, tls: TlsServer | None = None, plain: bool = False, private: bool = False
    ) -> None:
        """Accept connections on a unix socket; a socket left there by a dead process is replaced.

        `tls` and `plain` are as with `listen_tcp`. Only its owner can connect to a `private` one.

        Raises:
            OSError: the path cannot be bound, or is not a socket.

        """
        self._start()
        with contextlib.suppress(FileNotFoundError):
            if stat.S_ISSOCK(os.stat(path).st_mode):
                os.unlink(path)
        factory = self._factory(tls, plain)
        with short_path(path) as address, socket.socket(socket.AF_UNIX) as one:
            one.bind(address)
            if private:
                make_private(Path(path), 0o600)
            listener = await self._loop.create_unix_server(factory, sock=one.dup(), backlog=BACKLOG)
        self._listeners.append(listener)
        close_in_forks(listener)
        self._unix_paths[os.path.abspath(path)] = os.stat(path)  # noqa: ASYNC240 - just made

    def _start(self) -> None:
        if self._tick_timer is None:
            self._loop = asyncio.get_running_loop()
            if isinstance(self._loop, asyncio.BaseEventLoop):
                # Use the loop's own clock on asyncio: unlike uvloop's it is exact, and a program
                # may have patched it.
                self.time = self._loop.time
            self._empty = asyncio.Event()
            self._empty.set()
            self._tick()

    def _factory(self, tls: TlsServer | None, plain: bool) -> Callable[[], asyncio.Protocol]:
        if tls is None:
            return self._make_protocol
        from pykvd.net.tls import Acceptor, Handshakes  # noqa: PLC0415 - most servers do without

        if self._handshakes is None:
            most = min(self.limits.max_handshakes, self.limits.max_connections)
            self._handshakes = Handshakes(most, self.limits.handshake_timeout, self._may_keep)
            self._handshakes.exceeded = self._count_handshake
        acceptor = Acceptor(
            tls, self._make_protocol, self._handshakes, self.counters.certificates.connected
        )
        return (lambda: Http2Protocol(self, acceptor)) if plain else acceptor.make

    def _count_handshake(self) -> None:
        # Only count the dropped handshake here, because the TLS acceptor logs it.
        self.budget.cutoffs.counts[Limit.HANDSHAKE] += 1

    def _make_protocol(self) -> Http2Protocol:
        return Http2Protocol(self)

    async def drain(self, timeout: float) -> None:  # noqa: ASYNC109 - the contract's name
        """Stop accepting, send GOAWAY to clients, end endless streams, then close the connections.

        Other calls have `timeout` seconds to deliver their responses; clients without calls
        have `FAREWELL_S` seconds to disconnect.
        """
        self._draining = True
        await self._stop_listening()
        if self._empty is None:
            return
        now = self.time()
        for protocol in list(self._protocols):
            protocol.drain(now)
        deadline = now + timeout
        farewell = now
        while self._protocols and self.time() < min(deadline, farewell + FAREWELL_S):
            # Call `server_stops` on every connection, without short-circuiting: besides reporting a
            # pending response, it ends endless streams such as watches.
            is_responding = [each.server_stops() for each in list(self._protocols)]
            if any(is_responding):
                farewell = self.time()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._empty.wait(), DRAIN_POLL_S)
        await self.close()

    async def close(self) -> None:
        """Stop accepting and close all connections at once; returns when they are closed."""
        self._draining = True
        await self._stop_listening()
        for protocol in list(self._protocols):
            protocol.cut()
        if self._empty is not None:
            await self._empty.wait()
            if self._handshakes is not None:
                await self._handshakes.wait_closed()
        for timer in (self._deadline_timer, self._tick_timer):
            if timer is not None:
                timer.cancel()
        self._deadline_timer = self._tick_timer = None

    async def _stop_listening(self) -> None:
        # Remove our unix socket files before closing the listeners. While they are open, a new
        # server's socket file cannot get the same inode and be mistaken for ours.
        for path, own in self._unix_paths.items():
            with contextlib.suppress(OSError):
                if os.path.samestat(os.stat(path), own):
                    os.unlink(path)
        self._unix_paths.clear()
        listeners, self._listeners = self._listeners, []
        for listener in listeners:
            _close_listener(listener)
        if self._handshakes is not None:
            self._handshakes.close()
        if listeners:
            await asyncio.sleep(0)

    # The methods that each connection's `Http2Protocol` calls on the server.

    def make_connection(self, protocol: Http2Protocol, peer: str) -> ServerConnection:
        """Make the protocol state for a new socket."""
        return ServerConnection(
            limits=self.limits,
            route=self._route if self._http else self._dispatcher.route,
            deadlines=self._deadlines,
            counters=self.counters,
            wake=lambda: self.wake(protocol),
            peer=peer,
            now=self.time(),
            clock=self.scheduler.clock,
            lend=self.budget.lend if self.limits.paced else None,
        )

    def _route(self, head: RequestHead) -> None:
        """Pass gRPC calls to the dispatcher and other HTTP/2 requests to the HTTP server."""
        if self._http is None or is_grpc(head.content_type):
            self._dispatcher.route(head)
        else:
            self._http.open_stream(head)

    def admit(self, protocol: Http2Protocol, transport: asyncio.BaseTransport) -> bool:
        """Register a new connection; returns False if there are too many or the server stops."""
        count = len(self._protocols) + (self._http.connections if self._http else 0)
        full = count >= self.limits.max_connections or not self._may_keep(transport, count)
        if self._draining or full:
            self.counters.connections_refused += 1
            if full:
                reason = (
                    f"refused a connection: {count} are open, as many as "
                    "the limit of file descriptors allows"
                )
                self.budget.cutoffs.note(protocol.connection.peer, Limit.CONNECTIONS, reason)
            return False
        self.counters.connections_accepted += 1
        self._protocols[protocol] = None
        assert self._empty is not None
        self._empty.clear()
        return True

    def _may_keep(self, transport: asyncio.BaseTransport, others: int) -> bool:
        return open_files.may_keep(transport, others, is_peer=self.limits.for_peers)

    def forget(self, protocol: Http2Protocol) -> None:
        """Remove a closed connection."""
        self._protocols.pop(protocol, None)
        if not self._protocols and self._empty is not None:
            self._empty.set()

    def hand_over(
        self, transport: asyncio.Transport, data: bytes, peer: str, acceptor: Acceptor | None
    ) -> None:
        """Pass the socket of a client without HTTP/2 to another protocol, with its first bytes.

        That is the TLS of `acceptor`, if it is given, else HTTP/1.1.
        """
        if self._draining or not (acceptor or self._http):
            transport.abort()
            return
        successor: asyncio.Protocol
        if acceptor:
            successor = acceptor.make()
        else:
            assert self._http
            successor = self._http.make_protocol(peer)
        transport.set_protocol(successor)
        successor.connection_made(transport)
        successor.data_received(data)

    def wake(self, protocol: Http2Protocol) -> None:
        """Note that a connection has output.

        All such connections are flushed once, in the next loop iteration.
        """
        if not self._dirty:
            self._loop.call_soon(self._flush)
        self._dirty.append(protocol)

    def call_later(self, delay: float, callback: Callable[[], None]) -> asyncio.TimerHandle:
        """Start a timer on the server's loop."""
        return self._loop.call_later(delay, callback)

    def _flush(self) -> None:
        dirty, self._dirty = self._dirty, []
        for protocol in dirty:
            protocol.flush()

    def _arm_deadlines(self, when: float) -> None:
        if self._deadline_timer is not None:
            self._deadline_timer.cancel()
        self._deadline_timer = self._loop.call_at(when, self._expire)

    def _expire(self) -> None:
        self._deadline_timer = None
        following = self._deadlines.expire(self.time())
        if following is not None and self._deadline_timer is None:
            self._arm_deadlines(following)

    def _tick(self) -> None:
        now = self.time()
        for protocol in list(self._protocols):
            protocol.tick(now)
        limits = self.limits
        times = (
            limits.preface_timeout,
            limits.keepalive_interval,
            limits.keepalive_timeout,
            limits.drain_ping_timeout,
        )
        delay = min(MAX_TICK_S, *(seconds / 4 for seconds in times if seconds))
        self._tick_timer = self._loop.call_later(on_beat(self._loop.time(), delay), self._tick)

    def statistics(self) -> Statistics:
        """A snapshot of the counters."""
        counters = self.counters
        return Statistics(
            connections=len(self._protocols),
            streams_open=sum(len(protocol.connection.streams) for protocol in self._protocols),
            connections_accepted=counters.connections_accepted,
            connections_refused=counters.connections_refused,
            calls=counters.calls,
            bytes_received=counters.bytes_received,
            bytes_sent=counters.bytes_sent,
        )


def _close_listener(listener: asyncio.AbstractServer) -> None:
    """Stop accepting now; the listener is closed in the next loop iteration."""
    sockets = cast("Any", listener).sockets
    for each in sockets:
        # Shut the socket down: forks of this process have copies of it, so closing is not enough.
        with socket.socket(fileno=os.dup(each.fileno())) as copy, contextlib.suppress(OSError):
            copy.shutdown(socket.SHUT_RDWR)
    if isinstance(listener, asyncio.Server):
        # Stop accepting now, but close the listener an iteration later. Unlike uvloop, asyncio sets
        # up an accepted connection only then, and would leak it if its listener were already
        # closed.
        loop = listener.get_loop()
        for each in sockets:
            loop.remove_reader(each.fileno())
        loop.call_soon(listener.close)
    else:
        listener.close()

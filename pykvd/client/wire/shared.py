"""A connection that threads share, without a thread or an event loop of its own.

The threads that wait for responses read the socket: one of them *leads* and reads for all, the
others sleep until their call has changed or the lead is passed on to them. A program with one
thread pays for one `poll` and one `recv` per call.

While no thread waits, nothing is read. Before a connection is used, what has arrived until then is
read first, so that a server that went away is noticed before a request is sent to it.
"""

from __future__ import annotations

import contextlib
import socket
import threading
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

from pykvd.client.wire.limits import (
    DOUBT_AFTER,
    GONE,
    KEEPALIVE_PAUSE,
    READ_BYTES,
    SILENT,
)
from pykvd.common import clocks
from pykvd.common.forks import close_kept
from pykvd.common.platforms import LONGEST_WAIT_S, POLLIN, POLLOUT, new_poll
from pykvd.common.status import DEADLINE, Code
from pykvd.net.transport.client_call import Call, no_listener, timeout_text
from pykvd.net.transport.client_connection import ClientConnection
from pykvd.net.transport.keepalive import Action, KeepAlive

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.transport import Metadata
    from pykvd.client.wire.tls import TlsSession

F = TypeVar("F", bound="Callable[..., Any]")

TORN: Final = "an interrupt has ended the connection"


def _whole(method: F) -> F:
    """Decorate a method so that an exception in it, as from a signal, ends the connection.

    After such an interrupt, bytes may be lost or doubled.
    """

    def guarded(connection: Connection, *arguments: Any, **options: Any) -> Any:
        try:
            return method(connection, *arguments, **options)
        except BaseException:
            connection.tear()
            raise

    return cast("F", guarded)


def over(call: Call) -> bool:
    """Whether the call has ended."""
    return call.code is not None


def opened(call: Call) -> bool:
    """Whether the server has admitted the call."""
    return call.opened


class _Waiter:
    """Lets a thread sleep until its call has changed, or it must take over reading the socket."""

    __slots__ = ("_lock", "_set")

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()
        self._set = False

    def set(self) -> None:
        """Wake the sleeping thread; call this under the connection's lock."""
        if not self._set:
            self._set = True
            self._lock.release()

    def wait(self, seconds: float) -> None:
        """Sleep until woken, at most `seconds`; call this outside the connection's lock."""
        self._lock.acquire(timeout=seconds)


class Connection:
    """A socket and its HTTP/2 state, shared by threads that take turns at reading it.

    Invariant: everything but reading from the socket happens under `_lock`; only the leader reads,
    and at most one thread leads.
    """

    def __init__(
        self,
        sock: socket.socket,
        session: TlsSession | None,
        authority: str,
        keepalive: KeepAlive,
    ) -> None:
        self._sock = sock
        self._session = session
        self._core = ClientConnection(authority, secure=session is not None)
        self._lock = threading.Lock()
        self._leading: Call | bool = False
        """The call of the thread that reads; True for the handshake."""
        self._waiters: dict[Call, _Waiter] = {}
        self._unsent = b""
        self._polling_out = False
        self._keepalive = keepalive
        self._last_received = self._expecting_since = clocks.monotonic()
        self._interrupt, self._interrupted = socket.socketpair()
        self.sockets = sock, self._interrupt, self._interrupted
        self._interrupt.setblocking(False)
        self._interrupted.setblocking(False)
        self._poll = new_poll()
        self._poll.register(self._interrupted.fileno(), POLLIN)
        self._poll.register(sock.fileno(), POLLIN)
        sock.setblocking(False)

    @property
    def usable(self) -> bool:
        """Whether calls can be started."""
        return not self._core.lost

    @property
    def is_trusted(self) -> bool:
        """Whether calls can be started, and the connection is not in `doubt`."""
        core = self._core
        if core.is_doubted:
            self._read_arrived()
        return not (core.lost or core.is_doubted)

    @property
    def is_probed(self) -> bool:
        """Whether nothing has arrived since `probe`."""
        self._read_arrived()
        return self._core.is_probed

    @property
    def pinged_too_often(self) -> bool:
        """Whether the server has ended the connection for too many pings."""
        return self._core.pinged_too_often

    @property
    def open(self) -> bool:
        """Whether the connection has not been closed yet."""
        return not self._core.closed

    @_whole
    def start(
        self, path: str, deadline: float, metadata: Metadata, request: bytes | None
    ) -> Call | None:
        """Start a call, unary if there is a request; None if the connection is lost.

        The headers of a stream wait for its first message or for `flush`, which saves a write.
        """
        with self._lock:
            core = self._core
            if not self._leading:
                self._catch_up()
            if core.lost:
                self._settle()
                return None
            if not core.calls:  # silence says something about the server only while calls are open
                self._expecting_since = clocks.monotonic()
            timeout = timeout_text(deadline - clocks.monotonic()) if request is not None else ""
            call = core.start(path, metadata, timeout)
            if request is not None:
                core.send(call, request, last=True)
                self._flush()
            return call

    @_whole
    def flush(self) -> None:
        """Write the queued output to the socket."""
        with self._lock:
            self._flush()

    @_whole
    def send(self, call: Call, message: bytes, *, last: bool) -> None:
        """Queue a message of a call."""
        with self._lock:
            self._core.send(call, message, last=last)
            self._flush()

    @_whole
    def take(self, call: Call) -> bytes:
        """Remove and return the oldest received message of a call."""
        with self._lock:
            message = self._core.take(call)
            self._flush()
            return message

    @_whole
    def cancel(self, call: Call) -> None:
        """End a call, and wake the thread that waits for it."""
        with self._lock:
            if not self._core.closed:
                self._core.cancel(call)
            self._flush()
            self._wake_leader()
            self._settle()

    def nudge(self, call: Call) -> None:
        """Wake the thread that waits for a call, so that it checks its condition again."""
        with self._lock:
            call.changed()
            self._wake_leader()

    def doubt(self, since: float) -> None:
        """If nothing has arrived since time `since`, distrust the connection until bytes do."""
        with self._lock:
            if self._last_received < since < clocks.monotonic() - DOUBT_AFTER:
                self._core.is_doubted = True

    @_whole
    def probe(self) -> None:
        """Ask the server for a sign of life."""
        with self._lock:
            self._core.probe()
            self._flush()

    @property
    def has_queue(self) -> bool:
        """Whether calls wait for a free stream."""
        return self._core.has_queue

    def retire(self, reason: str) -> None:
        """Start no more calls on this connection, and close it when the open ones have ended."""
        with self._lock:
            self._core.retire(reason)
            # The thread that reads the socket may be one of those whose calls are refused.
            self._wake_leader()
            self._settle()

    def close(self, reason: str) -> None:
        """End all calls as CANCELLED and close the socket once no thread reads it any more."""
        with self._lock:
            self._core.cancel_all(reason)
            self._flush()
            self._core.close(reason)
            self._wake_leader()
            self._settle()

    def tear(self) -> None:
        """Close the connection at once, in whatever state it is, and wake all waiters."""
        with self._lock:
            with contextlib.suppress(OSError):
                self._sock.shutdown(socket.SHUT_RDWR)
            self._core.close(TORN)
            for waiter in self._waiters.values():
                waiter.set()
            self._settle()

    def await_handshake(self, deadline: float) -> None:
        """Wait until the server has shown that it speaks HTTP/2; raises OSError."""
        with self._lock:
            self._flush()
            self._leading = True
            # Process what TLS has buffered: the server's HTTP/2 preface may have come with the end
            # of the handshake.
            if self._session is not None:
                self._core.receive(self._session.decrypt(b"")[0])
        try:
            while not self._core.greeted:
                if self._core.lost:
                    raise OSError(self._core.lost)
                if clocks.monotonic() >= deadline:
                    raise TimeoutError("the server sent no HTTP/2 preface")
                self._read_once(deadline)
        finally:
            self._stop_leading()

    def wait(self, call: Call, deadline: float | None, ready: Callable[[Call], bool]) -> None:
        """Wait until the call is ready or has ended; raises TimeoutError."""
        try:
            self._wait(call, deadline, ready)
        except BaseException:  # also after an interrupt another thread must take over reading
            with self._lock:
                self._waiters.pop(call, None)
                if self._leading is call:
                    self._leading = False
                self._pass_lead()
                self._settle()
            raise

    def _wait(self, call: Call, deadline: float | None, ready: Callable[[Call], bool]) -> None:
        while True:
            with self._lock:
                # An interrupt may have closed the connection without giving this call a status, so
                # fail the call here.
                if self._core.closed and call.code is None:
                    call.code = Code.UNAVAILABLE
                    call.text = TORN
                if call.code is not None or ready(call):
                    self._pass_lead()
                    return
                if deadline is not None and clocks.monotonic() >= deadline:
                    raise TimeoutError(DEADLINE)
                waiter = self._take_lead_or_queue(call)
            if waiter is None:
                self._lead(call, deadline, ready)
            else:
                self._follow(call, waiter, deadline)

    def _take_lead_or_queue(self, call: Call) -> _Waiter | None:
        if self._leading:
            waiter = _Waiter()
            self._waiters[call] = waiter
            call.changed = waiter.set
            return waiter
        self._leading = call
        return None

    def _follow(self, call: Call, waiter: _Waiter, deadline: float | None) -> None:
        """Sleep until the call changes or this thread has to read; `_wait` then checks which."""
        left = LONGEST_WAIT_S if deadline is None else max(0.0, deadline - clocks.monotonic())
        waiter.wait(min(left, LONGEST_WAIT_S))
        with self._lock:
            del self._waiters[call]
            call.changed = no_listener

    def _lead(self, call: Call, deadline: float | None, ready: Callable[[Call], bool]) -> None:
        while call.code is None and not ready(call) and not self._core.closed:
            if deadline is not None and clocks.monotonic() >= deadline:
                break
            self._read_once(deadline)
        self._stop_leading()

    def _stop_leading(self) -> None:
        with self._lock:
            self._leading = False
            self._pass_lead()
            self._settle()

    def _pass_lead(self) -> None:
        if not self._leading and self._waiters:
            next(iter(self._waiters.values())).set()

    def _read_once(self, deadline: float | None) -> None:
        """Wait for the socket and handle what comes; run by the one thread that reads for all."""
        left = KEEPALIVE_PAUSE
        if deadline is not None:
            left = min(left, max(0.0, deadline - clocks.monotonic()))
        self._handle(dict(self._poll.poll(left * 1000 + 1)))

    @_whole
    def _handle(self, events: dict[int, int]) -> None:
        if self._interrupted.fileno() in events:
            with contextlib.suppress(BlockingIOError):
                self._interrupted.recv(64)
        ready = events.get(self._sock.fileno(), 0)
        data = self._receive() if ready & ~POLLOUT else None
        with self._lock:
            if data is not None:
                self._received(data)
            if not ready:
                self._tick()
            self._flush()

    def _receive(self) -> bytes | None:
        """Read from the socket; empty at EOF, None if nothing is available."""
        try:
            return self._sock.recv(READ_BYTES)
        except BlockingIOError:
            return None
        except OSError:
            return b""

    def _received(self, data: bytes) -> None:
        if not data:
            self._core.close(GONE)
            return
        self._last_received = clocks.monotonic()
        if self._session is None:
            self._core.receive(data)
            return
        plain, ended = self._session.decrypt(data)
        if plain:
            self._core.receive(plain)
        if ended:
            self._core.close(self._session.failure or GONE)

    @_whole
    def _read_arrived(self) -> None:
        with self._lock:
            if not self._leading:
                self._catch_up()
                self._flush()

    def _catch_up(self) -> None:
        """Process data that arrived on the socket while no thread was reading it."""
        while not self._core.closed and (data := self._receive()) is not None:
            self._received(data)

    def _tick(self) -> None:
        if not self._core.calls:
            return
        silent_since = max(self._last_received, self._expecting_since)
        action = self._keepalive.tick(clocks.monotonic(), silent_since)
        if action is Action.SEND_PING:
            self._core.ping()
        elif action is Action.CUT:
            self._core.close(SILENT)

    def _flush(self) -> None:
        """Write the queued output; the reading thread writes the rest if the socket is full."""
        if self._sock.fileno() < 0:
            return
        data = b"".join(self._core.take_output())
        try:
            self._unsent += data if self._session is None else self._session.encrypt(data)
            if self._unsent:
                self._unsent = self._unsent[self._sock.send(self._unsent) :]
        except BlockingIOError:
            pass
        except OSError as error:  # also TLS errors
            self._core.close(f"{GONE}: {error}")
            self._unsent = b""
        if bool(self._unsent) != self._polling_out:
            self._polling_out = not self._polling_out
            events = POLLIN | POLLOUT if self._polling_out else POLLIN
            self._poll.modify(self._sock.fileno(), events)
            self._wake_leader()
        # Close the sockets here if the write has failed: that ends all calls, so no reading thread
        # will come to do it.
        self._settle()

    def _wake_leader(self) -> None:
        if self._leading:
            with contextlib.suppress(BlockingIOError):
                self._interrupt.send(b"\0")

    def _settle(self) -> None:
        """Close the sockets of a lost connection once no call needs them."""
        if self._core.lost and not self._core.calls and not self._leading:
            self._core.close(self._core.lost)
            for sock in self.sockets:
                close_kept(sock)

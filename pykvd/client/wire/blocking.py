"""The transport for blocking callers: one connection per endpoint, which all threads share."""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import TYPE_CHECKING

from pykvd.client.core.steps import Overdue, SoftDeadline, StillArriving
from pykvd.client.runtime.nesting import deeper
from pykvd.client.runtime.threads import Job, may_dial_in_background
from pykvd.client.transport import CallError
from pykvd.client.wire.limits import (
    CLOSED,
    READ_BYTES,
    REPLACED,
    SILENT,
    Times,
    seems_congested,
    was_left_waiting,
    with_fewer_pings,
)
from pykvd.client.wire.reasons import dial_failure
from pykvd.client.wire.shared import Connection, opened, over
from pykvd.common import clocks
from pykvd.common.forks import keep_in_forks
from pykvd.common.platforms import TIMER_SLACK_S
from pykvd.common.sockets.racing import race
from pykvd.common.sockets.resolving import forward
from pykvd.common.sockets.unix_sockets import connect_unix
from pykvd.common.status import DEADLINE, Code

if TYPE_CHECKING:
    import socket

    from pykvd.client.transport import Metadata
    from pykvd.client.wire.endpoint import Endpoint
    from pykvd.client.wire.tls import TLS, TlsSession
    from pykvd.net.transport.client_call import Call


class BlockingTransport:
    """One endpoint, dialled when it is first needed and again whenever the connection is lost."""

    def __init__(
        self, endpoint: Endpoint, tls: TLS | None = None, times: Times | None = None
    ) -> None:
        self._endpoint = endpoint
        self._tls = tls
        self._times = times or Times()
        self._connection: Connection | None = None
        self._outdated: Connection | None = None
        """The connection that the next call tries to replace."""
        self._congested: Connection | None = None
        """The connection that is replaced in the background, if the next call still uses it."""
        self._answered_start = 0.0
        """When the unary call began that was answered last."""
        self._draining: list[Connection] = []
        """Connections that take no new calls, but may still have some running."""
        self._dialling = threading.Lock()
        """Held by the thread that dials for all. `reconnect` replaces it, so dials may overlap."""
        self._dialling_in_background = threading.Lock()
        self._replacing = threading.Lock()
        """Held while `_connection` changes."""
        self._closed = False

    def unary(self, path: str, request: bytes, deadline: float, metadata: Metadata) -> bytes:
        """Make a unary call and return the reply; see `pykvd.client.transport.Transport`."""
        connection, call = self._start(path, deadline, metadata, request)
        started = clocks.monotonic()
        try:
            if self._congested is not None:
                if connection is self._congested:
                    self._replace_in_background(connection, deadline)
                self._congested = None
            connection.wait(call, deadline, over)
        except TimeoutError:
            if clocks.monotonic() < deadline:  # not our timeout: a signal handler raised it
                connection.cancel(call)
                raise
            connection.doubt(started)
            if isinstance(deadline, SoftDeadline) and call.opened:
                raise Overdue(BlockingStream(connection, call)) from None
            connection.cancel(call)
            if seems_congested(started, self._answered_start) and not connection.has_queue:
                self._congested = connection
            raise CallError(Code.DEADLINE_EXCEEDED, DEADLINE, sent=call.opened) from None
        except BaseException:  # a KeyboardInterrupt must not leave the call behind
            connection.cancel(call)
            raise
        if was_left_waiting(call):
            return self.unary(path, request, deadline, metadata)
        self._answered_start = started
        if call.code or not call.messages:
            raise CallError(
                call.code or Code.INTERNAL, call.text or "no reply", sent=not call.refused
            )
        return call.messages[0]

    def stream(self, path: str, deadline: float, metadata: Metadata) -> BlockingStream:
        """Open a stream; see `pykvd.client.transport.Transport`."""
        connection, call = self._start(path, deadline, metadata, None)
        try:
            connection.wait(call, deadline, opened)
        except TimeoutError:
            connection.cancel(call)
            raise CallError(Code.DEADLINE_EXCEEDED, DEADLINE, sent=False) from None
        except BaseException:  # a KeyboardInterrupt must not leave the call behind
            connection.cancel(call)
            raise
        if was_left_waiting(call):
            return self.stream(path, deadline, metadata)
        return BlockingStream(connection, call)

    def reconnect(self) -> None:
        """Let the next call dial; the old connection serves until the new one has answered."""
        connection = self._connection
        if connection is not None and connection.usable:
            # While the old connection answers, one dial at a time is enough.
            if self._dialling.locked() and connection.is_trusted and not connection.is_probed:
                return
            connection.probe()
        self._dialling = threading.Lock()
        self._outdated = connection

    def close(self) -> None:
        """End all calls and close the socket."""
        self._closed = True
        for connection in (self._connection, *self._draining):
            if connection is not None:
                connection.close(CLOSED)

    def _start(
        self, path: str, deadline: float, metadata: Metadata, request: bytes | None
    ) -> tuple[Connection, Call]:
        final = deadline.final if isinstance(deadline, SoftDeadline) else deadline
        while True:
            connection = self._ready(deadline)
            call = connection.start(path, final, metadata, request)
            if call is not None:
                return connection, call

    def _ready(self, deadline: float) -> Connection:
        """Return a usable connection, dialling one if necessary; raises CallError."""
        connection = self._connection
        outdated = self._outdated
        if connection is not None and connection is not outdated and connection.is_trusted:
            return connection
        self._outdated = None
        left = min(max(0.0, deadline - clocks.monotonic()), threading.TIMEOUT_MAX)
        dialling = self._dialling
        taken: list[bool] = []
        try:
            # Take the lock and record that in one built-in call, so that no interrupt can come in
            # between.
            taken.extend(filter(None, map(dialling.acquire, [True], [left])))
            if not taken:
                raise CallError(Code.DEADLINE_EXCEEDED, DEADLINE, sent=False)
            if self._closed:
                raise CallError(Code.CANCELLED, CLOSED, sent=False)
            connection = self._connection
            if connection is None or connection is outdated or not connection.is_trusted:
                self._set_aside_lost()
                connection = self._adopt(self._connect(deadline), connection)
            if self._closed:  # closed while dialling
                connection.close(CLOSED)
            return connection
        except OSError as error:  # also TimeoutError and ssl.SSLError
            if kept := self._fall_back(deadline):
                return kept
            secure = self._tls is not None
            raise dial_failure(error, self._endpoint, deadline, secure=secure) from None
        finally:
            if taken:
                dialling.release()

    def _replace_in_background(self, old: Connection, deadline: float) -> None:
        """Dial until the deadline, unless a dial is under way; no call waits for this one."""

        def replace() -> None:
            if not self._dialling_in_background.acquire(blocking=False):
                return
            try:
                with suppress(OSError):
                    connection = self._adopt(self._connect(deadline), old)
                    if self._closed:
                        connection.close(CLOSED)
            finally:
                self._dialling_in_background.release()

        if may_dial_in_background() and not self._dialling.locked():
            Job(replace).start()

    def _fall_back(self, deadline: float) -> Connection | None:
        """The old connection after a failed dial, if a call can still use it."""
        old = self._connection
        if old is None:
            return None
        if old.is_trusted:
            return old if clocks.monotonic() < deadline - TIMER_SLACK_S else None
        if old.usable:
            old.probe()
        return None

    def _set_aside_lost(self) -> None:
        with self._replacing:
            lost = self._connection
            if lost is not None and not lost.usable:
                self._draining = [one for one in (lost, *self._draining) if one.open]
                self._connection = None
                if lost.pinged_too_often:
                    self._times = with_fewer_pings(self._times, self._endpoint.text)

    def _adopt(self, new: Connection, old: Connection | None) -> Connection:
        """The connection to use instead of `old`: the new one, unless another dial was faster."""
        if old is not None:
            # Calls that wait behind a silent connection fail, so that they can go elsewhere.
            old.retire(REPLACED if old.is_trusted else SILENT)
        self._set_aside_lost()
        with self._replacing:
            if self._connection is None:
                self._connection = new
            else:
                new.close(REPLACED)
            return self._connection

    def _connect(self, deadline: float) -> Connection:
        return dial(self._endpoint, self._tls, self._times, deadline)


class BlockingStream:
    """A gRPC stream on a connection that threads share; see `pykvd.client.transport.Stream`.

    A signal handler would deadlock if it used this connection while the code that it interrupted
    holds the connection's lock. Code that runs inside `nesting.deeper` makes such a handler use
    other connections. `sync.runner` wraps most I/O in `deeper`, but `send`, `interrupt` and `close`
    bypass the runner, so they call `deeper` themselves.
    """

    def __init__(self, connection: Connection, call: Call) -> None:
        self._connection = connection
        self._call = call
        self._has_begun = False
        """Whether the stream's headers were written."""
        self._interrupted = False
        self._arrived = 0
        """How many bytes of the next message had arrived at the last timeout."""

    def send(self, message: bytes, *, last: bool = False) -> None:
        """Queue a message."""
        self._has_begun = True
        deeper(lambda: self._connection.send(self._call, message, last=last))

    def receive(self, deadline: float | None = None) -> bytes | None:
        """The next message, None at the end; raises CallError or TimeoutError."""
        if not self._has_begun:
            self._has_begun = True
            self._connection.flush()
        call = self._call
        try:
            self._connection.wait(call, deadline, self._ready)
        except TimeoutError:
            if (new_bytes := len(call.partial) - self._arrived) > 0:
                self._arrived += new_bytes
                raise StillArriving(new_bytes, call.missing_bytes) from None
            raise
        if call.messages:
            self._arrived = 0
            return self._connection.take(call)
        if self._interrupted:
            self._interrupted = False
            raise TimeoutError("interrupted")
        if call.code:
            raise CallError(call.code, call.text, sent=not call.refused)
        return None

    def interrupt(self) -> None:
        """End the `receive` that waits, or the next one, with TimeoutError."""
        self._interrupted = True
        deeper(self._connection.nudge, self._call)

    def _ready(self, call: Call) -> bool:
        return bool(call.messages) or self._interrupted

    def close(self) -> None:
        """Cancel the call and wake its reader."""
        deeper(self._connection.cancel, self._call)


def dial(endpoint: Endpoint, tls: TLS | None, times: Times, deadline: float) -> Connection:
    """Connect and await the handshake; raises OSError (also TimeoutError, ssl.SSLError)."""
    dial_s = clocks.in_seconds(times.dial)
    lookup_s = min(dial_s, deadline - clocks.monotonic())
    addresses = [] if endpoint.path else forward(endpoint.host).resolve(lookup_s)
    now = clocks.monotonic()
    until = min(deadline, now + dial_s)
    seconds = max(0.001, until - now)
    if endpoint.path:
        sock = connect_unix(endpoint.path, seconds)
    else:
        sock = race(endpoint.host, endpoint.port, addresses, seconds)
    try:
        session = _secure(sock, endpoint, tls, until) if tls is not None else None
        connection = Connection(sock, session, endpoint.authority, times.keepalive())
    except BaseException:
        sock.close()
        raise
    for each in connection.sockets:
        keep_in_forks(each)
    try:
        connection.await_handshake(until)
    except BaseException:
        connection.close("the server sent no HTTP/2 preface")
        raise
    return connection


def _secure(sock: socket.socket, endpoint: Endpoint, tls: TLS, deadline: float) -> TlsSession:
    from pykvd.client.wire.tls import TlsSession  # noqa: PLC0415 - others start sooner

    session = TlsSession(tls.context, tls.server_name or endpoint.host or "localhost")
    data = b""
    done = False
    while True:
        done, out = session.handshake(data)
        if out:
            sock.sendall(out)
        if done:
            return session
        sock.settimeout(max(0.001, deadline - clocks.monotonic()))
        data = sock.recv(READ_BYTES)
        if not data:
            raise ConnectionResetError("the server ended the TLS handshake")

"""The transport for an event loop: dials a `ClientDriver`, and waits for its calls."""

from __future__ import annotations

import asyncio
import ssl
from functools import partial
from typing import TYPE_CHECKING

from pykvd.client.core.steps import Overdue, SoftDeadline, StillArriving
from pykvd.client.transport import CallError
from pykvd.client.wire.limits import (
    CLOSED,
    DOUBT_AFTER,
    GONE,
    KEEPALIVE_PAUSE,
    REPLACED,
    SILENT,
    Times,
    seems_congested,
    was_left_waiting,
    with_fewer_pings,
)
from pykvd.client.wire.reasons import dial_failure, reason
from pykvd.common import clocks
from pykvd.common.platforms import TIMER_SLACK_S
from pykvd.common.sockets import dialling
from pykvd.common.sockets.resolving import forward
from pykvd.common.status import DEADLINE, Code
from pykvd.common.tasks import shield
from pykvd.net.transport.client_call import Call, no_listener, timeout_text
from pykvd.net.transport.client_connection import DEFAULT_LIMITS, ClientConnection
from pykvd.net.transport.client_driver import ClientDriver

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.transport import Metadata
    from pykvd.client.wire.endpoint import Endpoint
    from pykvd.client.wire.tls import TLS
    from pykvd.net.transport.limits import ClientLimits


class AsyncioTransport:
    """One endpoint, dialled when it is first needed and again whenever the connection is lost."""

    def __init__(
        self,
        endpoint: Endpoint,
        tls: TLS | None = None,
        times: Times | None = None,
        limits: ClientLimits = DEFAULT_LIMITS,
    ) -> None:
        self._endpoint = endpoint
        self._tls = tls
        self._times = times or Times()
        self._limits = limits
        self._connection: ClientDriver | None = None
        self._outdated: ClientDriver | None = None
        """The connection that the next call tries to replace."""
        self._congested: ClientDriver | None = None
        """The connection that is replaced in the background, if the next call still uses it."""
        self._answered_start = 0.0
        """When the unary call began that was answered last."""
        self._connections: set[ClientDriver] = set()
        """All open connections, also those that take no new calls but still have some running."""
        self._dialling: asyncio.Future[ClientDriver] | None = None
        """The dial that calls wait for."""
        self._dials: set[asyncio.Future[ClientDriver]] = set()
        """All dials that are under way; after `reconnect` there may be several."""
        self._closed = False

    async def unary(
        self,
        path: str,
        request: bytes,
        deadline: float,
        metadata: Metadata,
        on_start: Callable[[Call], object] | None = None,
    ) -> bytes:
        """Make a unary call and return the reply; see `transport.AsyncTransport`.

        `on_start` gets the call, which shows how much of the reply has arrived.
        """
        connection = self._connection
        if connection is None or connection is self._outdated or not connection.is_trusted:
            connection = await self._replace(deadline)
        if self._congested is not None:
            if connection is self._congested and not self._dials:
                self._begin_dial()
            self._congested = None
        final = deadline.final if isinstance(deadline, SoftDeadline) else deadline
        call = connection.start(path, metadata, timeout_text(final - clocks.monotonic()))
        connection.send(call, request, last=True)
        if on_start:
            on_start(call)
        started = clocks.monotonic()
        try:
            while call.code is None:
                await _wait(connection, call, deadline)
        except TimeoutError:
            if started < clocks.monotonic() - DOUBT_AFTER:
                connection.doubt(started)
            if isinstance(deadline, SoftDeadline) and call.opened:
                raise Overdue(AsyncioStream(connection, call)) from None
            connection.cancel(call)
            if seems_congested(started, self._answered_start) and not connection.has_queue:
                self._congested = connection
            raise CallError(Code.DEADLINE_EXCEEDED, DEADLINE, sent=call.opened) from None
        except BaseException:  # the caller was cancelled
            connection.cancel(call)
            raise
        if was_left_waiting(call):
            return await self.unary(path, request, deadline, metadata, on_start)
        self._answered_start = started
        if call.code or not call.messages:
            text = call.text or "no reply"
            raise CallError(call.code or Code.INTERNAL, text, sent=not call.refused)
        return call.messages[0]

    async def stream(self, path: str, deadline: float, metadata: Metadata) -> AsyncioStream:
        """Open a stream; see `pykvd.client.transport.AsyncTransport`."""
        connection = self._connection
        if connection is None or connection is self._outdated or not connection.is_trusted:
            connection = await self._replace(deadline)
        call = connection.start(path, metadata)
        try:
            while not call.opened and call.code is None:
                await _wait(connection, call, deadline)
        except TimeoutError:
            connection.cancel(call)
            raise CallError(Code.DEADLINE_EXCEEDED, DEADLINE, sent=False) from None
        except BaseException:  # the caller was cancelled
            connection.cancel(call)
            raise
        if was_left_waiting(call):
            return await self.stream(path, deadline, metadata)
        return AsyncioStream(connection, call)

    def reconnect(self) -> None:
        """Let the next call dial; the old connection serves until the new one has answered."""
        connection = self._connection
        if connection is not None and not connection.lost:
            # While the old connection answers, one dial at a time is enough.
            if self._dialling in self._dials and connection.is_trusted and not connection.is_probed:
                return
            connection.probe()
        self._dialling = None
        self._outdated = connection

    def is_receiving(self, since: float) -> bool:
        """Whether parts of a large message have arrived since that time."""
        return any(each.amid_message_at >= since for each in self._connections)

    async def close(self) -> None:
        """End all calls and close the socket."""
        self._closed = True
        for each in self._dials:
            each.cancel()
        for connection in list(self._connections):
            connection.abort(CLOSED)
            await asyncio.wait([connection.gone])

    async def _replace(self, deadline: float) -> ClientDriver:
        """Return a new connection, or the old one if the dial fails; raises CallError."""
        self._outdated = None
        try:
            return await self._dial(deadline)
        except CallError:
            old = self._connection
            if old is None or old.lost:
                raise
            if not old.is_trusted:
                old.probe()
                raise
            if clocks.monotonic() >= deadline - TIMER_SLACK_S:
                raise
            return old

    async def _dial(self, deadline: float) -> ClientDriver:
        """Dial one new connection for all calls that wait for one; raises CallError."""
        if self._closed:
            raise CallError(Code.CANCELLED, CLOSED, sent=False)
        if self._dialling is None or self._dialling.done():
            self._dialling = self._begin_dial()
        awaited = self._dialling
        try:
            async with asyncio.timeout(max(0.0, deadline - clocks.monotonic())):
                return await shield(awaited)
        # OSError includes TimeoutError and ssl.SSLError.
        except OSError as error:
            # The caller's deadline may have come during the DNS look-up; then report the look-up's
            # last error.
            dns = None if awaited.done() else forward(self._endpoint.host).error
            secure = self._tls is not None
            raise dial_failure(dns or error, self._endpoint, deadline, secure=secure) from None
        except asyncio.CancelledError:
            if self._closed:
                raise CallError(Code.CANCELLED, CLOSED, sent=False) from None
            raise
        finally:
            # Avoid a reference cycle: the traceback of the dial's error refers to this frame.
            del awaited

    def _begin_dial(self) -> asyncio.Future[ClientDriver]:
        begun = asyncio.ensure_future(self._connect())
        self._dials.add(begun)
        begun.add_done_callback(self._dial_ended)
        return begun

    def _dial_ended(self, ended: asyncio.Future[ClientDriver]) -> None:
        self._dials.discard(ended)
        # No call may have waited for this dial, and asyncio logs an error that is never retrieved.
        if not ended.cancelled():
            ended.exception()

    async def _connect(self) -> ClientDriver:
        """Dial, and return the connection to use: the new one, unless another dial was faster."""
        if self._connection is not None and self._connection.pinged_too_often:
            # Forget the connection that the server ended for too many pings now. Otherwise, if the
            # dial below fails, the next one would double the ping interval again.
            self._connection = None
            self._times = with_fewer_pings(self._times, self._endpoint.text)
        old = self._connection
        connection = await dial(self._endpoint, self._tls, self._times, self._limits)
        if old is not None:
            # Calls that wait behind a silent connection fail, so that they can go elsewhere.
            old.retire(REPLACED if old.is_trusted else SILENT)
        self._connections.add(connection)
        connection.gone.add_done_callback(lambda _: self._connections.discard(connection))
        if self._connection is None or self._connection.lost:
            self._connection = connection
        else:
            connection.retire(REPLACED)
        return self._connection


class AsyncioStream:
    """A gRPC stream on an event loop's connection; see `pykvd.client.transport.AsyncStream`."""

    def __init__(self, connection: ClientDriver, call: Call) -> None:
        self._connection = connection
        self._call = call
        self._interrupted = False
        self._arrived = 0
        """How many bytes of the next message had arrived at the last timeout."""

    @property
    def partial_bytes(self) -> int:
        """How many bytes of an unfinished message have arrived."""
        return len(self._call.partial)

    def is_behind_message(self, since: float) -> bool:
        """Whether parts of a large message have arrived on its connection since that time."""
        return self._connection.amid_message_at >= since

    def send(self, message: bytes, *, last: bool = False) -> None:
        """Queue a message."""
        self._connection.send(self._call, message, last=last)

    async def receive(self, deadline: float | None = None) -> bytes | None:
        """The next message, None at the end; raises CallError or TimeoutError."""
        call = self._call
        try:
            while call.code is None and not call.messages and not self._interrupted:
                await _wait(self._connection, call, deadline)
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
        self._call.changed()

    def close(self) -> None:
        """Cancel the call and wake its reader."""
        self._connection.cancel(self._call)


async def _wait(connection: ClientDriver, call: Call, deadline: float | None) -> None:
    """Wait until the call has changed; raises TimeoutError."""
    changed = connection.loop.create_future()

    def wake(*, in_time: bool = True) -> None:
        if not changed.done():
            # Report a timeout as a result, because an exception would form a cycle with this frame.
            changed.set_result(in_time)

    call.changed = wake
    timer = None
    if deadline is not None:
        left = max(0.0, deadline - clocks.monotonic())
        timer = connection.loop.call_later(left, partial(wake, in_time=False))
    try:
        if not await changed:
            raise TimeoutError(DEADLINE)
    finally:
        call.changed = no_listener
        if timer is not None:
            timer.cancel()


def _explain_loss(error: Exception | None) -> str:
    if isinstance(error, ssl.SSLError):
        return reason(error)
    return f"{GONE}: {error}" if error else GONE


async def dial(
    endpoint: Endpoint, tls: TLS | None, times: Times, limits: ClientLimits
) -> ClientDriver:
    """Connect and await the handshake; raises OSError (also TimeoutError, ssl.SSLError)."""
    context = tls.context if tls is not None else None
    name = None
    if tls is not None:
        name = tls.server_name or endpoint.host or "localhost"
    connection = ClientDriver(
        ClientConnection(endpoint.authority, secure=tls is not None, limits=limits),
        times.keepalive(),
        pause=KEEPALIVE_PAUSE,
        clock=clocks.monotonic,
        silent=SILENT,
        explain_loss=_explain_loss,
    )
    place = endpoint.path or (endpoint.host, endpoint.port)
    dial_s = clocks.in_seconds(times.dial)
    async with dialling.dial(connection, place, dial_s, dial_s, ssl=context, server_hostname=name):
        try:
            await shield(connection.handshake)
        except BaseException:
            connection.abort("the server sent no HTTP/2 preface")
            raise
    if connection.lost:
        raise OSError(connection.lost)
    return connection

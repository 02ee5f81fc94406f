"""Calls of an `AsyncClient` to a server on the same event loop (`pykvd.client.transport`)."""

from __future__ import annotations

import asyncio
import os
from collections import deque
from typing import TYPE_CHECKING

from pykvd.api.v3.in_process import ForkedError, new_peer
from pykvd.client.transport import CallError
from pykvd.client.wire.carrying import ours
from pykvd.common import clocks, cycles
from pykvd.common.files.pinned_paths import LostError
from pykvd.common.hints import with_hint
from pykvd.common.status import DEADLINE, Code, RpcError
from pykvd.server.running import RemovedError

if TYPE_CHECKING:
    from pykvd.api.v3.calls import ClientEvent, LocalCall, LocalStream
    from pykvd.api.v3.in_process import Host, InProcessServices
    from pykvd.client.transport import Metadata

CLOSED = "the client is closed"
NOT_RUNNING = "the embedded server is not running"
SERVER_CLOSED = "the embedded server is closed"
_INTERRUPTED = RpcError(Code.CANCELLED, "interrupted")


class InProcessTransport:
    """The base class of client transports to `host`, a server in the same process.

    Such a transport outlives a restart of the server, and raises ForkedError after a fork.
    """

    def __init__(self, host: Host) -> None:
        self._host = host
        self._peer = new_peer()
        self._owner = os.getpid()
        self._closed = False

    def _enter(self, deadline: float) -> InProcessServices:
        """Return the server's services if a call may start; else raise CallError."""
        if os.getpid() != self._owner:
            raise ForkedError(self._owner)
        if self._closed:
            raise CallError(Code.CANCELLED, CLOSED, sent=False)
        if self._host.closed:
            raise CallError(Code.CANCELLED, SERVER_CLOSED, sent=False, permanent=True)
        services = self._host.in_process
        if services is None:
            failure = self._host.failure
            text = with_hint(f"{NOT_RUNNING}: {failure}" if failure else NOT_RUNNING)
            # Only a lost data directory or a removed member is permanent. After other failures, the
            # program can start the server again on the same store.
            permanent = isinstance(failure, LostError | RemovedError)
            raise CallError(Code.UNAVAILABLE, text, sent=False, permanent=permanent)
        self._check_caller(services)
        if deadline <= clocks.monotonic():
            raise CallError(Code.DEADLINE_EXCEEDED, DEADLINE, sent=False)
        return services

    def _check_caller(self, services: InProcessServices) -> None:
        """Raise RuntimeError if the caller runs on the wrong thread or loop."""
        raise NotImplementedError


@ours
class LoopTransport(InProcessTransport):
    """The `AsyncTransport` to a server on the same event loop, without a socket.

    It raises RuntimeError on another loop than the server's.
    """

    carries_any_method = True

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        self._calls: dict[asyncio.Future[bytes], None] = {}
        self._streams: dict[LoopStream, None] = {}

    async def unary(self, path: str, request: bytes, deadline: float, metadata: Metadata) -> bytes:
        """Call a unary method of the in-process server, and return its response."""
        services = self._enter(deadline)
        response: asyncio.Future[bytes] = services.loop.create_future()
        left = deadline - clocks.monotonic()
        call = services.call(
            path,
            request,
            dict(metadata),
            services.loop.time() + left,
            lambda it: _settle(response, it),
            self._peer,
        )
        if response.done():
            return await cycles.outcome(response)
        self._calls[response] = None
        timer = services.loop.call_later(left, _expire, response, call)
        try:
            return await cycles.outcome(response)
        finally:
            timer.cancel()
            self._calls.pop(response, None)
            call.abandon()

    async def stream(self, path: str, deadline: float, metadata: Metadata) -> LoopStream:
        """Open a streaming call to the in-process server."""
        stream = LoopStream(self._enter(deadline), self._peer, path, metadata, self._streams)
        self._streams[stream] = None
        return stream

    async def close(self) -> None:
        """Close the transport, and cancel its calls and streams."""
        self._closed = True
        for response in list(self._calls):
            _settle(response, RpcError(Code.CANCELLED, CLOSED))
        for stream in list(self._streams):
            stream.close()

    def _check_caller(self, services: InProcessServices) -> None:
        if asyncio.get_running_loop() is not services.loop:
            raise RuntimeError("this client belongs to the event loop on which its server runs")


class LoopStream:
    """The client's side of a streaming call to a server on the same event loop."""

    def __init__(
        self,
        services: InProcessServices,
        peer: str,
        path: str,
        metadata: Metadata,
        siblings: dict[LoopStream, None],
    ) -> None:
        self._services = services
        self._siblings = siblings
        self._received: deque[ClientEvent] = deque()
        self._waiter: asyncio.Future[None] | None = None
        self._stream: LocalStream = services.stream(path, dict(metadata), self._deliver, peer)

    def _deliver(self, item: ClientEvent) -> None:
        self._received.append(item)
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def send(self, message: bytes, *, last: bool = False) -> None:
        """Send a request message to the server; `last` ends the requests."""
        self._services.send(self._stream, message, last=last)

    async def receive(self, deadline: float | None = None) -> bytes | None:
        """Wait for the server's next message; return None when the stream has ended."""
        while not self._received:
            self._waiter = self._services.loop.create_future()
            left = None if deadline is None else deadline - clocks.monotonic()
            async with asyncio.timeout(left):
                await self._waiter
        item = self._received.popleft()
        if isinstance(item, bytes):
            self._stream.consumed(len(item))
            return item
        if item is _INTERRUPTED:
            raise TimeoutError
        # Put the end of the stream back, so that every later receive gets it too.
        self._received.appendleft(item)
        self._siblings.pop(self, None)
        if item is None:
            return None
        raise CallError(item.code, item.message)

    def interrupt(self) -> None:
        """Make the waiting or next `receive` raise TimeoutError."""
        self._deliver(_INTERRUPTED)

    def close(self) -> None:
        """Cancel the streaming call, and drop its unread messages."""
        self._siblings.pop(self, None)
        self._received.clear()
        self._stream.cancel()
        self._deliver(RpcError(Code.CANCELLED, CLOSED))


def _settle(response: asyncio.Future[bytes], outcome: bytes | RpcError) -> None:
    if response.done():
        return
    if isinstance(outcome, bytes):
        response.set_result(outcome)
    else:
        response.set_exception(CallError(outcome.code, outcome.message))


def _expire(response: asyncio.Future[bytes], call: LocalCall) -> None:
    call.abandon()
    _settle(response, RpcError(Code.DEADLINE_EXCEEDED, DEADLINE))

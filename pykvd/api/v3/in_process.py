"""Calls of a server's services from the same process, without the network."""

from __future__ import annotations

import asyncio
import os
import threading
from itertools import count
from typing import TYPE_CHECKING, NamedTuple, Protocol

from pykvd.api.v3.calls import LocalCall, LocalStream
from pykvd.common.etcd.errors import Failure
from pykvd.common.status import Code, RpcError
from pykvd.net.transport.grpc import message_too_large

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from pykvd.api.v3.calls import ClientEvent
    from pykvd.api.v3.services import Services


_numbers = count(1)


def new_peer() -> str:
    """Return a new peer address for a client in this process; fair queues are keyed by it."""
    return f"in-process:{next(_numbers)}"


class ForkedError(RuntimeError):
    """Raised when a forked child process uses an embedded server that its parent started."""

    def __init__(self, owner: int) -> None:
        super().__init__(
            f"this server runs in process {owner}, not in its fork {os.getpid()}: connect to its "
            "endpoint with a client of this process, or start a server here"
        )


class _Program(NamedTuple):
    """The `Caller` of all in-process calls; `peer` is what logs and services see."""

    metadata: Mapping[str, str]
    deadline: float | None
    peer: str
    common_name: str = ""


class Host(Protocol):
    """An embedded server; it may stop and start again until it is closed for good."""

    @property
    def in_process(self) -> InProcessServices | None:
        """The embedded server's services, or None while the server is not running."""

    @property
    def failure(self) -> BaseException | None:
        """Why the server has stopped by itself, if it has."""

    @property
    def closed(self) -> bool:
        """Whether the server will never run again."""


class InProcessServices:
    """The services of one running server for callers on its loop.

    Requests have the same size limit and errors as on the network, and the handlers are the same,
    with the same guard in front.
    """

    def __init__(self, services: Services, *, max_message_bytes: int) -> None:
        self.loop = asyncio.get_running_loop()
        self.thread = threading.get_ident()
        self._services = services
        self._max_message_bytes = max_message_bytes
        self._calls: dict[LocalCall, None] = {}
        self._streams: dict[LocalStream, None] = {}
        self._closed = False
        self._refuses_posts = False
        self._posting = threading.Lock()

    def post(self, step: Callable[[], None]) -> bool:
        """Schedule a function on the server's event loop from another thread.

        Returns False if the server has ended.
        """
        with self._posting:
            if not self._refuses_posts:
                self.loop.call_soon_threadsafe(step)
            return not self._refuses_posts

    def call(
        self,
        path: str,
        request: bytes,
        metadata: Mapping[str, str],
        deadline: float | None,
        answered: Callable[[bytes | RpcError], None],
        peer: str = "in-process",
    ) -> LocalCall:
        """Start a unary call, which may finish at once. `deadline` is on the loop's clock."""
        call = LocalCall(_Program(metadata, deadline, peer), answered)
        handler = self._services.unary.get(path)
        if refusal := self._refusal(known=handler is not None, path=path, request=request):
            call.fail(refusal.code, refusal.message)
        else:
            assert handler is not None
            call.run(handler, request)
        if not call.done:
            self._calls[call] = None
            call.release = self._forget_call
        return call

    def stream(
        self,
        path: str,
        metadata: Mapping[str, str],
        deliver: Callable[[ClientEvent], None],
        peer: str = "in-process",
    ) -> LocalStream:
        """Start a streaming call."""
        stream = LocalStream(_Program(metadata, None, peer), deliver)
        handler = self._services.streams.get(path)
        if refusal := self._refusal(known=handler is not None, path=path):
            stream.finish(refusal.code, refusal.message)
        else:
            assert handler is not None
            self._streams[stream] = None
            stream.release = self._forget_stream
            stream.start(handler)
        return stream

    def send(self, stream: LocalStream, message: bytes, *, last: bool) -> None:
        """Pass a client's message to its stream."""
        if stream.done:
            return
        if len(message) > self._max_message_bytes:
            error = message_too_large(len(message), self._max_message_bytes)
            stream.refuse(error)
        else:
            stream.request(message, last=last)

    def _refusal(self, *, known: bool, path: str, request: bytes = b"") -> RpcError | None:
        if self._closed:
            return Failure.STOPPED.error()
        if not known:
            service, _, method = path.removeprefix("/").rpartition("/")
            return RpcError(Code.UNIMPLEMENTED, f"unknown method {method} for service {service}")
        if len(request) > self._max_message_bytes:
            return message_too_large(len(request), self._max_message_bytes)
        return None

    def _forget_call(self, call: LocalCall, _code: int) -> None:
        self._calls.pop(call, None)

    def _forget_stream(self, stream: LocalStream, _code: int) -> None:
        self._streams.pop(stream, None)

    def close(self) -> None:
        """Refuse new calls and end the streams; the node finishes calls in progress."""
        self._closed = True
        for stream in list(self._streams):
            stream.refuse(Failure.STOPPED.error())

    def refuse_posts(self) -> None:
        """Fail all remaining calls, and accept no more functions from other threads (`post`).

        Functions that were posted before still run in the next loop iteration.
        """
        self.close()
        for call in list(self._calls):
            call.abandon()
            call.answered(Failure.STOPPED.error())
        with self._posting:
            self._refuses_posts = True

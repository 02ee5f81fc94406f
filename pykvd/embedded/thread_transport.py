"""Connects a `Client` in any thread with a server whose loop runs in another one.

The caller posts its request to the server's loop and sleeps until the answer is in its queue. It
needs no socket, no frames and no event loop. It watches its deadline itself, which therefore works
even if the server's loop hangs.
"""

from __future__ import annotations

import os
import threading
from functools import partial
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING

from pykvd.api.v3.calls import LOW_WATER
from pykvd.client.transport import CallError
from pykvd.client.wire.carrying import ours
from pykvd.common import clocks
from pykvd.common.status import DEADLINE, Code, RpcError
from pykvd.server.embedding import check_threads
from pykvd.server.loop_transport import CLOSED, NOT_RUNNING, InProcessTransport

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.api.v3.calls import ClientEvent, LocalCall, LocalStream
    from pykvd.api.v3.in_process import Host, InProcessServices
    from pykvd.client.transport import Metadata

_NEVER_RAN = RpcError(Code.UNAVAILABLE, NOT_RUNNING)
_INTERRUPTED = RpcError(Code.CANCELLED, "interrupted")


@ours
class ThreadTransport(InProcessTransport):
    """A client's `Transport` to a server in another thread of this process, without a socket.

    Raises RuntimeError if it is used on the server's own thread, which would wait for itself.
    """

    carries_any_method = True

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        self._lock = threading.Lock()
        self._waiting: dict[_Waiting, None] = {}

    def unary(self, path: str, request: bytes, deadline: float, metadata: Metadata) -> bytes:
        """Make a unary call on the server's loop, and wait for the response until the deadline."""
        services = self._enter(deadline)
        waiting = _Unary(services, self._peer, path, request, deadline, metadata)
        self._add(waiting)
        try:
            waiting.post(waiting.start)
            return waiting.answer(deadline)
        finally:
            self._discard(waiting)

    def stream(self, path: str, deadline: float, metadata: Metadata) -> ThreadStream:
        """Open a streaming call on the server's loop."""
        stream = ThreadStream(self._enter(deadline), self._peer, path, metadata, self._discard)
        self._add(stream)
        stream.post(stream.start)
        return stream

    def close(self) -> None:
        """End all calls of this transport from the client's side."""
        if os.getpid() != self._owner:
            # In a forked child the open calls belong to the parent process, and must not be ended.
            return
        with self._lock:
            self._closed = True
            waiting, self._waiting = list(self._waiting), {}
        for each in waiting:
            each.close()

    def _check_caller(self, services: InProcessServices) -> None:
        check_threads()
        if services.thread == threading.get_ident():
            raise RuntimeError("a blocking client on its server's own thread would wait for itself")

    def _add(self, waiting: _Waiting) -> None:
        with self._lock:
            if self._closed:
                raise CallError(Code.CANCELLED, CLOSED, sent=False)
            self._waiting[waiting] = None

    def _discard(self, waiting: _Waiting) -> None:
        with self._lock:
            self._waiting.pop(waiting, None)


class _Waiting:
    """An in-process call whose client thread waits on a queue for the server's messages."""

    def __init__(self, services: InProcessServices) -> None:
        self.services = services
        self.heard: SimpleQueue[ClientEvent] = SimpleQueue()

    def post(self, step: Callable[[], None]) -> None:
        """Schedule a function on the server's loop; if the loop has ended, the call ends too."""
        if not self.services.post(step):
            self.heard.put(_NEVER_RAN)

    def next(self, deadline: float | None) -> ClientEvent:
        """Wait for the call's next message, or its end. Raises TimeoutError."""
        left = None if deadline is None else max(0.0, deadline - clocks.monotonic())
        try:
            return self.heard.get(timeout=left)
        except Empty:
            raise TimeoutError from None

    def close(self) -> None:
        """End the call from the client's side."""
        raise NotImplementedError


class _Unary(_Waiting):
    def __init__(
        self,
        services: InProcessServices,
        peer: str,
        path: str,
        request: bytes,
        deadline: float,
        metadata: Metadata,
    ) -> None:
        super().__init__(services)
        self._peer = peer
        self._path = path
        self._request = request
        self._deadline = deadline
        self._metadata = metadata
        self._call: LocalCall | None = None
        self._given_up = False

    def start(self) -> None:
        """Make the call on the server's loop, unless its caller has given up."""
        if self._given_up:
            return
        loop_deadline = self.services.loop.time() + self._deadline - clocks.monotonic()
        self._call = self.services.call(
            self._path,
            self._request,
            dict(self._metadata),
            loop_deadline,
            self.heard.put,
            self._peer,
        )

    def answer(self, deadline: float) -> bytes:
        """Wait for the call's response; raises CallError."""
        try:
            answer = self.next(deadline)
        except TimeoutError:
            self._leave()
            raise CallError(Code.DEADLINE_EXCEEDED, DEADLINE) from None
        # Whatever ends the wait, also a KeyboardInterrupt, must not leave the call running at the
        # server.
        except BaseException:
            self._leave()
            raise
        if isinstance(answer, bytes):
            return answer
        assert answer is not None
        raise CallError(answer.code, answer.message, sent=answer is not _NEVER_RAN)

    def close(self) -> None:
        self._leave()
        self.heard.put(RpcError(Code.CANCELLED, CLOSED))

    def _leave(self) -> None:
        self._given_up = True
        self.post(self._abandon)

    def _abandon(self) -> None:
        if self._call is not None:
            self._call.abandon()


class ThreadStream(_Waiting):
    """The client's end of a streaming call to a server in another thread of this process."""

    def __init__(
        self,
        services: InProcessServices,
        peer: str,
        path: str,
        metadata: Metadata,
        over: Callable[[_Waiting], None],
    ) -> None:
        super().__init__(services)
        self._peer = peer
        self._path = path
        self._metadata = metadata
        self._over = over
        self._stream: LocalStream | None = None
        self._read = 0

    def start(self) -> None:
        """Begin the streaming call on the server's loop."""
        self._stream = self.services.stream(
            self._path, dict(self._metadata), self.heard.put, self._peer
        )

    def send(self, message: bytes, *, last: bool = False) -> None:
        """Send a request on the stream; `last` says that no further one follows."""
        self.post(partial(self._send, message, last))

    def _send(self, message: bytes, last: bool) -> None:
        assert self._stream is not None
        self.services.send(self._stream, message, last=last)

    def receive(self, deadline: float | None = None) -> bytes | None:
        """Wait for the stream's next response; None once the stream has ended."""
        item = self.next(deadline)
        if isinstance(item, bytes):
            self._note_read(len(item))
            return item
        if item is _INTERRUPTED:
            raise TimeoutError
        # Put the stream's end back into the queue, so that later receives see it too.
        self.heard.put(item)
        self._over(self)
        if item is None:
            return None
        raise CallError(item.code, item.message, sent=item is not _NEVER_RAN)

    def _note_read(self, size: int) -> None:
        """Report the bytes read to the server in batches, as each report wakes its event loop."""
        self._read += size
        if self._read >= LOW_WATER:
            self.post(partial(self._consumed, self._read))
            self._read = 0

    def _consumed(self, size: int) -> None:
        assert self._stream is not None
        self._stream.consumed(size)

    def interrupt(self) -> None:
        """End the `receive` that waits, or the next one, with TimeoutError."""
        self.heard.put(_INTERRUPTED)

    def close(self) -> None:
        """Cancel the stream from the client's side."""
        self._over(self)
        self.post(self._cancel)
        self.heard.put(RpcError(Code.CANCELLED, CLOSED))

    def _cancel(self) -> None:
        if self._stream is not None:
            self._stream.cancel()

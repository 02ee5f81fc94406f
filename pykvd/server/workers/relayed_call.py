"""A unary call from a worker, whose large reply crosses the channel as its client reads.

So other replies pass it, and it waits in the main process, under the member's whole memory limit.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING

from pykvd.api.v3.calls import LocalCall
from pykvd.common.status import Code, RpcError
from pykvd.net.transport.service import PARTS_BYTES
from pykvd.server.workers import channel as kind

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.server.workers.link import Head, WorkerLink

#: The most bytes of one reply that may be on their way through a worker at a time. A larger reply
#: is sent piece by piece, as the client consumes it.
WINDOW_BYTES = 2 * PARTS_BYTES


class RelayedCall(LocalCall):
    """A worker's unary call in the main process, which sends a large reply in parts.

    It is a `PartedCall`, and a `Holder` of the link's budget until its last part is sent.
    """

    __slots__ = (
        "_consumed",
        "_link",
        "_number",
        "_parts",
        "_size",
        "_window",
        "_writable",
        "buffered",
        "noted",
    )

    def __init__(self, head: Head, number: int, link: WorkerLink) -> None:
        super().__init__(head, partial(link.answer, number))
        self._link = link
        self._number = number
        self.buffered = self._consumed = 0
        self.noted = False

    def reply(self, message: bytes) -> None:
        """Send the whole reply to the worker, in parts if it is large."""
        if len(message) <= WINDOW_BYTES:
            super().reply(message)
        else:
            self.begin_reply(len(message), lambda: None)
            self.send_parts([message])
            self.end_reply()

    def begin_reply(self, size: int, writable: Callable[[], None]) -> None:
        """Begin a reply of `size` bytes; `writable` is called when more parts may be sent."""
        if not self.done:
            self._size = size
            self._writable = writable
            self._window = WINDOW_BYTES
            self._parts: deque[bytes | memoryview] = deque()
            self._link.calls[self._number] = self
            self._link.channel.send(kind.BEGIN, self._number, size)

    def send_parts(self, parts: list[bytes]) -> None:
        """Queue further parts of the reply, and send what the worker has room for."""
        if not self.done:
            self._parts.extend(filter(None, parts))
            self.buffered += sum(map(len, parts))
            self.consumed(0)

    def end_reply(self) -> None:
        """End the reply, once its queued parts are sent."""
        if not self.done:
            self._end(Code.OK, self._size)
            self.consumed(0)

    def consumed(self, size: int) -> None:
        """Send further parts: the client's connection has taken `size` bytes."""
        self._window += size
        self._consumed += size
        while self._parts and self._window:
            part = self._parts.popleft()
            if len(part) > self._window:
                self._parts.appendleft(memoryview(part)[self._window :])
                part = memoryview(part)[: self._window]
            self._window -= len(part)
            self.buffered -= len(part)
            self._link.channel.send(kind.PART, self._number, 0, part)
        if self.done and not self._parts:
            self._link.forget(self._number)
            self._link.channel.send(kind.END, self._number)
        elif self.buffered <= PARTS_BYTES:
            self._writable()
        self._link.budget.note(self)

    @property
    def held(self) -> int:
        """The reply's unsent bytes, which count against the main process's memory budget."""
        return self.buffered if self._number in self._link.calls else 0

    @property
    def progress(self) -> int:
        """The bytes of the reply that the client's connection has taken so far."""
        return self._consumed

    def let_go(self, reason: str) -> None:
        """Fail the call to free the memory of its unsent reply."""
        self.abandon(Code.RESOURCE_EXHAUSTED)
        self._link.answer(self._number, RpcError(Code.RESOURCE_EXHAUSTED, reason))

"""Buffers the history that a slow watch still needs, when a compaction wants to remove it.

While a stream has a backlog, all its responses go through it, so they keep their order.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Protocol

from pykvd.api.v3.paced_answers import PacedAnswers, Rest, report_cut
from pykvd.common import memory
from pykvd.net.transport import Stream, frame_message
from pykvd.store.mvcc.backend.spool import SpoolError
from pykvd.store.mvcc.slow_readers import RevisionPin


class BacklogOwner(Protocol):
    """What a backlog needs from the watch stream that it belongs to."""

    @property
    def is_client_slow(self) -> bool:
        """Whether the stream has so many unsent bytes that the backlog should wait."""

    def backlog_ended(self, *, is_sent: bool) -> None:
        """Go on without the backlog. If `is_sent` is false, some responses were lost."""


class WatchBacklog:
    """Queues the watch responses for one slow client; `wake` asks the store for more events."""

    def __init__(
        self, answers: PacedAnswers, stream: Stream, owner: BacklogOwner, wake: Callable[[], None]
    ) -> None:
        self._stream = stream
        self._owner = owner
        self._wake = wake
        self._reservation = answers.memory.reservation(stream.peer)
        self._rest = Rest(answers, self._reservation)
        #: The number of watch responses in each part of `_rest`, the queue of unsent data.
        self._counts: deque[int] = deque()
        #: How many of this stream's watches keep old revisions pinned that maintenance, such as a
        #: compaction, is waiting for.
        self._wanted = 0
        self._changed = asyncio.Event()
        #: This event is set while every queued watch response has reserved memory or is in a
        #: temporary file. A compaction makes slow watches queue their pending events one watch at a
        #: time, and waits for this event in between, so that their responses do not all pile up in
        #: memory.
        self._settled = asyncio.Event()
        #: The number of bytes that this backlog has written to the stream.
        self.size = 0
        self._task = memory.vital(asyncio.create_task(self._run()))

    @property
    def buffered(self) -> int:
        """The number of bytes written to the stream that the client has not read yet."""
        return self._stream.buffered

    @property
    def congested(self) -> bool:
        """Whether the store should hold back further events for this slow client.

        Events are accepted only so that a watch can release its pinned revision.
        """
        return not self._wanted or self._rest.must_settle

    def take_history(self, pin: RevisionPin) -> None:
        """Queue a slow watch's pending events now, so that its old revisions can be compacted.

        Events are accepted regardless of the client's pace until `pin` is released.
        """
        self._wanted += 1
        pin.when_released(self._released)
        pin.put_away = self._settled
        self._wake()

    def _released(self) -> None:
        self._wanted -= 1
        self._changed.set()

    def send(self, message: bytes) -> None:
        """Queue one watch response behind the earlier ones."""
        self.send_shared(frame_message(message))

    def send_shared(self, framed: bytes, count: int = 1) -> None:
        """Queue `count` watch responses that already have their gRPC frames."""
        self._rest.add([framed])
        self._counts.append(count)
        self._settled.clear()
        self._changed.set()

    def writable(self) -> None:
        """Note that the client has caught up."""
        self._changed.set()

    def cancel(self) -> None:
        """Drop the responses: the stream has ended."""
        self._task.cancel()
        self._settled.set()

    async def _run(self) -> None:
        with self._reservation:
            self._reservation.outgoing = self
            try:
                await self._send_all()
            except SpoolError as error:
                report_cut(self._stream.peer, error)
            finally:
                self._rest.clear()
                self._settled.set()
        self._owner.backlog_ended(is_sent=not self._counts)

    async def _send_all(self) -> None:
        rest = self._rest
        while self._wanted or self._counts:
            self._changed.clear()
            if rest.has_new:
                await rest.settle()
                self._wake()
                continue
            self._settled.set()
            if rest and not self._owner.is_client_slow:
                framed = await rest.take()
                self.size += len(framed)
                self._stream.send_shared(framed, self._counts.popleft())
            else:
                await self._changed.wait()

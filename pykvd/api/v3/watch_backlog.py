"""Takes the history of a slow watch from the past out of the store, when a compaction wants it.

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
from pykvd.store.mvcc.slow_readers import Hold


class Owner(Protocol):
    """The session of the stream."""

    @property
    def is_client_slow(self) -> bool:
        """Whether the stream itself has enough unsent bytes."""

    def backlog_ended(self, *, is_sent: bool) -> None:
        """Go on without the backlog; if it is not sent, responses are missing."""


class WatchBacklog:
    """The responses that wait for one stream's client; `wake` has the hub send more."""

    def __init__(
        self, answers: PacedAnswers, stream: Stream, owner: Owner, wake: Callable[[], None]
    ) -> None:
        self._stream = stream
        self._owner = owner
        self._wake = wake
        self._reservation = answers.memory.reservation(stream.peer)
        self._rest = Rest(answers, self._reservation)
        #: The number of responses in each part of `_rest`.
        self._counts: deque[int] = deque()
        #: The number of holds that maintenance waits for.
        self._wanted = 0
        self._changed = asyncio.Event()
        #: Set while no responses wait for their place, or those of all watches would pile up.
        self._settled = asyncio.Event()
        #: As `Outgoing.size`.
        self.size = 0
        self._task = memory.vital(asyncio.create_task(self._run()))

    @property
    def buffered(self) -> int:
        """As `Outgoing.buffered`."""
        return self._stream.buffered

    @property
    def congested(self) -> bool:
        """As `Session.congested`: it takes events only until the holds are released."""
        return not self._wanted or self._rest.must_settle

    def take_history(self, hold: Hold) -> None:
        """Take responses whatever the client's pace, until the hub releases this hold."""
        self._wanted += 1
        hold.when_released(self._released)
        hold.put_away = self._settled
        self._wake()

    def _released(self) -> None:
        self._wanted -= 1
        self._changed.set()

    def send(self, message: bytes) -> None:
        """As `Stream.send`."""
        self.send_shared(frame_message(message))

    def send_shared(self, framed: bytes, count: int = 1) -> None:
        """As `Stream.send_shared`."""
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

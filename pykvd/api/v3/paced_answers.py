"""Writes responses as their clients read them, without making maintenance wait for a client.

A response is read from the store at its client's pace. When a compaction or a snapshot from the
leader wants its revision, the rest is read at once: into memory while there is room, else into
temporary files. The client then gets it from there. Only if neither has room is the response cut.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Protocol

from pykvd.api.v3.answer_memory import AnswerMemory, Outgoing, Reservation
from pykvd.api.v3.read_scheduler import ReadScheduler
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.logs import get_logger
from pykvd.common.threads import ThreadPool
from pykvd.store.mvcc.backend.export import PIPE_BYTES
from pykvd.store.mvcc.backend.spool import Chunk, Spool, SpoolError
from pykvd.store.mvcc.reads import Pieces
from pykvd.store.mvcc.slow_readers import RevisionPin

CUT_TEXT = "pykvd: the client reads too slowly, and the member cannot keep the rest of its answer"

_log = get_logger("api")


class Outlet(Outgoing, Protocol):
    """The destination of a long response that is sent bit by bit as the client reads it.

    The byte strings of one `add` may be joined.
    """

    @property
    def drained(self) -> asyncio.Event:
        """An event that is set when the client has read enough that more data may be sent."""

    @property
    def is_full(self) -> bool:
        """Whether sending more of the response should wait until the client has read some."""

    def add(self, pieces: list[bytes]) -> bool:
        """Send more bytes of the response; return whether the producer should pause."""


class PacedAnswers:
    """Sends a member's long responses as fast as clients read, and stores the unsent parts."""

    def __init__(self, memory: AnswerMemory, spool: Spool, stopwatch: Callable[[], float]) -> None:
        self.memory = memory
        self.spool = spool
        #: The scheduler that all long reads share.
        self.scheduler = ReadScheduler(stopwatch)
        #: A separate scheduler for reads that maintenance waits for, so that they need not share
        #: time slices with all other long reads.
        self._urgent = ReadScheduler(stopwatch)
        #: Two threads: one can write the rest of a response to disk while the other reads files
        #: back for clients.
        self.threads = ThreadPool(2, "pykvd-spool")

    async def send(
        self,
        steps: Pieces[None],
        outlet: Outlet,
        pin: RevisionPin,
        reservation: Reservation,
        check: Callable[[], None],
    ) -> None:
        """Send a long response as fast as the client reads, and unpin its store revision.

        `check` may raise before each part. Raises RpcError with UNAVAILABLE if the rest cannot be
        kept.
        """
        reservation.outgoing = outlet
        pin.when_wanted(outlet.drained.set)
        writable = partial(_writable, outlet, lambda: pin.is_wanted)
        await writable()
        check()
        if await self.scheduler.run(_until_wanted(steps, pin), outlet.add, check, writable):
            pin.release()
            return
        rest = Rest(self, reservation)
        try:
            await self._urgent.run(steps, rest.add, check, rest.settle)
            await rest.settle()
            pin.release()
            while rest:
                await _writable(outlet, lambda: False)
                data = await rest.take()
                check()
                outlet.add([data])
        except SpoolError as error:
            report_cut(reservation.peer, error)
            raise RpcError(Code.UNAVAILABLE, CUT_TEXT) from None
        finally:
            rest.clear()


def report_cut(peer: str, error: SpoolError) -> None:
    """Log that a response was cut short, because its rest could not be kept for the client."""
    _log.warn("cannot keep the rest of an answer for a slow client", remote=peer, error=str(error))


def _until_wanted(steps: Pieces[None], pin: RevisionPin) -> Pieces[bool]:
    """Yield a response's data until a compaction or the like needs its revision unpinned.

    Returns whether the response is complete.
    """
    while not pin.is_wanted:
        if (pieces := next(steps, None)) is None:
            return True
        yield pieces
    return False


async def _writable(outlet: Outlet, is_interrupted: Callable[[], bool]) -> None:
    while outlet.is_full and not is_interrupted():
        outlet.drained.clear()
        await outlet.drained.wait()


class Rest:
    """A queue, in memory or in files, of the response parts that a client has not read."""

    def __init__(self, answers: PacedAnswers, reservation: Reservation) -> None:
        self._memory = answers.memory
        self._spool = answers.spool
        self._threads = answers.threads
        self._reservation = reservation
        self._chunks: deque[Chunk] = deque()
        #: Newly added response data, for which no memory is reserved and no temporary file is
        #: written yet; `settle` does one or the other.
        self._new: list[Chunk] = []
        self._new_bytes = 0
        self._has_written = False

    def __bool__(self) -> bool:
        return bool(self._chunks)

    @property
    def has_new(self) -> bool:
        """Whether some added response data has neither reserved memory nor a file yet."""
        return bool(self._new)

    @property
    def must_settle(self) -> bool:
        """Whether so much added response data is unstored that `settle` must store it first."""
        return self._new_bytes >= PIPE_BYTES

    def add(self, pieces: list[bytes]) -> bool:
        """Queue response bytes; return whether `settle` must store them before more are added."""
        if data := b"".join(pieces):
            self._new.append(Chunk(data))
            self._new_bytes += len(data)
        return self.must_settle

    async def settle(self) -> None:
        """Reserve memory for the newly added response data, or else write it to temporary files.

        Only then can the data be taken. Raises SpoolError.
        """
        new, self._new = self._new, []
        size, self._new_bytes = self._new_bytes, 0
        if new and not self._memory.try_keep(self._reservation, size, is_last_resort=False):
            try:
                await asyncio.wrap_future(self._threads.submit(self._write, new))
            except SpoolError:
                left = sum(each.size for each in new if each.in_memory)
                if not self._memory.try_keep(self._reservation, left, is_last_resort=True):
                    raise
        self._chunks += new

    def _write(self, chunks: list[Chunk]) -> None:
        for chunk in chunks:
            self._spool.take(chunk, is_first=not self._has_written)
            self._has_written = True

    async def take(self) -> bytes:
        """Remove and return the oldest chunk of queued response data. Raises SpoolError."""
        chunk = self._chunks.popleft()
        if not chunk.in_memory:
            return await asyncio.wrap_future(self._threads.submit(chunk.read))
        self._memory.count(self._reservation, kept=-chunk.size)
        # Yield to the event loop, so that a fast client cannot monopolize it.
        await asyncio.sleep(0)
        return chunk.read()

    def clear(self) -> None:
        """Free the temporary files now: the traceback of an error may keep this object alive."""
        self._chunks.clear()

"""Linearizable reads: they wait for a ReadIndex round and for local state to catch up."""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple, cast

from pykvd.cluster.node.responder import Responder, refuse
from pykvd.common import memory
from pykvd.common.etcd.errors import Failure
from pykvd.common.logs import get_logger
from pykvd.common.steps import REQUESTS_SLICE_S
from pykvd.net.transport.scheduler import Scheduler, Sender
from pykvd.raft import ProposalDropped, RawNode, ReadState

#: Seconds after which a ReadIndex request is logged as slow (etcd retries it then).
SLOW_S = 0.5
#: Seconds that new reads wait at most for the response to the last ReadIndex request, before they
#: get a request of their own. A request costs as much as dozens of reads, but a distant leader
#: should not add a round trip.
BATCH_DELAY_MAX_S = 0.005

_log = get_logger("node")


class _Read:
    __slots__ = ("deadline", "read", "responder")

    def __init__(
        self, deadline: float, responder: Responder, read: Callable[[], bytes | None]
    ) -> None:
        self.deadline = deadline
        self.responder = responder
        self.read = read


class _Round(NamedTuple):
    """The reads that share one ReadIndex request, and the time when that request was sent."""

    asked: float
    reads: list[_Read]


class ReadQueue:
    """Holds linearizable reads until ReadIndex has confirmed them (Raft thesis 6.4).

    Reads that arrive during a request share the next one. `process` sends Raft's messages after a
    request was made. Confirmed reads that do not fit a time slice are left to `scheduler`, which
    shares the time between clients.
    """

    def __init__(self, raft: RawNode, process: Callable[[], None], scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._failure: Failure | None = None
        self._raft = raft
        self._process = process
        self._loop = asyncio.get_running_loop()
        self._context = 0
        #: Until when new reads wait for the response to the last ReadIndex request, on the loop's
        #: clock; 0 once that response has come.
        self._batch_until = 0.0
        self._timer: asyncio.Handle | None = None
        self._gathering: list[_Read] = []
        self._waiting: dict[int, _Round] = {}
        self._confirmed: list[ReadState] = []
        #: The number of ReadIndex requests that took longer than SLOW_S.
        self.slow = 0
        #: The number of reads that timed out while waiting.
        self.failed = 0

    def add(self, deadline: float, responder: Responder, read: Callable[[], bytes | None]) -> None:
        """Queue a read, to send `responder` its result once linearizable, or fail at `deadline`."""
        if not self._gathering:
            self._ask_later()
        self._gathering.append(_Read(deadline, responder, read))

    def leader_changed(self) -> None:
        """Send a ReadIndex request for the reads that have been waiting for a leader."""
        if self._gathering:
            self._ask_later()

    def _ask_later(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._batch_until:
            self._timer = self._loop.call_at(self._batch_until, self._ask)
        else:
            self._timer = self._loop.call_soon(self._ask)

    def _ask(self) -> None:
        """Send one ReadIndex request for the gathered reads; without a leader they keep waiting."""
        if not self._gathering:
            return
        try:
            self._raft.read_index((self._context + 1).to_bytes(8, "big"))
        except ProposalDropped:
            return
        self._context += 1
        self._waiting[self._context] = _Round(self._loop.time(), self._gathering)
        self._gathering = []
        self._batch_until = self._loop.time() + BATCH_DELAY_MAX_S
        self._process()

    def confirm(self, states: Sequence[ReadState]) -> None:
        """Record ReadIndex results from Raft: their reads may run once the index is applied."""
        self._confirmed += states
        if states and int.from_bytes(states[-1].context, "big") == self._context:
            self._batch_until = 0.0
            if self._gathering:
                self._ask_later()

    def run_confirmed(self, applied: int) -> None:
        """Run the confirmed reads whose read index is at or below the `applied` index."""
        if not self._confirmed:
            return
        states, self._confirmed = self._confirmed, []
        ready: list[_Read] = []
        for state in states:
            if state.index > applied:
                self._confirmed.append(state)
                continue
            confirmed = self._waiting.pop(int.from_bytes(state.context, "big"), None)
            if confirmed:
                self._note_time(confirmed)
                ready += confirmed.reads
        clock = self._scheduler.clock
        end = clock() + REQUESTS_SLICE_S if len(ready) > 1 else 0.0
        for read in ready:
            if not (end and clock() > end and self._defer(read)):
                run_read(read.responder, read.read)

    @property
    def confirmed(self) -> set[bytes]:
        """The contexts of the confirmed ReadIndex requests whose index is not applied yet."""
        return {state.context for state in self._confirmed}

    def run_early(self, contexts: set[bytes]) -> None:
        """Run linearizable reads on the state before a large write that is still being applied.

        The caller must know that no member has made a newer state visible.
        """
        self._confirmed = [
            ReadState(0, state.context) if state.context in contexts else state
            for state in self._confirmed
        ]
        self.run_confirmed(0)

    def _defer(self, read: _Read) -> bool:
        """Hand a client's read to the fair scheduler; return False for an internal read."""
        try:
            if not hasattr(read.responder, "metadata"):
                return False
            self._scheduler.submit(cast("Sender", read.responder), partial(self._run_later, read))
        except Exception:  # noqa: BLE001 - the other calls must still be answered
            memory.explain(_log, "could not identify the client of a read")
            return False
        return True

    def _run_later(self, read: _Read, _until: float) -> bool:
        if self._failure:
            refuse(read.responder, self._failure.code, self._failure.text)
        elif not read.responder.done:
            run_read(read.responder, read.read)
        return False

    def _note_time(self, confirmed: _Round) -> None:
        took = self._loop.time() - confirmed.asked
        if took > SLOW_S:
            self.slow += 1
            _log.warn("read index took too long", took=f"{took:.6f}s", reads=len(confirmed.reads))

    def tick(self, now: float) -> None:
        """Fail the reads that have timed out, and retry ReadIndex for those without a leader."""
        self._gathering = self._expire(self._gathering, now)
        for context, waiting in list(self._waiting.items()):
            left = self._expire(waiting.reads, now)
            if left:
                self._waiting[context] = _Round(waiting.asked, left)
            else:
                del self._waiting[context]
        self._ask()

    def fail_all(self, failure: Failure) -> None:
        """Fail all waiting reads with this error, because the member stops."""
        self._failure = failure
        reads = [read for waiting in self._waiting.values() for read in waiting.reads]
        reads += self._gathering
        self._waiting = {}
        self._gathering = []
        for read in reads:
            refuse(read.responder, failure.code, failure.text)

    def _expire(self, reads: list[_Read], now: float) -> list[_Read]:
        for read in reads:
            if read.deadline < now:
                self.failed += 1
                refuse(read.responder, Failure.TIMEOUT.code, Failure.TIMEOUT.text)
        return [read for read in reads if read.deadline >= now]


def run_read(responder: Responder, read: Callable[[], bytes | None]) -> None:
    """Run a read and send its response or error, unless the read responds later by itself.

    Never raises: other reads share its round.
    """
    try:
        response = read()
        if response is not None:
            responder.reply(response)
    except Exception:  # noqa: BLE001 - `status` logs it
        refuse(responder, *memory.status(_log, "could not answer a read"))

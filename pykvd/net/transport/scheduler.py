"""Shares the loop's time among the clients whose input waits.

Input is handled as it arrives until it has taken a slice. Further input then waits for the next
iteration of the loop, where clients take turns by the time that they have used. So timers and other
listeners, such as the one for Raft, run at least once a slice, however many connections are busy.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Final, Protocol

from pykvd.common.clocks import monotonic
from pykvd.common.fairqueue import Client, FairQueue, client_of
from pykvd.common.steps import REQUESTS_SLICE_S

#: The seconds for which one client's input is processed while other clients wait.
TURN_S: Final = 0.001
#: If a client's input takes longer than a whole time slice to process, other clients get the excess
#: time first, but at most this many seconds.
DEBT_S: Final = 0.1

Job = Callable[[float], bool]
"""Works until the given time on the scheduler's clock; returns whether work is left."""


class Sender(Protocol):
    """A connection or a call, with the attributes that identify its client for scheduling."""

    @property
    def metadata(self) -> Mapping[str, str | bytes]:
        """The request's metadata; for a connection, the metadata of a recent request."""

    @property
    def peer(self) -> str:
        """The client's address."""

    @property
    def common_name(self) -> str:
        """The common name of the client's verified certificate; empty without a certificate."""


def _by_address(sender: Sender) -> Client:
    return client_of(sender.peer)


class Scheduler:
    """Queues input that cannot be handled at once, fairly by client. Listeners may share it."""

    def __init__(self, clock: Callable[[], float] = monotonic) -> None:
        self.clock = clock
        #: Whether new input must be queued instead of being handled at once.
        self.busy = False
        #: The addresses of the connections whose large requests are held back, each with the
        #: callback that lets its connection continue.
        self.held: dict[str, Callable[[], None] | None] = {}
        #: Maps a connection to the client that is charged for its time. The default uses the
        #: address; a server that knows users assigns its own function.
        self.identify: Callable[[Sender], Client] = _by_address
        #: Callbacks that are told when a connection's large requests are held back or released, so
        #: that a worker process that reads the connection can do the same.
        self.on_hold: list[Callable[[str, bool], None]] = []
        self._spent = 0.0
        self._armed = self._paused = False
        self._jobs: FairQueue[Job] = FairQueue()

    def spend(self, seconds: float) -> None:
        """Count the time spent on input that was handled directly, without being queued."""
        self._spent += seconds
        if self._spent > REQUESTS_SLICE_S:
            self._arm()
        elif self._spent > REQUESTS_SLICE_S / 2:
            # Schedule `_run`, which resets the count of time spent on input in the next loop
            # iteration. While less than half of the allowed time is spent, that reset is not worth
            # a callback.
            self._run_soon()

    def submit(self, sender: Sender, job: Job) -> None:
        """Queue a job, which runs in its client's time slots until it has no work left."""
        self._jobs.push(self.identify(sender), job)
        self._arm()

    def hold(self, peer: str, held: bool) -> None:
        """Hold back the large requests of the connection at this address, or let them come."""
        if held:
            self.held.setdefault(peer, None)
        elif release := self.held.pop(peer, None):
            release()
        for listener in self.on_hold:
            listener(peer, held)

    def pause(self, paused: bool) -> None:
        """Stop or resume handling all input."""
        self._paused = paused
        self._arm()

    def _arm(self) -> None:
        self.busy = True
        self._run_soon()

    def _run_soon(self) -> None:
        if not (self._armed or self._paused):
            self._armed = True
            asyncio.get_running_loop().call_soon(self._run)

    def _run(self) -> None:
        try:
            self._run_slice()
        finally:
            self._armed = False
            self.busy = self._paused
            self._spent = 0.0
            if self._jobs:
                self._arm()

    def _run_slice(self) -> None:
        jobs = self._jobs
        now = self.clock()
        end = now + REQUESTS_SLICE_S
        while jobs and now < end and not self._paused:
            client, job = jobs.pop()
            started = now
            if job(now + TURN_S if jobs else end):
                jobs.push(client, job)
            now = self.clock()
            jobs.charge(client, min(now - started, REQUESTS_SLICE_S))
            if now - started > REQUESTS_SLICE_S:
                jobs.surcharge(client, now - started - REQUESTS_SLICE_S, DEBT_S)

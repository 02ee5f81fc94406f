"""Runs clients of the simulated server in virtual time, and cancels what they do."""

from __future__ import annotations

import asyncio
import gc
import itertools
import os
import random
import sys
import warnings
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import pytest

from pykvd.client import AsyncClient, Client
from pykvd.client.aio import dialling
from pykvd.client.recipes import keys
from pykvd.client.wire.proxy import Router
from pykvd.common import clocks, platforms
from pykvd.common.levels import HIGHEST
from tests.simulation.simulator.loop import ProcessLoop, Scheduler
from tests.unit.client.simulated.member import ETCD, Member
from tests.unit.client.simulated.network import Network
from tests.unit.client.simulated.threads import Event, Threads
from tests.unit.client.simulated.transports import AsyncTransport, BlockingTransport

if TYPE_CHECKING:
    from collections.abc import Collection, Coroutine, Generator, Iterator

T = TypeVar("T")

LONGEST = 2_000.0
"""Virtual seconds after which a run counts as stuck."""


def endpoints_of(number: int) -> list[str]:
    """The members as the client with this number reaches them."""
    return [f"{member}:{number}" for member in "abc"]


MEMBERS = endpoints_of(1)


class World:
    """One server, one event loop, threads, and the chance that all draw from.

    The server has the feature `level`; by default the highest if it `identifies` writes.
    """

    def __init__(self, seed: int, *, identifies: bool = False, level: int = 0) -> None:
        self.rng = random.Random(seed)
        self.scheduler = Scheduler()
        self.loop = ProcessLoop(self.scheduler, rate=1.0, offset=0.0, stepped=lambda: None)
        self.threads = Threads(self.scheduler, self.rng)
        self.store = Member(self.scheduler, seed, level or (HIGHEST if identifies else ETCD))
        self.network = Network(self.scheduler, self.rng, self.store)
        self._used: set[int] = set()

    def client(self, number: int = 1, **options: Any) -> AsyncClient:
        """A client of all members."""
        return AsyncClient(endpoints_of(number), **options)

    def blocking_client(self, number: int = 1, **options: Any) -> Client:
        """The same, for the threads of `threads`."""
        return Client(endpoints_of(number), **options)

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Its result, and let time pass until then. A world runs once."""
        tasks: list[asyncio.Task[T]] = []
        with self._sources(), self.store:
            try:
                self.loop.run(lambda: tasks.append(self.loop.create_task(work)))
                while not tasks[0].done():
                    assert self.scheduler.now < LONGEST, "stuck"
                    self.scheduler.run(self.scheduler.now + 0.05)
            finally:
                self._end()
        return tasks[0].result()

    def _end(self) -> None:
        """Unwind what still runs, without the complaints of its finalizers."""
        if self.threads.alive or self.loop._tasks:
            with pytest.MonkeyPatch.context() as patch, warnings.catch_warnings(action="ignore"):
                patch.setattr(sys, "unraisablehook", lambda _: None)
                self.threads.end()
                self.loop.kill()
                gc.collect(0)  # all that the run has made

    def time_ns(self) -> int:
        """The time of day; never the same twice, as on a real machine."""
        now = self.loop.time_of_day()
        while now in self._used:
            now += 1
        self._used.add(now)
        return now

    @contextmanager
    def _sources(self) -> Iterator[None]:
        """Give the client virtual time, seeded chance, and connections to the simulated members."""
        network, clock, event = self.network, self.loop.time, partial(Event, self.threads)

        def dial(endpoint: Any, *_: object) -> AsyncTransport:
            return AsyncTransport(network, endpoint.text, clock, asyncio.Event)

        def dial_blocking(_router: Router, endpoint: Any, *_: object) -> BlockingTransport:
            return BlockingTransport(network, endpoint.text, clock, event)

        with pytest.MonkeyPatch.context() as patch:
            self.threads.install(patch)
            patch.setattr(clocks, "monotonic", clock)
            patch.setattr(clocks, "time_ns", self.time_ns)
            # Rare polls, so that a lost wake-up of an idle worker shows as a long wait.
            patch.setattr("pykvd.client.queues.search.IDLE_PAUSE", 10.0)
            for module in (os, platforms):
                patch.setattr(module, "urandom", self.rng.randbytes)
            patch.setattr(keys, "_made", itertools.count())
            patch.setattr(dialling, "AsyncioTransport", dial)
            patch.setattr(Router, "transport", dial_blocking)
            gc.disable()  # when it runs finalizers does not depend on the seed
            try:
                yield
            finally:
                gc.enable()


class Interrupted:
    """A coroutine whose task is cancelled each time that it waits for the nth time."""

    def __init__(self, work: Coroutine[Any, Any, T], waits: Collection[int]) -> None:
        self._work = work
        self._waits = waits
        self.waited = 0

    def __await__(self) -> Generator[Any, Any, Any]:
        steps = self._work.__await__()
        task = asyncio.current_task()
        assert task is not None
        try:
            awaited = next(steps)
            while True:
                self.waited += 1
                if self.waited in self._waits:
                    task.cancel()
                try:
                    answer = yield awaited
                except BaseException as failure:  # noqa: BLE001 - it is for the work
                    awaited = steps.throw(failure)
                else:
                    awaited = steps.send(answer)
        except StopIteration as done:
            return done.value

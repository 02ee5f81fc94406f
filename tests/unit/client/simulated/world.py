"""Runs clients of the simulated cluster in virtual time, and cancels what they do."""

from __future__ import annotations

import asyncio
import os
import random
import time
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Any, TypeVar

import pytest

from pykvd.client import AsyncClient
from pykvd.client.aio import dialling
from pykvd.common import clocks
from tests.simulation.simulator.loop import ProcessLoop, Scheduler
from tests.unit.client.simulated.network import Network, SimulatedTransport

if TYPE_CHECKING:
    from collections.abc import Collection, Coroutine, Generator, Iterator

T = TypeVar("T")

MEMBERS = ["a:1", "b:1", "c:1"]
LONGEST = 10_000.0
"""Virtual seconds after which a run counts as stuck."""


class World:
    """One cluster, one event loop, and the chance that both draw from."""

    def __init__(self, seed: int, *, identifies: bool = False) -> None:
        self.rng = random.Random(seed)
        self.scheduler = Scheduler()
        self.loop = ProcessLoop(self.scheduler, rate=1.0, offset=0.0, stepped=lambda: None)
        self.network = Network(self.scheduler, self.rng, identifies=identifies)
        self.store = self.network.store
        self._used: set[int] = set()

    def client(self, **options: Any) -> AsyncClient:
        """A client of all members."""
        return AsyncClient(MEMBERS, **options)

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Its result, and let time pass until then. A world runs once."""
        tasks: list[asyncio.Task[T]] = []
        with self._sources(), closing(self.store.machine):
            self.loop.run(lambda: tasks.append(self.loop.create_task(work)))
            while not tasks[0].done():
                assert self.scheduler.now < LONGEST, "stuck"
                self.scheduler.run(self.scheduler.now + 0.05)
        return tasks[0].result()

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

        def dial(endpoint: Any, *_: object) -> SimulatedTransport:
            return SimulatedTransport(self.network, endpoint.text, self.loop)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(clocks, "monotonic", self.loop.time)
            patch.setattr(time, "time_ns", self.time_ns)
            patch.setattr(os, "urandom", self.rng.randbytes)
            patch.setattr(dialling, "AsyncioTransport", dial)
            yield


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

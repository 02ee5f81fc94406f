"""Has every member read its own store again, round and round, a slice each second."""

import asyncio

import lmdb

from pykvd.cluster.node.machine import Machine
from pykvd.common.beat import on_beat
from pykvd.common.logs import get_logger
from pykvd.store.mvcc.errors import CorruptStoreError
from pykvd.store.mvcc.store import Store

#: Seconds for each slice.
INTERVAL = 1.0

_log = get_logger("corruption")


class Scrubber:
    """What it finds becomes the member's `corruption`."""

    def __init__(self, store: Store, machine: Machine, interval: float = INTERVAL) -> None:
        self._store = store
        self._machine = machine
        self._interval = interval
        self._task: asyncio.Task[None] | None = None
        #: When the whole store was last found intact, in seconds since the epoch; a start does it.
        self.passed_at = machine.time_ns() / 1e9

    def start(self) -> None:
        """Begin the first pass."""
        self._task = asyncio.get_running_loop().create_task(self._run())

    def stop(self) -> None:
        """Stop reading."""
        if self._task:
            self._task.cancel()

    async def _run(self) -> None:
        backend, slices = self._store.backend, 1
        file = backend.environment.path
        while True:
            await asyncio.sleep(on_beat(asyncio.get_running_loop().time(), slices * self._interval))
            try:
                slices, has_ended = (1, False) if backend.altered else await backend.scrub()
            except CorruptStoreError:
                continue  # a snapshot may replace the file
            except lmdb.Error as error:
                _log.warn("cannot scrub the store", error=str(error))
                continue
            # A new file was checked whole before it was used.
            if has_ended or file != backend.environment.path:
                self.passed_at, file = self._machine.time_ns() / 1e9, backend.environment.path

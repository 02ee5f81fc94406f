"""Has every member read its own store again, round and round, a slice each second."""

import lmdb

from pykvd.cluster.maintenance.periodic import PeriodicTask
from pykvd.cluster.node.machine import Machine
from pykvd.common.logs import get_logger
from pykvd.store.mvcc.errors import CorruptStoreError
from pykvd.store.mvcc.store import Store

#: Seconds for each slice.
INTERVAL = 1.0

_log = get_logger("corruption")


class Scrubber(PeriodicTask):
    """What it finds becomes the member's `corruption`."""

    def __init__(self, store: Store, machine: Machine, interval: float = INTERVAL) -> None:
        super().__init__()
        self._store = store
        self._machine = machine
        self._interval = interval
        #: When the whole store was last found intact, in seconds since the epoch; a start does it.
        self.passed_at = machine.time_ns() / 1e9

    def start(self) -> None:
        """Begin the first pass."""
        self._spawn(self._run())

    async def _run(self) -> None:
        backend = self._store.backend
        slices = 1
        file = backend.environment.path
        while True:
            await self._pause(slices * self._interval)
            try:
                slices, has_ended = (1, False) if backend.altered else await backend.scrub()
            except CorruptStoreError:
                continue  # a snapshot may replace the file
            except lmdb.Error as error:
                _log.warn("cannot scrub the store", error=str(error))
                continue
            # A new file was checked whole before it was used.
            if has_ended or file != backend.environment.path:
                self.passed_at = self._machine.time_ns() / 1e9
                file = backend.environment.path

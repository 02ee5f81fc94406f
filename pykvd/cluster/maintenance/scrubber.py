"""Rereads this member's store continuously, a slice each second, to find corruption on disk."""

import lmdb

from pykvd.cluster.maintenance.periodic import PeriodicTask
from pykvd.cluster.node.machine import Machine
from pykvd.common.logs import get_logger
from pykvd.store.mvcc.errors import CorruptStoreError
from pykvd.store.mvcc.store import Store

#: Seconds that the scrubber pauses for each slice of the store that it has read.
INTERVAL = 1.0

_log = get_logger("corruption")


class Scrubber(PeriodicTask):
    """Checks the store's file for corruption in the background, one slice at a time.

    What it finds becomes the member's `corruption`.
    """

    def __init__(self, store: Store, machine: Machine, interval: float = INTERVAL) -> None:
        super().__init__()
        self._store = store
        self._machine = machine
        self._interval = interval
        #: When the whole store was last found intact, in seconds since the epoch. The member's
        #: start counts, since it checks the whole file.
        self.passed_at = machine.time_ns() / 1e9

    def start(self) -> None:
        """Start scrubbing the store in the background."""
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
                # Keep the scrubber running after corruption: a snapshot may replace the file.
                continue
            except lmdb.Error as error:
                _log.warn("cannot scrub the store", error=str(error))
                continue
            # A replaced store file counts as a completed pass, since a new file is checked whole
            # before use.
            if has_ended or file != backend.environment.path:
                self.passed_at = self._machine.time_ns() / 1e9
                file = backend.environment.path

"""What one member keeps through a crash, and the thread that writes its log, in virtual time."""

from __future__ import annotations

import asyncio
import errno
import os
from collections import deque
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Protocol, cast

from pykvd.common.histogram import Histogram
from pykvd.store.datadir.founding import APPLIED
from pykvd.store.datadir.storage import Storage, open_storage
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.tables import APPLIED_KEY
from pykvd.store.wal import WalError
from tests.simulation.simulator.backend import HUNG_LOOK_SECONDS, simulated_backend
from tests.simulation.simulator.files import LossyFiles
from tests.simulation.simulator.raft_checks import Violation

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path
    from random import Random

    from pykvd.store.datadir.founding import Bootstrap
    from pykvd.store.wal import Record, Wal
    from tests.simulation.simulator.loop import ProcessLoop

SEGMENT_BYTES = 8 << 10
"""Small, so that segments are cut and released within a short run."""
RECENT_BYTES = 2 << 10
"""So little that most reads of old records go to the file."""
ERRORS = (
    (errno.ENOSPC, ("write", "name", "store")),
    (errno.ENOSPC, ("name",)),
    (errno.ENOSPC, ("store",)),
    (errno.EIO, ("write",)),
    (errno.EIO, ("sync",)),
    (errno.ENOSPC, ("sync",)),
    (errno.EIO, ("store",)),
)


@dataclass(slots=True)
class DiskSpeed:
    """Seconds that a sync of the log and a commit of the store take: a uniform draw."""

    sync: tuple[float, float] = (0.0005, 0.005)
    commit: tuple[float, float] = (0.005, 0.05)
    at_once: float = 0.0
    """The part of the small syncs that a process waits for, doing nothing else."""


@dataclass
class Disk:
    """The directory of one member; the product opens and founds it.

    `founding` is what it starts from the first time.
    """

    directory: Path
    rng: Random
    speed: DiskSpeed
    bootstrap: Bootstrap | None
    page: int = 1000
    log_files: LossyFiles = field(default_factory=LossyFiles)
    storage: Storage | None = None
    """While a process uses it."""
    hung: set[str] = field(default_factory=set)
    """The files, "log" and "store", whose writes do not finish."""
    error: tuple[int, tuple[str, ...]] | None = None
    """An errno, and the operations that get it: those of `LossyFiles.check`, and "store"."""
    failed: str = ""
    """The operation at which the present process got that error last, if any."""
    finish_sync: Callable[[], None] | None = None
    """Ends the sync that is under way now."""
    _number: int = 0

    def __post_init__(self) -> None:
        self.log_files.check = self.check

    def fail(self) -> None:
        """Have some operations return EIO or ENOSPC from now on."""
        self.error = self.rng.choice(ERRORS)

    def check(self, operation: str) -> None:
        """Raise the error, if the operation gets it."""
        if self.error and operation in self.error[1]:
            self.failed = operation
            raise OSError(self.error[0], os.strerror(self.error[0]))

    def open(self, loop: ProcessLoop) -> Storage:
        """Open the directory, for a process on this loop."""
        self.failed = ""
        storage = self.storage = open_storage(
            self.directory,
            None,
            bootstrap=self.bootstrap,
            sync=True,
            post=lambda work: work(),
            on_failure=_raise,
            log_files=self.log_files,
            segment_bytes=SEGMENT_BYTES,
            make_backend=partial(
                simulated_backend,
                loop=loop,
                seconds=self.commit_seconds,
                recent_bytes=RECENT_BYTES,
                hung=lambda: "store" in self.hung,
                check=partial(self.check, "store"),
            ),
        )
        self.bootstrap = None
        storage.store.step = self.page
        return storage

    def hurry(self) -> None:
        """End the sync and the commit that are under way now."""
        if self.finish_sync:
            self.finish_sync()
        if self.storage:
            self.storage.backend._jobs.hurry()

    def crash(self) -> None:
        """Lose and tear what was not synced."""
        self.leave()
        self.log_files.crash(self.rng)

    def leave(self) -> None:
        """The process is gone, and what it held open."""
        storage, self.storage = self.storage, None
        if storage is not None:
            storage.backend.close()
            storage.lock.release()

    def applied(self) -> tuple[int, int]:
        """Index and term of the last entry that the store's file has, if there is one."""
        if self.bootstrap is not None:
            return 0, 0
        if self.storage is not None:
            meta = dict(self.storage.backend.table("meta"))
        else:
            environment = Environment.open_latest(self.directory / "member" / "db")
            meta = dict(environment.table("meta"))
            environment.close()
        index, term = APPLIED.unpack(meta[APPLIED_KEY])
        return index, term

    def incoming(self) -> Path:
        """A path that was not used before, for a file of another member."""
        self._number += 1
        return self.directory / "member" / f"received-{self._number}"

    def sync_seconds(self) -> float:
        """How long the next sync takes."""
        return self.rng.uniform(*self.speed.sync)

    def commit_seconds(self) -> float:
        """How long the next commit of the store takes."""
        return self.rng.uniform(*self.speed.commit)


def _raise(error: BaseException) -> None:
    raise error


class Unsynced:
    """The log on a disk that takes writes and never gets to sync them: power is about to fail."""

    def __init__(self, wal: Wal) -> None:
        self.commit = wal.append


class LogObserver(Protocol):
    """Who wants to know what is written to a log."""

    def submitted(self, records: Sequence[Record]) -> None:
        """Records are handed to the writer."""

    def reported(self, records: Sequence[Record]) -> None:
        """Records are about to be reported durable."""


class SimulatedWalWriter:
    """The interface of `pykvd.store.wal.WalWriter` over the real `Wal`, without its thread.

    A batch is written when it begins and durable when its sync ends, so that a crash between the
    two loses or tears it. While one batch is under way the others gather.
    """

    honest = True
    """False reports a batch durable before it is synced: for the test that breaks this rule."""

    def __init__(
        self,
        wal: Wal,
        disk: Disk,
        observer: LogObserver,
        on_failure: Callable[[BaseException], None],
    ) -> None:
        self._wal = wal
        self._on_failure = on_failure
        self._disk = disk
        self._observer = observer
        self._loop = cast("ProcessLoop", asyncio.get_running_loop())
        self._queue: deque[tuple[Sequence[Record], Callable[[], None]]] = deque()
        self._release_before = 0
        self._busy = self._stopped = False
        self.sync_seconds = Histogram()

    def submit(self, records: Sequence[Record], done: Callable[[], None]) -> None:
        """Make the records durable, in the order of the calls, then call `done`."""
        self._observer.submitted(records)
        self._queue.append((records, done))
        if not self._busy:
            self._begin()

    def commit_now(self, records: Sequence[Record]) -> bool:
        """Make the records durable while the process stands still; or leave it to `submit`."""
        if (
            self._busy
            or "log" in self._disk.hung
            or self._disk.rng.random() >= self._disk.speed.at_once
        ):
            return False
        self._observer.submitted(records)
        try:
            self._wal.append(records)
            if self.honest:
                self._wal.sync()
        except WalError:
            return False  # `submit` gets the same error
        self._observer.reported(records)
        seconds = self._disk.sync_seconds()
        self.sync_seconds.observe(seconds)
        self._loop.pause(seconds)
        return True

    def release(self, index: int) -> None:
        """Delete old segments once everything submitted before is durable."""
        self._release_before = index
        if not self._busy:
            self._end([])

    def stop(self) -> None:
        """Close the log as it is."""
        self._stopped = True
        try:
            self._wal.close()
        except WalError as error:
            self._on_failure(error)

    def _begin(self) -> None:
        self._busy = True
        batch = list(self._queue)
        self._queue.clear()
        if not self._attempt(self._wal.append, [each for records, _ in batch for each in records]):
            return
        if not self.honest:
            self._report(batch)
            batch = []
        seconds = self._disk.sync_seconds()
        self._loop.call_later(seconds, self.sync_seconds.observe, seconds)
        timer = self._loop.call_later(seconds, self._end, batch)

        def finish() -> None:
            timer.cancel()
            self._loop.call_soon(self._end, batch)

        self._disk.finish_sync = finish

    def _end(self, batch: list[tuple[Sequence[Record], Callable[[], None]]]) -> None:
        self._disk.finish_sync = None
        if self._busy and "log" in self._disk.hung:
            self._loop.call_later(HUNG_LOOK_SECONDS, self._end, batch)
            return
        self._busy = False
        if not self._attempt(self._wal.sync):
            return
        self._report(batch)
        if self._release_before:
            self._attempt(self._wal.release, self._release_before)
            self._release_before = 0
        if self._queue and not self._busy:
            self._begin()

    def _attempt(self, work: Callable[..., None], *arguments: object) -> bool:
        """Whether the log has done it; after a failure or `stop` the writer does nothing."""
        if self._stopped:
            return False
        try:
            work(*arguments)
        except WalError as error:
            self._busy = True
            self._on_failure(error)
            return False
        return True

    def _report(self, batch: list[tuple[Sequence[Record], Callable[[], None]]]) -> None:
        if batch and self._disk.failed not in ("", "store"):
            raise Violation(f"records count as durable after a failed {self._disk.failed}")
        for records, done in batch:
            self._observer.reported(records)
            done()

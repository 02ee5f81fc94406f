"""Removes compacted records from the store, a slice at a time, while writes continue."""

import asyncio
import time

from pykvd.common import clocks, memory
from pykvd.common.histogram import Histogram, exponential
from pykvd.common.logs import get_logger
from pykvd.common.slices import Slices
from pykvd.store.datadir.committer import Committer
from pykvd.store.datadir.compaction_hashes import CompactionHashes
from pykvd.store.mvcc.store import Store

#: A sweep waits for a commit once this many bytes of new records, or this many removals, are
#: uncommitted. A commit reads the records that it removes, and new records wait in memory until the
#: commit is done.
PENDING_BYTES_MAX = 64 << 20
PENDING_REMOVALS_MAX = 10_000
#: Removing a compacted record may rewrite a page of the store, which delays the write-ahead log's
#: writes. So a commit gets only as many removals as take COMMIT_S seconds, but at least
#: PENDING_REMOVALS_MIN.
COMMIT_S = 0.05
PENDING_REMOVALS_MIN = 250
#: For each new record in a commit, the commit may remove this many more compacted records, so that
#: heavy writes cannot outrun the removal.
REMOVALS_PER_RECORD = 4

_log = get_logger("compaction")


class Sweeper:
    """Removes compacted records from the store in the background; a new compaction restarts it.

    After each `batch` of keys, and each commit of removals, it pauses for `pause` seconds. If the
    sweep before was complete, the records are hashed before any is removed.
    """

    def __init__(
        self,
        store: Store,
        committer: Committer,
        hashes: CompactionHashes,
        *,
        batch: int,
        pause: float,
    ) -> None:
        self._store = store
        self._committer = committer
        self.hashes = hashes
        # The revision of the latest compaction, and whether its sweep has finished. Invariant:
        # while `_complete`, the file has no record that this compaction removes.
        self._compacted = -1
        self._complete = False
        #: The revision up to which the last complete pass over all keys has removed old records.
        self._removed = -1
        #: The number of callers waiting in `swept`, such as a physical compaction.
        self.waiting = 0
        #: The revision of an urgent compaction, which removes its records without hashing the store
        #: first: heavy writes would fill the store faster than it is hashed.
        self.urgent = -1
        self._batch = batch
        self._pause = pause
        self._task: asyncio.Task[None] | None = None
        self._released = asyncio.Event()
        store.on_unpinned = self._released.set
        #: Histograms of how long each batch of a sweep blocked the event loop, and of how long
        #: whole sweeps took, in milliseconds.
        self.batch_milliseconds = Histogram(exponential(1, 2, 13))
        self.milliseconds = Histogram(exponential(100, 2, 14))
        #: When a sweep was finished last, in seconds since the epoch.
        self.finished_at = 0.0

    @property
    def sweeping(self) -> bool:
        """Whether records of the latest compaction are still to be removed."""
        return self._task is not None

    def start(self) -> None:
        """Sweep for the store's latest compaction."""
        previous = self._compacted if self._complete else None
        self.stop()
        self._compacted = self._store.compact_revision
        self._complete = False
        self._task = memory.vital(asyncio.create_task(self._sweep(previous)))

    def resume(self) -> None:
        """Continue a sweep that was unfinished in an earlier process, or on another member."""
        self.stop()
        self._compacted = self._store.compact_revision
        self._removed = -1
        has_history = self._store.index.past or self._store.unindexed
        self._complete = self._compacted < 0 or not has_history
        if not self._complete:
            self.start()

    def stop(self) -> None:
        """Stop the sweep; the next one removes what is left."""
        if self._task:
            self._task.cancel()
            self._task = None

    async def _sweep(self, previous: int | None) -> None:
        started = clocks.monotonic()
        revision = self._store.compact_revision
        if previous is not None and revision != self.urgent:
            with self._store.backend.environment.scanning:
                await self.hashes.take(revision, previous)
        await self._store.slow_readers.release_before(revision)
        while self._store.pinned_before(revision):
            self._released.clear()
            # The backup archiver pins the revisions that it has not archived yet, and may always
            # lag behind the newest compaction. So do not wait for all pins to go: meanwhile remove
            # the compacted records that no pin protects.
            if self._store.sweepable > self._removed:
                await self._remove(self._store.sweepable)
            else:
                await self._released.wait()
        await self._remove(revision)
        self._task = None
        self._complete = True
        self.milliseconds.observe((clocks.monotonic() - started) * 1000)
        self.finished_at = time.time()
        _log.info(
            "finished scheduled compaction",
            compact_revision=revision,
            took=f"{clocks.monotonic() - started:.6f}s",
        )

    async def _remove(self, revision: int) -> None:
        """Remove the records that only revisions before `revision` need."""
        backend = self._store.backend
        resumed = clocks.monotonic()
        slices = Slices(PENDING_REMOVALS_MIN, PENDING_REMOVALS_MAX, COMMIT_S)

        def limit() -> int:
            more = REMOVALS_PER_RECORD * backend.pending_records
            return min(slices.size + more, PENDING_REMOVALS_MAX)

        def room() -> int:
            return max(1, limit() - backend.pending_removals)

        with backend.environment.scanning:
            for has_removed in self._store.sweep(self._batch, revision, room):
                self.batch_milliseconds.observe((clocks.monotonic() - resumed) * 1000)
                is_full = backend.pending_removals >= limit()
                if is_full:
                    slices.took(await self._commit_removals())
                elif backend.uncommitted_bytes > PENDING_BYTES_MAX:
                    await self._committer.flush()
                await asyncio.sleep(0 if has_removed and not is_full else self._pause)
                resumed = clocks.monotonic()
        self._removed = revision
        if backend.pending_removals:
            # Schedule a commit for the removals: under a NOSPACE alarm no write follows that would
            # commit them.
            self._committer.schedule()

    async def swept(self) -> None:
        """Wait until the sweep in progress has removed its records from the file."""
        self.waiting += 1
        try:
            while self._task:
                await asyncio.wait([self._task])
        finally:
            self.waiting -= 1
        await self._commit_removals()

    async def _commit_removals(self) -> float:
        """Commit the pending removals of records, and return the seconds that the commit took."""
        clock = asyncio.get_running_loop().time
        begin = clock()
        await self._committer.flush()
        # The awaited commit had begun before the last removals were queued, so commit again.
        if self._store.backend.removing:
            await self._committer.flush()
        return clock() - begin

"""The store's records: recent ones in memory, all in LMDB, which a thread writes in batches.

The loop thread applies a command by adding records and table entries to the pending batch; every
batch becomes one LMDB transaction that includes the applied index, so the file always has the exact
state at some applied index. A record can be read at any time: it stays in `_recent` at least until
its batch is committed, and longer if there is space, for watchers that lag slightly.

The thread runs jobs in order: commits, copies, the switch to a defragmented file. While a copy
runs, batches are kept in memory, so the copy has the exact state at its start and the switch loses
nothing. Neither readers nor writers wait for it.
"""

import asyncio
import queue
import threading
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager
from functools import partial
from itertools import compress
from pathlib import Path
from typing import Any, TypeVar

from pykvd.common.clocks import perf_counter
from pykvd.common.histogram import timing
from pykvd.common.steps import fitting
from pykvd.store.mvcc.backend.contents import Records, Size
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.backend.export import Export, corrupt, exporting
from pykvd.store.mvcc.backend.export_spill import Receiver, Spills
from pykvd.store.mvcc.backend.jobs import BackendStatistics, Jobs, JobThread
from pykvd.store.mvcc.backend.spool import make_room
from pykvd.store.mvcc.backend.written_ids import WrittenIds
from pykvd.store.mvcc.hash import hash_all, hash_kv
from pykvd.store.mvcc.integrity.running_crc import Digest
from pykvd.store.mvcc.record import record_name
from pykvd.store.mvcc.tables import DIGEST_KEY, META_TABLE

T = TypeVar("T")

#: Bytes of committed records kept in memory for watchers and frequent reads.
RECENT_BYTES = 32 << 20
#: Approximate overhead of a record in memory: dict slot, int id, bytes header.
RECORD_OVERHEAD = 150
#: Approximate memory overhead, in bytes, of a committed batch: a list, a tuple and a slot in the
#: queue.
BATCH_OVERHEAD = 150
#: The CPU time for committing one record, expressed as the bytes that a slow disk writes in the
#: same time.
RECORD_WORK_BYTES = 32
#: In LMDB's pages a record takes at most this many times its own size.
PAGE_FACTOR = 2
#: About this many committed records are dropped from the memory cache in one event loop iteration.
DROPPED_TOGETHER = 10_000
#: While the writer thread waits for the event loop, it checks at this interval, in seconds, whether
#: the loop has ended.
LOOP_CHECK_S = 0.05
#: Running exports may keep at most this many data files on disk that defragmentations have already
#: replaced.
EARLIER_FILES = 4
#: How many results of `size_of` are cached, at about 8 kB each. The cache helps because many
#: clients list the same keys at once.
SIZES_KEPT = 500
#: While a long job occupies the writer thread, pending changes are queued in batches of this many
#: bytes. One large commit after the job would keep the disk busy and delay the write-ahead log.
QUEUED_BATCH_BYTES = 1 << 20


class Batch:
    """Changes that will share one LMDB transaction."""

    __slots__ = ("deleted", "dropped", "meta", "records", "size", "values")

    def __init__(self) -> None:
        self.records: list[int] = []
        #: The bytes of the batch's records. They are held here so that a record which a compaction
        #: removes during the commit is still written: the file must have the exact state at its
        #: applied index.
        self.values: list[bytes] = []
        self.deleted: list[int] = []
        self.meta: dict[tuple[str, bytes], bytes | None] = {}
        #: The ids of records that a compaction removed before this batch was committed. They never
        #: reach the file, but must still enter the running checksum, which covers every record ever
        #: written.
        self.dropped: set[int] = set()
        #: The total size of the batch's records in bytes; set when the batch's commit begins.
        self.size = 0

    def __bool__(self) -> bool:
        return bool(self.records or self.deleted or self.meta)


class Backend:
    """Stores records by id and the small tables, and commits their changes to LMDB in batches.

    All methods are for the loop thread. `post` brings a completion from the writer thread back to
    it (`loop.call_soon_threadsafe`). `on_failure` is called once, on the writer thread, when a
    commit fails; nothing is written after that.
    """

    def __init__(
        self,
        environment: Environment,
        *,
        post: Callable[[Callable[[], object]], object],
        on_failure: Callable[[BaseException], None],
        recent_bytes: int = RECENT_BYTES,
        jobs: Callable[[Callable[[BaseException], None]], Jobs] = JobThread,
    ) -> None:
        #: The LMDB file in use. A defragmentation or an installed snapshot replaces it.
        self.environment = environment
        #: A description of the damage that was found in the store's file; empty while none is
        #: known. Any thread may set it.
        self.altered = ""
        self._attach(environment)
        self._closing = threading.Event()
        self._recent_bytes = recent_bytes
        self._post = post
        #: Called when a commit fails. The node that takes over the opened backend may replace this
        #: callback.
        self.on_failure = on_failure
        #: Callbacks that get the table, key and value of every change to one of the small tables.
        self.listeners: list[Callable[[str, bytes, bytes | None], None]] = []
        self.statistics = BackendStatistics()
        #: The number of long reads that are queued or in progress.
        self.reading = 0
        #: A maintenance request holds this lock from its flush to the end of its long job on the
        #: writer thread. So long jobs do not queue up back to back, and commits run in between.
        self.maintenance_lock = asyncio.Lock()
        #: The record ids that a scan of the file must find. The store replaces this object when it
        #: loads a file.
        self.written_ids = WrittenIds()
        self._recent: dict[int, bytes] = {}
        self._sizes: dict[tuple[int, ...], Size] = {}
        self._pending = Batch()
        #: The unfinished commits and their jobs, oldest first.
        self._committing: deque[tuple[Batch, Callable[[], None]]] = deque()
        self._committing_bytes = 0
        #: The sequence number of the oldest unfinished commit, or of the next commit if all are
        #: finished.
        self._commits = 1
        self._incoming_bytes = 0
        self._installing = False
        #: For each committed batch that is still cached in `_recent`: its record ids, and its
        #: memory cost in bytes.
        self._committed: deque[tuple[list[int], int]] = deque()
        self._committed_bytes = 0
        #: Tells the writer thread, during a file switch, that the event loop now reads the new file
        #: (or, with False, never will).
        self._switched: queue.SimpleQueue[bool] = queue.SimpleQueue()
        #: The data file's size in bytes as of the last commit, with and without its free pages.
        self.size, self.size_in_use = environment.sizes()
        #: How many records were removed since the data file was opened or replaced.
        self.removed_records = 0
        #: Bytes of records that are not in the file yet.
        self.uncommitted_bytes = 0
        #: The exports (streamed copies of the store) that are in progress; the writer thread adds
        #: them.
        self._exports: set[Export] = set()
        #: Moves the exports whose receiver is too slow to temporary files.
        self.spills = Spills()
        self.digest = _load_digest(environment)
        """The checksum of all records of the file, including removed ones; replaced with it."""
        self._jobs = jobs(self._job_failed)

    def _attach(self, environment: Environment) -> None:
        environment.contents.on_damage = lambda reason: self._note_damage(environment, reason)

    def _note_damage(self, environment: Environment, reason: str) -> None:
        # Ignore damage in a replaced file, which an export may still be reading.
        if environment is self.environment:
            self.altered = self.altered or reason

    @property
    def pending_records(self) -> int:
        """Records that wait for the next commit."""
        return len(self._pending.records)

    @property
    def pending_removals(self) -> int:
        """Removed records that wait for the next commit."""
        return len(self._pending.deleted)

    @property
    def removing(self) -> bool:
        """Whether the file still has records that were removed."""
        return bool(self._pending.deleted) or any(each.deleted for each, _ in self._committing)

    @property
    def idle(self) -> bool:
        """Whether no commit is in progress, and the file is not being replaced."""
        return not self._committing and not self._installing

    @property
    def may_commit(self) -> bool:
        """Whether a commit may begin: when idle, or to queue a full batch behind a long read."""
        is_full = self.uncommitted_bytes - self._committing_bytes >= QUEUED_BATCH_BYTES
        return self.idle or (is_full and self.reading > 0 and not self._installing)

    def add(self, record_id: int, framed: bytes) -> None:
        """Add a record; ids ascend."""
        self._recent[record_id] = framed
        pending = self._pending
        pending.records.append(record_id)
        pending.values.append(framed)
        self.uncommitted_bytes += len(framed)

    def add_all(self, record_ids: list[int], framed: list[bytes]) -> None:
        """Add records; ids ascend."""
        self._recent.update(zip(record_ids, framed, strict=True))
        self._pending.records += record_ids
        self._pending.values += framed
        self.uncommitted_bytes += sum(map(len, framed))

    def remove(self, record_ids: list[int]) -> None:
        """Delete records: recent ones at once, those in the file with the next commit."""
        pending = self._pending
        oldest = self._oldest_recent()
        pending.deleted += record_ids
        self.removed_records += len(record_ids)
        for record_id in filter(oldest.__le__, record_ids):
            self._recent.pop(record_id, None)
            if pending.records and record_id >= pending.records[0]:
                pending.dropped.add(record_id)

    def set(self, table: str, key: bytes, value: bytes | None) -> None:
        """Write (or, with None, delete) an entry of a small table with the next commit."""
        self._pending.meta[table, key] = value
        for listener in self.listeners:
            listener(table, key, value)

    def get(self, record_id: int) -> bytes:
        """Read a record, which must be in the index. Raises CorruptStoreError."""
        return self._recent.get(record_id) or self.environment.get(record_id)

    def get_some(self, record_ids: list[int], size: int) -> list[bytes]:
        """Read the first few of the given records: at least one, and more up to `size` bytes."""
        oldest = self._oldest_recent()
        recent = self._recent
        if record_ids and max(record_ids) < oldest:
            return self.environment.get_some(record_ids, size)
        if not record_ids or min(record_ids) >= oldest:
            found = list(map(recent.__getitem__, record_ids))
        else:
            older = [record_id for record_id in record_ids if record_id < oldest]
            stored = self.environment.get_some(older, size)
            if len(stored) < len(older):
                # The size limit ended the read from the file early, so drop the ids from the first
                # unread record on. Find that record by position, because an id may be asked for
                # twice.
                places = [at for at, each in enumerate(record_ids) if each < oldest]
                record_ids = record_ids[: places[len(stored)]]
            read = iter(stored)
            found = [next(read) if each < oldest else recent[each] for each in record_ids]
        del found[fitting(found, size) :]
        return found

    def size_of(self, record_ids: list[int]) -> Size:
        """The size of these indexed records; only reading them shows whether they are intact."""
        key = tuple(record_ids)
        size = self._sizes.get(key)
        if size is None:
            ascending = sorted(record_ids)
            stored = bisect_left(ascending, self._oldest_recent())
            lengths = list(map(len, map(self._recent.__getitem__, ascending[stored:])))
            size = Size(sum(lengths), max(lengths, default=0))
            if stored:
                size = size.plus(self.environment.size_of(ascending[:stored]))
            if len(self._sizes) >= SIZES_KEPT:
                self._sizes.clear()
            self._sizes[key] = size
        return size

    def _oldest_recent(self) -> int:
        """Return the lowest record id that is cached in memory; lower ids are only in the file."""
        if self._committed:
            return self._committed[0][0][0]
        return next((records[0] for records in self._recent_batches() if records), 1 << 96)

    def _recent_batches(self) -> Iterator[list[int]]:
        """The ids of recent records, oldest first, in lists."""
        for records, _ in self._committed:
            yield records
        for batch, _ in self._committing:
            yield batch.records
        yield self._pending.records

    def slice_since(self, first: int, limit: int, size: int) -> tuple[list[int], list[bytes]]:
        """The next ids >= `first`, ascending, and their records; empty at the end.

        Returns at most `limit` records, and only the last one may take the total above `size`
        bytes. Raises CorruptStoreError.
        """
        oldest = self._oldest_recent()
        if first < oldest:
            run = self.environment.run(first, oldest - 1, limit, size)
            stored_ids = run.ids()
            stored = run.records()
            last = stored_ids[-1] if stored else oldest - 1
            if missing := self.written_ids.missing(first, last, stored_ids):
                raise self.environment.contents.damaged(f"{record_name(missing)} is missing")
            if stored:
                return stored_ids, stored
        ids: list[int] = []
        for records in self._recent_batches():
            start = (
                bisect_left(records, first) if records and records[-1] >= first else len(records)
            )
            while start < len(records) and len(ids) < limit:
                end = start + limit - len(ids)
                # Skip the records that a compaction has removed since their batch was made.
                ids += filter(self._recent.__contains__, records[start:end])
                start = end
            if len(ids) == limit:
                break
        found = list(map(self._recent.__getitem__, ids))
        count = fitting(found, size)
        return ids[:count], found[:count]

    def commit(self, done: Callable[[], None] | None = None) -> None:
        """Hand the pending batch to the writer; `done` runs on the loop after the commit.

        The caller waits for `may_commit`, or uses `flush`.
        """
        assert self.may_commit
        batch, self._pending = self._pending, Batch()
        batch.size = self.uncommitted_bytes - self._committing_bytes
        self._committing_bytes += batch.size
        self.statistics.record_bytes += batch.size
        self.written_ids.add(batch.records)
        if batch.deleted:
            self.written_ids.forget(max(batch.deleted))
        job = partial(self._write, batch, done)
        self._committing.append((batch, job))
        self._jobs.put(job)

    def writing(self) -> tuple[int, int]:
        """Describe the oldest unfinished commit or installation as (id, bytes); id 0 for none.

        `bytes` is the size of the files that must be copied or read before a commit can begin,
        and then stands for the work on its records.
        """
        if self._committing and self._committing[0][1] is self._jobs.running:
            batch = self._committing[0][0]
            return self._commits, RECORD_WORK_BYTES * (len(batch.records) + len(batch.deleted))
        if not self.idle:
            # A write counts as hung if the id returned here stays the same for too long. Include
            # the bytes copied so far in the id, so that a slow copy of the file that still advances
            # does not count as hung.
            return -self._commits - self.environment.copied_bytes, self.size + self._incoming_bytes
        return 0, 0

    def _write(self, batch: Batch, done: Callable[[], None] | None) -> None:
        """Write a batch to the file, on the writer's thread."""
        started = perf_counter()
        ids = batch.records
        written = batch.values
        dropped = batch.dropped
        if ids:
            self.digest.extend(ids, written)
            batch.meta[META_TABLE, DIGEST_KEY] = self.digest.encode()
        if dropped:
            kept = [each not in dropped for each in ids]
            ids, written = list(compress(ids, kept)), list(compress(written, kept))
        make_room(self.environment.path, PAGE_FACTOR * batch.size)
        self.environment.write(Records(ids, written), batch.deleted, batch.meta, self._exclusively)
        sizes = self.environment.sizes()
        self.statistics.commit_seconds.observe(perf_counter() - started)
        self._post(lambda: self._committed_batch(batch, sizes, done))

    def _committed_batch(
        self, batch: Batch, sizes: tuple[int, int], done: Callable[[], None] | None
    ) -> None:
        self._committing.popleft()
        self._committing_bytes -= batch.size
        self._commits += 1
        if batch.deleted or self._committing:
            self.statistics.bulk_commits += 1
        # Update the file's size and the uncommitted bytes together, or the quota would count the
        # batch twice.
        self.size, self.size_in_use = sizes
        self.uncommitted_bytes -= batch.size
        batch.values.clear()
        batch.dropped.clear()
        self._retain(batch)
        for export in list(self._exports):
            export.check_growth(self.size, self.size_in_use)
        self.spills.check()
        if done:
            done()

    def _retain(self, batch: Batch) -> None:
        """Keep the records of a committed batch in memory, and drop the oldest ones."""
        if not batch.records:
            return
        cost = batch.size + RECORD_OVERHEAD * len(batch.records) + BATCH_OVERHEAD
        records = batch.records
        share = -(-cost * DROPPED_TOGETHER // len(records))
        for start in range(0, len(records), DROPPED_TOGETHER):
            part = min(share, cost)
            self._committed.append((records[start : start + DROPPED_TOGETHER], part))
            self._committed_bytes += part
            cost -= part
        self._drop_oldest()

    def _drop_oldest(self) -> None:
        """Drop the oldest committed records from memory until the cache is within its limit.

        Invariant: only records that are committed leave `_recent`.
        """
        dropped = 0
        while self._committed_bytes > self._recent_bytes:
            if dropped >= DROPPED_TOGETHER:
                self._post(self._drop_oldest)
                return
            records, cost = self._committed.popleft()
            self._committed_bytes -= cost
            dropped += len(records)
            for record_id in records:
                self._recent.pop(record_id, None)

    async def defragment(self) -> None:
        """Rewrite the data file without its free space, check the new one, and switch to it."""
        self._refuse_if_altered()
        if self._earlier_files() >= EARLIER_FILES:
            await self.spills.spill_all()
        if (count := self._earlier_files()) >= EARLIER_FILES:
            raise OSError(f"snapshots are still being sent from {count} earlier files")
        statistics = self.statistics
        path = self.environment.path
        size = self.size
        statistics.defragmenting += 1
        try:
            with timing(statistics.defragment_seconds):
                await self._replace(
                    lambda environment, path: environment.copy_to(path), lambda: None
                )
        finally:
            statistics.defragmenting -= 1
        await self.spills.free_replaced(path, size)

    def _earlier_files(self) -> int:
        return len({export.path for export in list(self._exports)} - {self.environment.path})

    async def install(
        self,
        file: Path,
        reload: Callable[[], None],
        meta: Mapping[tuple[str, bytes], bytes | None] | None = None,
        prepare: Callable[[Path], None] | None = None,
    ) -> None:
        """Switch to another data file; pending and cached records are dropped.

        Before the switch `prepare` gets the file, on the writer's thread, and the table entries of
        `meta` are written to it.

        No commit begins during this, because it would write old changes to the new file. `reload`
        runs in the same loop iteration as the switch, so that no reader looks up old ids in the new
        file.
        """

        def adopt(environment: Environment, path: Path) -> None:
            if prepare:
                prepare(file)
            environment.adopt(file, path)

        def forget() -> None:
            self._recent.clear()
            self._sizes.clear()
            self._committed.clear()
            self._committed_bytes = self.uncommitted_bytes = 0
            self._pending = Batch()
            self.digest = _load_digest(self.environment)
            self.altered = ""
            reload()

        # The snapshot file was just written, so `stat` does not block.
        self._incoming_bytes = file.stat().st_size  # noqa: ASYNC240
        self._installing = True
        try:
            await self._replace(adopt, forget, meta)
        finally:
            self._installing = False
            self._incoming_bytes = 0

    async def _replace(
        self,
        fill: Callable[[Environment, Path], None],
        switched: Callable[[], None],
        meta: Mapping[tuple[str, bytes], bytes | None] | None = None,
    ) -> None:
        def work(environment: Environment) -> None:
            successor = environment.successor(lambda path: fill(environment, path), meta)
            self._post(lambda: self._switch(successor, switched))
            if self._switched.get():
                environment.remove()
            else:
                # The backend is closing and has not switched to the new data file. Remove that
                # file: queued jobs still write to the old one, and the next start would open the
                # new one instead.
                successor.remove()

        await self.read(work)

    def _switch(self, successor: Environment, switched: Callable[[], None]) -> None:
        # The switch runs on the event loop's thread, because no other thread reads the file outside
        # of jobs.
        if self._closing.is_set():
            return
        self.environment = successor
        self._attach(successor)
        self.size, self.size_in_use = successor.sizes()
        self.removed_records = 0
        switched()
        self._switched.put(True)

    def export(self, receiver: Receiver | None = None) -> AbstractAsyncContextManager[Export]:
        """Open a stream of the committed store; a slow `receiver` gets it via temporary files.

        If the export takes so long that the store's file grows too much, the block is cancelled and
        raises ExportEndedError. Starting it raises the same if the store is known to be corrupt,
        and so does its reader on finding corruption.
        """
        opening = self.read(self._open_export)
        exported = exporting(opening, self.close_export, self.statistics.copy_seconds)
        return exported if receiver is None else self.spills.during(exported, self, receiver)

    def _refuse_if_altered(self) -> None:
        if self.altered:
            raise corrupt(self.environment.path, self.altered)

    def _open_export(self, environment: Environment) -> Export:
        self._refuse_if_altered()
        export = environment.export()
        self._exports.add(export)
        return export

    def close_export(self, export: Export) -> None:
        """End an export, perhaps before its `async with` block ends; safe to call twice."""
        export.close()
        self.release_export(export)

    def release_export(self, export: Export) -> None:
        """Let the store reuse the pages that an export needs no longer; safe to call twice."""
        self._exports.discard(export)
        self.spills.forget(export)
        export.release()

    async def hash(self) -> int:
        """Hash the whole committed file."""
        with timing(self.statistics.hash_seconds), self.environment.scanning:
            return await self.read(hash_all)

    async def hash_revision(self, revision: int, compact_revision: int) -> int:
        """Hash the committed records up to a revision, under a compaction (`hash_kv`)."""
        with timing(self.statistics.hash_revision_seconds), self.environment.scanning:
            return await self.read(lambda each: hash_kv(each, revision, compact_revision))

    async def read(self, work: Callable[[Environment], T]) -> T:
        """Run long work on the committed state on the writer thread."""
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._jobs.put(partial(self._read_now, work, future))
        self.reading += 1
        try:
            return await future
        finally:
            self.reading -= 1

    def _read_now(self, work: Callable[[Environment], T], future: asyncio.Future[T]) -> None:
        try:
            result = work(self.environment)
        except Exception as error:  # noqa: BLE001
            # Pass the job's error to the coroutine that awaits its result.
            self._post(partial(_settle, future, None, error))
        else:
            self._post(partial(_settle, future, result, None))

    async def scrub(self) -> tuple[int, bool]:
        """Check the next part of the file for damage on the writer thread (`Environment.scrub`)."""
        return await self.read(Environment.scrub)

    def scan(self, first: int, last: int) -> Iterator[tuple[int, bytes]]:
        """Committed records by id, for loading."""
        return self.environment.scan(first, last)

    def table(self, name: str) -> list[tuple[bytes, bytes]]:
        """Committed entries of a small table, for loading."""
        return self.environment.table(name)

    def _exclusively(self, work: Callable[[], None]) -> None:
        """Run the writer thread's `work` on the loop's thread, while nothing reads the file.

        Running exports are ended.
        """
        outcome: queue.SimpleQueue[Exception | None] = queue.SimpleQueue()
        waiting = [work]

        def take() -> None:
            if self._exports:
                for export in self._exports:
                    export.end("the address space of the store has to grow")
                return
            if not waiting:
                return
            waiting.clear()
            try:
                work()
            except Exception as error:  # noqa: BLE001
                # Pass the error to the waiting writer thread, which raises it.
                outcome.put(error)
            else:
                outcome.put(None)

        while True:
            # During `close` the event loop's thread waits for the writer thread, so run the work
            # here instead of posting it.
            if self._closing.is_set():
                for export in list(self._exports):
                    self.close_export(export)
                take()
            else:
                self._post(take)
            try:
                error = outcome.get(timeout=LOOP_CHECK_S)
            except queue.Empty:
                continue
            if error:
                raise error
            return

    def _job_failed(self, error: BaseException) -> None:
        self.on_failure(error)

    def close(self) -> None:
        """Finish the queued jobs and close the file; uncommitted changes are in the log.

        It is safe to call twice.
        """
        if self._closing.is_set():
            return
        self._closing.set()
        self._switched.put(False)
        self._jobs.finish()
        for export in list(self._exports):
            self.close_export(export)
        self.environment.close()


def _load_digest(environment: Environment) -> Digest:
    found = dict(environment.table(META_TABLE)).get(DIGEST_KEY)
    return Digest.decode(found) if found else Digest()


def _settle(future: asyncio.Future[Any], result: object, error: Exception | None) -> None:
    if future.done():
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)

"""The key-value store with all its revisions: ranges, writes, compaction.

One thread drives it. A write is `begin()`, then puts and deletes, which take effect at once (later
operations of the same request see them), then `end()`. A write never fails half way, because
callers check leases, missing keys and revisions before the first change. A long write is
`suspended` between its steps: `get` and `range` then read at `revision`, the last whole one, while
the index already has a part of the next.

Invariant: `revision` is the main revision of the newest record, or 1 in an empty store;
`compact_revision` is -1 until the first compaction, and every revision from it on is readable. An
earlier one is still readable while it is pinned (`pinning`), because a sweep waits until
`pinned_before` returns False. The revisions in `gaps` can be read here, but clients are refused.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from heapq import heappop, heappush
from itertools import repeat
from pathlib import Path

from pykvd.common.steps import ITEM_BYTES, STEP
from pykvd.pb.rpc_pb2 import RangeRequest
from pykvd.store.mvcc.backend.backend import Backend
from pykvd.store.mvcc.backend.environment import data_file
from pykvd.store.mvcc.errors import CompactedError, FutureRevisionError
from pykvd.store.mvcc.gaps import Gaps, find_gaps
from pykvd.store.mvcc.incoming_snapshot import IncomingSnapshot
from pykvd.store.mvcc.index import Index, ids_of
from pykvd.store.mvcc.integrity.page_format import Records
from pykvd.store.mvcc.key_runs import KeyRuns
from pykvd.store.mvcc.loading import Loaded
from pykvd.store.mvcc.past_counts import PastCounts
from pykvd.store.mvcc.ranges import RangeReader, Steps, has_filters
from pykvd.store.mvcc.record import (
    LEASED,
    MAIN_SHIFT,
    TOMBSTONE,
    encode_key_value,
    encode_tombstones,
    keys_of,
    value_size,
)
from pykvd.store.mvcc.slow_readers import SlowReaders
from pykvd.store.mvcc.tables import COMPACT_KEY, META_TABLE

#: A Range is served without letting the event loop run if it needs at most this many steps, the
#: bounded portions of work in which longer Ranges are read.
SMALL_STEPS = 4
#: One step of a compaction's sweep takes about this many records out of the index, if keys have
#: many versions.
SWEPT_TOGETHER = 5000
#: A compaction takes this many batches of records out of the index and sorts them, before it
#: removes any from the file.
SORTED_STEPS = 100
#: One step of a compaction's sweep removes at most this many records from the file.
REMOVED_TOGETHER = 2000


class KeyEvent:
    """One change of one key, in the order of the changes of its revision.

    `framed` is the record: a framed KeyValue, with only the key if the id is a TOMBSTONE.
    """

    __slots__ = ("framed", "key", "record_id")

    def __init__(self, key: bytes, record_id: int, framed: bytes) -> None:
        self.key = key
        self.record_id = record_id
        self.framed = framed


class StoredEvents:
    """The events from the record id `first` to the revision `last`, read as they are needed.

    A long write has these instead of a list. They are complete until a sweep passes them.
    """

    def __init__(self, backend: Backend, first: int, last: int, step: int) -> None:
        self._backend = backend
        self._ids = first, (last + 1) << MAIN_SHIFT
        self._step = step
        #: The lowest and the highest key that the write changed; None if these events are not those
        #: of a single long write.
        self.span: tuple[bytes, bytes] | None = None

    def __iter__(self) -> Iterator[KeyEvent]:
        for ids, records in self.runs():
            yield from map(KeyEvent, keys_of(records), ids, records)

    def runs(self) -> Iterator[Records]:
        """Yield the events' record ids and records in batches that are quick to process.

        A batch is a quarter of a step.
        """
        (first, end) = self._ids
        limit = -(-self._step // 4)
        while True:
            ids, records = self._backend.slice_since(first, limit, limit * ITEM_BYTES)
            del ids[bisect_left(ids, end) :]
            if not ids:
                return
            yield ids, records[: len(ids)]
            first = ids[-1] + 1


#: The events of one revision, in order.
Events = list[KeyEvent] | StoredEvents


@dataclass(slots=True)
class RangeResult:
    """The result of a Range, in pieces for a RangeResponse."""

    kvs: list[bytes]
    more: bool
    count: int


#: A callback that runs just before keys change. It gets the keys, their new value (None for a
#: deletion) and the revision.
ChangeHook = Callable[[Sequence[bytes], bytes | None, int], None]


class Store:
    """All versions of all keys since the last compaction."""

    def __init__(self, backend: Backend) -> None:
        self.backend = backend
        #: How many keys a long read or write handles before it lets the event loop run.
        self.step = STEP
        self.index = Index()
        self.key_runs = KeyRuns()
        self.past_counts = PastCounts()
        self.revision = 1
        self.compact_revision = -1
        #: The revisions that restores have skipped.
        self.gaps = Gaps([])
        #: The revision of the latest sweep: records that only earlier revisions need may have been
        #: removed.
        self.swept_revision = -1
        #: A heap of the records that a sweep has taken from the index, and has yet to remove.
        self.unindexed: list[int] = []
        self._pins: dict[object, int] = {}
        #: Called whenever a revision is pinned. Only the simulation tests assign this callback, to
        #: note the time.
        self.on_pinned: Callable[[], object] = lambda: None
        #: Called whenever a revision pin is released. The `Sweeper` assigns this callback.
        self.on_unpinned: Callable[[], object] = lambda: None
        self.slow_readers = SlowReaders(self.pinning)
        self.hooks: list[ChangeHook] = []
        #: Lease id of each live key that has one.
        self.lease_of: dict[bytes, int] = {}
        #: Whether a long write is paused between two steps. Reads then come from other requests,
        #: and must not see the write's changes.
        self.suspended = False
        self._main = 0
        self._sub = 0
        self._events: list[KeyEvent] = []
        #: For deletions of a long write that are not listed one by one in `_events`: the lowest and
        #: the highest key of each batch.
        self._extremes: list[bytes] = []
        #: Counters of the reads, puts and deletions of keys since the start, including those in
        #: transactions.
        self.ranges = self.puts = self.deletes = 0
        #: The number of records that compactions have removed since the start.
        self.compacted_records = 0

    def load(self, wanted: Callable[[bytes], bool] | None = None) -> None:
        """Rebuild the index from the backend's committed records.

        With `wanted` it has only the keys for which that returns True, and those with a lease. That
        takes little memory and is enough for changing these keys.
        """
        loaded = Loaded()
        loaded.read(data_file(self.backend.environment.path), wanted)
        self.adopt(loaded)

    async def install(
        self,
        file: Path,
        meta: Mapping[tuple[str, bytes], bytes | None],
        installed: Callable[[int], None],
        arriving: IncomingSnapshot | None = None,
    ) -> None:
        """Replace the store with a received data file, then call `installed` with the old revision.

        The file's index is built while the old state can still be read: on the backend's thread,
        unless `arriving` has done that. See also `Backend.install`.
        """
        loaded = [Loaded()]

        def prepare(path: Path) -> None:
            early = arriving.result() if arriving and arriving.file == path else None
            if early is None:
                loaded[0].read(path)
            else:
                loaded[0] = early

        def switched() -> None:
            before = self.revision
            self.adopt(loaded[0])
            installed(before)

        async with self.slow_readers.replacing():
            await self.backend.install(file, switched, meta, prepare)

    def adopt(self, loaded: Loaded) -> None:
        """Take over the index, leases and revision that were loaded from the backend's file."""
        self.index = loaded.index
        self.lease_of = loaded.lease_of
        self.backend.written_ids = loaded.ids
        self.unindexed = []
        self.key_runs = KeyRuns()
        self.past_counts = PastCounts()
        for key, value in self.backend.table(META_TABLE):
            if key == COMPACT_KEY:
                self.compact_revision = int(value)
        self.revision = max(self.revision, loaded.revision, self.compact_revision)
        self.swept_revision = self.compact_revision
        self.gaps = find_gaps(self.index, self.backend)

    # The methods below read keys and ranges.

    def check_revision(self, revision: int) -> None:
        """Raise CompactedError or FutureRevisionError when `revision` cannot be read."""
        if revision > self.revision:
            raise FutureRevisionError
        if revision < self.compact_revision:
            raise CompactedError

    @property
    def history_start(self) -> int:
        """The compact revision that clients are told: they can read it, and watch from the next.

        After a compaction at or within a restore's gap, that is the end of the gap.
        """
        compacted = self.compact_revision
        return self.gaps.end_of(compacted) or self.gaps.end_of(compacted + 1) or compacted

    @property
    def kept_revisions(self) -> int:
        """How many revisions follow the oldest readable one, not counting skipped ones."""
        oldest = max(1, self.compact_revision)
        return self.revision - oldest - self.gaps.skipped_since(oldest)

    def revision_before(self, count: int) -> int:
        """The revision of `count` revisions ago, not counting skipped ones."""
        return self.gaps.count_back(self.revision, count)

    def get(self, key: bytes) -> bytes | None:
        """The framed KeyValue of a live key."""
        if self.suspended:
            return self.get_at(key, self.revision)
        entry = self.index.live.get(key)
        if entry is None:
            return None
        return self.backend.get(entry if isinstance(entry, int) else entry[0])

    def size_of(self, key: bytes) -> int:
        """The bytes of a live key and its value; 0 for any other key."""
        entry = self.index.live.get(key)
        if entry is None:
            return 0
        record_id = entry if isinstance(entry, int) else entry[0]
        return len(key) + value_size(self.backend.get(record_id))

    def get_at(self, key: bytes, revision: int) -> bytes | None:
        """The framed KeyValue of a key as of a revision; None also if it was compacted."""
        if revision < self.compact_revision:
            return None
        record_id = self.index.id_at(key, revision)
        return self.backend.get(record_id) if record_id else None

    def history(self, key: bytes, before: int, limit: int) -> list[int]:
        """The ids of the last `limit` changes of a key before a revision, ascending.

        The first one may be from a compacted revision, whose record is still needed.
        """
        ids = self.index.history(key, min(before, self.revision + 1) << MAIN_SHIFT, limit)
        first = bisect_left(ids, (self.compact_revision + 1) << MAIN_SHIFT)
        if first and not ids[first - 1] & TOMBSTONE:
            first -= 1
        return ids[first:]

    def deleted(self, key: bytes, end: bytes) -> Iterator[tuple[bytes, int]]:
        """Yield a range's deleted keys, each with the revision of its deletion.

        The revision is 0 if no earlier value of the key is left.
        """
        for name in self.index.deleted(key, end):
            revision = self.index.past[name][-1] >> MAIN_SHIFT
            last_id = revision > self.compact_revision and self.index.id_at(name, revision - 1)
            yield name, revision if last_id else 0

    @property
    def newest(self) -> int:
        """The revision of the newest state, including the write in progress."""
        return self.revision + 1 if self._sub else self.revision

    def range(self, request: RangeRequest, revision: int = 0) -> RangeResult:
        """Read a Range at `revision`; 0 or less means the newest state, including this write.

        The revision must have been checked. This never pauses: clients' Ranges use `small_range`,
        and `steps` if that fails.
        """
        self.ranges += 1
        kvs: list[bytes] = []
        steps = RangeReader(self, request, self._read_at(revision)).steps()
        while True:
            try:
                kvs += next(steps)
            except StopIteration as end:
                more, count = end.value
                return RangeResult(kvs, more, count)

    def small_range(
        self, request: RangeRequest, revision: int = 0, alone: bool = False
    ) -> RangeResult | None:
        """Read a Range without pausing; return None if that takes more than about a step.

        An old revision is tried only for a Range that is `alone`: a Txn could not count that work.
        """
        revision = self._read_at(revision)
        if not request.range_end:
            if revision < self.newest or request.keys_only or not is_by_key_unfiltered(request):
                return self.range(request, revision)
        elif revision < self.newest:
            # Try to read at an old revision without pausing only if the range has few keys: an
            # attempt that takes too long is abandoned, and its work is wasted.
            is_short = alone and self.index.count(request.key, request.range_end) < self.step // 16
            return self._few(request, revision) if is_short else None
        if request.keys_only or not is_by_key_unfiltered(request):
            return self._few(request, revision)
        result = self._plain(request)
        if result is not None:
            self.ranges += 1
        return result

    def _read_at(self, revision: int) -> int:
        if revision > 0:
            return revision
        return self.revision if self.suspended else self.newest

    def _few(self, request: RangeRequest, revision: int) -> RangeResult | None:
        """Read a Range with options without pausing; return None if that would take too long."""
        reader = RangeReader(self, request, revision)
        if reader.least_keys > SMALL_STEPS * self.step:
            return None
        kvs: list[bytes] = []
        steps = reader.steps()
        try:
            for _ in range(SMALL_STEPS):
                kvs += next(steps)
        except StopIteration as end:
            self.ranges += 1
            more, count = end.value
            return RangeResult(kvs, more, count)
        return None

    def steps(self, request: RangeRequest, revision: int) -> Steps:
        """Read a Range at a revision, which must have been checked, `step` keys at a time.

        Other code may use the store between the steps; `pinning` the revision keeps it readable.
        """
        self.ranges += 1
        return RangeReader(self, request, revision).steps()

    @contextmanager
    def pinning(self, revision: int) -> Iterator[Callable[[], None]]:
        """Pin a readable revision, so that no sweep removes its records during the block.

        Yields a function that releases the pin early.
        """
        reader = object()
        self._pins[reader] = revision
        self.on_pinned()

        def release() -> None:
            if self._pins.pop(reader, None) is not None:
                self.on_unpinned()

        try:
            yield release
        finally:
            release()

    def pinned_before(self, revision: int) -> bool:
        """Whether a read in progress needs what a sweep for `revision` would remove."""
        return any(pinned < revision for pinned in self._pins.values())

    @property
    def sweepable(self) -> int:
        """The highest revision that may be swept now."""
        return min([self.compact_revision, *self._pins.values()])

    def _plain(self, request: RangeRequest) -> RangeResult | None:
        """Read an unfiltered Range of the newest state in key order; None if it is too large."""
        index = self.index
        key = request.key
        end = request.range_end
        if not (end or request.count_only):
            framed = self.get(key)
            # Pass `more` through a variable, because a keyword argument would make the constructor
            # slower.
            more = False
            return RangeResult([], more, 0) if framed is None else RangeResult([framed], more, 1)
        count = index.count(key, end)
        if request.count_only:
            return RangeResult([], more=False, count=count)
        limit = request.limit if 0 < request.limit < count else count
        if limit > self.step:
            return None
        descending = request.sort_order == RangeRequest.DESCEND
        (_, entries), _ = index.page(key, end, limit, reverse=descending)
        kvs = self.backend.get_some(ids_of(entries), SMALL_STEPS * self.step * ITEM_BYTES)
        return RangeResult(kvs, limit < count, count) if len(kvs) == limit else None

    # The methods below write and delete keys.

    def set_hook(self, hook: ChangeHook, *, on: bool) -> None:
        """Add or remove a callback for changes of keys; a callback may call this while it runs."""
        hooks = [each for each in self.hooks if each != hook]
        if on:
            hooks.append(hook)
        self.hooks = hooks

    def begin(self) -> int:
        """Start a write; returns its revision, which counts only if it changes anything."""
        self._main = self.revision + 1
        self._sub = 0
        return self._main

    @property
    def changed(self) -> bool:
        """Whether the write in progress has changed anything."""
        return self._sub > 0

    @property
    def changes(self) -> int:
        """How many changes the write in progress has made."""
        return self._sub

    def put(self, key: bytes, value: bytes, lease: int) -> int:
        """Put a key; returns the record id of the version before, or 0."""
        self.puts += 1
        for hook in self.hooks:
            hook((key,), value, self._main)
        record_id, create, version, previous = self.index.put(
            key, self._main, self._sub, lease != 0
        )
        framed = encode_key_value(key, create, self._main, version, value, lease)
        if lease:
            self.lease_of[key] = lease
        elif previous & LEASED:
            del self.lease_of[key]
        self.backend.add(record_id, framed)
        self._events.append(KeyEvent(key, record_id, framed))
        self._sub += 1
        return previous

    def delete(self, *keys: bytes) -> list[tuple[bytes, int]]:
        """Delete live keys; returns those that had a lease, with its id."""
        self.deletes += len(keys)
        for hook in self.hooks:
            hook(keys, None, self._main)
        ids = self.index.delete(keys, self._main, self._sub)
        tombstones = encode_tombstones(keys)
        self.backend.add_all(ids, tombstones)
        self._sub += len(keys)
        if self._sub <= self.step:
            self._events += map(KeyEvent, keys, ids, tombstones)
        elif keys:
            # The keys are usually sorted already, so sorting them is faster than calling `min` and
            # `max`.
            ascending = sorted(keys)
            self._extremes += ascending[0], ascending[-1]
        leased = filter(self.lease_of.__contains__, keys) if self.lease_of else ()
        return [(key, self.lease_of.pop(key)) for key in leased]

    def end(self) -> Events:
        """Finish the write; returns its events, which are empty if it changed nothing."""
        if not self._sub:
            return []
        self.revision = self._main
        count, self._sub = self._sub, 0
        events, self._events = self._events, []
        if count <= self.step:
            return events
        keys, self._extremes = self._extremes + [each.key for each in events], []
        stored = StoredEvents(self.backend, self._main << MAIN_SHIFT, self._main, self.step)
        stored.span = min(keys), max(keys)
        return stored

    # The methods below compact old revisions.

    def compact(self, revision: int) -> None:
        """Make revisions below `revision` unreadable. `sweep` removes their records."""
        if revision > self.revision:
            raise FutureRevisionError
        if revision <= self.compact_revision:
            raise CompactedError
        self.compact_revision = revision
        self.backend.set(META_TABLE, COMPACT_KEY, str(revision).encode())

    def sweep(
        self, batch: int, revision: int | None = None, records: Callable[[], int] | None = None
    ) -> Iterator[bool]:
        """Remove the records of the last compaction, in steps.

        Yields False after `batch` keys of the index, and True after up to `records()` removals.
        With an earlier `revision` it removes only what a compaction at that one would.
        """
        if revision is None:
            revision = self.compact_revision
        self.swept_revision = max(self.swept_revision, revision)
        self.index.forget_churn_until(revision)
        # First remove the records that a stopped sweep took from the index but left in the file.
        yield from self._remove_unindexed(records)
        for step, _ in enumerate(self._compact_index(batch, revision), 1):
            yield False
            if step % SORTED_STEPS == 0:
                yield from self._remove_unindexed(records)
        yield from self._remove_unindexed(records)

    def _compact_index(self, batch: int, revision: int) -> Iterator[None]:
        """Take compacted records out of the index and queue them for removal from the file.

        The queue is `unindexed`. Yields after each step.
        """
        past = self.index.past
        moved = 0
        for position, key in enumerate(list(past), 1):
            # Compact a key with very many versions a few thousand versions at a time. The work may
            # be cancelled at any yield, so each round is a complete compaction of the key at an
            # earlier revision.
            while (ids := past.get(key)) and len(ids) > SWEPT_TOGETHER:
                earlier = ids[SWEPT_TOGETHER] >> MAIN_SHIFT
                if earlier >= revision or not self._compact_key(key, earlier):
                    break
                yield
            moved += self._compact_key(key, revision)
            if position % batch == 0 or moved >= SWEPT_TOGETHER:
                moved = 0
                yield

    def _compact_key(self, key: bytes, revision: int) -> int:
        """Move one key's compacted records from the index to `unindexed`; return their number."""
        ids = self.index.compact_key(key, revision)
        for record_id in ids:
            heappush(self.unindexed, record_id)
        return len(ids)

    def _remove_unindexed(self, records: Callable[[], int] | None) -> Iterator[bool]:
        """Remove the records in `unindexed` from the file, oldest first.

        In that order a page is rewritten only once, and no value outlives its tombstone.
        """
        while self.unindexed:
            most = REMOVED_TOGETHER if records is None else min(records(), REMOVED_TOGETHER)
            ids = list(map(heappop, repeat(self.unindexed, min(most, len(self.unindexed)))))
            self.compacted_records += len(ids)
            self.backend.remove(ids)
            if len(ids) == most:
                yield True


def is_by_key_unfiltered(request: RangeRequest) -> bool:
    """Whether a Range is sorted by key and has no filters."""
    return request.sort_target == RangeRequest.KEY and not has_filters(request)

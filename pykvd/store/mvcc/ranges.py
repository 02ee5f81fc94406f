"""Reads Ranges at one revision in bounded steps, while writes and compactions continue.

A long Range would block the thread. `RangeReader.steps` splits it: each step examines at most
`store.step` keys, or reads about `STEP_BYTES` of records. The records of a revision stay readable
until a later compaction is swept, so the response is for that revision whatever happens between two
steps.

Sorting is bounded too: rows are sorted in runs, and the runs merged while the response is read.
"""

from collections.abc import Callable, Generator, Iterator
from heapq import merge
from itertools import islice
from typing import NamedTuple, Protocol, TypeVar

from pykvd.pb.rpc_pb2 import RangeRequest
from pykvd.store.mvcc.backend.backend import Backend
from pykvd.store.mvcc.backend.contents import Size
from pykvd.store.mvcc.errors import CompactedError
from pykvd.store.mvcc.index import Index, LiveEntry, Page, Resume, ids_of
from pykvd.store.mvcc.key_runs import KeyRuns
from pykvd.store.mvcc.past_counts import PastCounts
from pykvd.store.mvcc.record import FRESH, LEASED, MAIN_SHIFT, encode_key, encode_key_value
from pykvd.store.mvcc.record_parsing import parse, without_value

T = TypeVar("T")

#: A Range reads this many bytes of records in one step, unless a single record is larger. That is
#: few enough to be still in the CPU's cache when the records are joined.
STEP_BYTES = 128 << 10
#: A Range first looks up this many records at once, before it knows how large they are.
READ_TOGETHER = 64
#: A sorted Range sorts this many batches of keys together before it lets the event loop run; that
#: takes about a millisecond.
RUN_STEPS = 2
#: A Range that sorts by value compares at most about this many bytes of values in one step.
SORTED_BYTES = 2 << 20
#: A Range at an old revision enlarges its pages of keys by this factor while few of the examined
#: keys existed at that revision.
PAGE_GROWTH = 8
UNLIMITED = 1 << 63


class Readable(Protocol):
    """The parts of a store that a Range reads."""

    backend: Backend
    index: Index
    key_runs: KeyRuns
    lease_of: dict[bytes, int]
    past_counts: PastCounts
    step: int
    swept_revision: int

    @property
    def newest(self) -> int:
        """The revision of the newest state, including the write in progress."""


class Totals(NamedTuple):
    """The fields of a RangeResponse besides its records."""

    more: bool
    total: int


#: A generator that reads a Range in steps: each step yields its encoded KeyValues, often none, and
#: the generator returns the totals.
Steps = Generator[list[bytes], None, Totals]


class Row(NamedTuple):
    """The attributes of a key's version for sorting and filtering."""

    key: bytes
    entry: LiveEntry
    record_id: int
    create: int
    version: int


#: A row's sort key: the sorted attribute and the row's position in key order, packed into one
#: number if possible. Numbers are compared fastest, and the garbage collector ignores them.
_Rank = int | tuple[bytes, int]
_POSITION_BITS = 40
_POSITIONS = (1 << _POSITION_BITS) - 1


class RangeReader:
    """Reads one Range in bounded steps, at a readable revision or that of the write in progress."""

    def __init__(self, store: Readable, request: RangeRequest, revision: int) -> None:
        self._store = store
        self._step = store.step
        #: The size of the largest value seen so far in a Range that sorts by value.
        self._largest = 1
        self._request = request
        self._revision = revision
        self._limit = max(0, request.limit)
        self._filtered = has_filters(request)
        self._descending = request.sort_order == RangeRequest.DESCEND
        #: The keys and index entries of the rows to be sorted, in two lists by position. A tuple
        #: for each row would keep the garbage collector busy.
        self._ranked: Page = [], []
        self._mod_bounds = (request.min_mod_revision, request.max_mod_revision or UNLIMITED)
        self._create_bounds = (
            request.min_create_revision,
            request.max_create_revision or UNLIMITED,
        )
        #: The number of keys in the range, if it is known in advance; otherwise `_counted` counts
        #: them while they are read.
        self._total: int | None = None
        self._counted = 0
        #: The last key returned by a Range in key order that has reached its limit.
        self._last_key = b""
        #: While a Range is only being measured: the total size of the records that it would have
        #: read. None during a real read.
        self._measured: Size | None = None
        if store.newest <= revision:
            self._total = store.index.count(request.key, request.range_end)

    @property
    def least_keys(self) -> int:
        """The least number of keys that the Range must examine, as known before its first step."""
        request = self._request
        sorts = request.sort_target != RangeRequest.KEY and request.sort_order != RangeRequest.NONE
        return 0 if request.count_only or (self._limit and not sorts) else self._total or 0

    def steps(self) -> Steps:
        """Read the Range in steps; raise CompactedError if its revision is removed meanwhile."""
        is_counted = self._total is not None or not self._request.range_end
        return self.guarded(self._work() if is_counted else self._work_in_past())

    def measure(self) -> Generator[list[bytes], None, tuple[Size, Totals]]:
        """Return the size of the Range's records and its totals, without reading the values.

        Call it instead of `steps`.
        """
        size = self._measured = Size()
        steps = self.steps()
        while True:
            try:
                length = sum(map(len, next(steps)))
            except StopIteration as end:
                return size.plus(self._measured), end.value
            size = size.plus(Size(length, length))
            yield []

    def guarded(self, work: Generator[list[bytes], None, T]) -> Generator[list[bytes], None, T]:
        """Run the steps of `work`; raise CompactedError if the read's revision gets removed."""
        while self._revision >= self._store.swept_revision:
            try:
                kvs = next(work)
            except StopIteration as end:
                result: T = end.value
                return result
            yield kvs
        raise CompactedError

    def _work(self) -> Steps:
        if self._request.count_only:
            return self._count()
        if self._request.sort_target == RangeRequest.KEY:
            return self._all_keys() if self._lists_keys else self._by_key()
        return self._sorted()

    def _work_in_past(self) -> Steps:
        """Read a Range at an old revision, for which the index does not have the key count."""
        index = self._store.index
        counts = self._store.past_counts
        key = self._request.key
        end = self._request.range_end
        if index.count_with_deleted(key, end) <= self._step // 16:
            # The range is so short that its count is not worth deriving or caching.
            return (yield from self._work())
        self._total = yield from counts.derive(index, key, end, self._revision, self._step)
        totals = yield from self._work()
        counts.keep(key, end, self._revision, totals.total)
        if totals.more and self._last_key and not (self._filtered or self._descending):
            # Cache the count of the range's remainder too, because nearly all clients ask for that
            # next page.
            counts.keep(self._last_key + b"\0", end, self._revision, totals.total - self._limit)
        return totals

    def pages(self) -> Iterator[Page]:
        """The keys of the range and their versions, in the order of keys, one step at a time."""
        return self._pages(self._step)

    def _pages(self, size: int) -> Iterator[Page]:
        """Yield the range's keys in batches, the first of up to `size`; a batch may be empty."""
        store = self._store
        revision = self._revision
        reverse = self._by_key_descending
        rest: tuple[bytes, bytes] | None = (self._request.key, self._request.range_end)
        while rest is not None and self._counted != self._total:
            page: Page
            if store.newest <= revision:
                page, rest = store.index.page(*rest, size, reverse=reverse)
            else:
                page, rest = store.index.page_at(*rest, revision, size, reverse=reverse)
                if 2 * len(page[0]) <= size:
                    size = min(self._step, PAGE_GROWTH * size)
            self._counted += len(page[0])
            yield page

    def _totals(self, *, more: bool) -> Totals:
        return Totals(more, self._counted if self._total is None else self._total)

    @property
    def _by_key_descending(self) -> bool:
        return self._descending and self._request.sort_target == RangeRequest.KEY

    def _count(self) -> Steps:
        if self._total is None:
            for _ in self._pages(self._step):
                yield []
        return self._totals(more=False)

    def _by_key(self) -> Steps:
        """Read a Range in key order up to its limit; with filters, look for one more match."""
        left = self._limit or UNLIMITED
        bounded = not self._filtered and self._total is not None
        for page in self._pages(min(self._step, left) if bounded else self._step):
            keys, entries = (yield from self._passing(page)) if self._filtered else page
            if len(keys) == self._step:
                # Finding this many keys has used up the work allowed between two pauses, so let the
                # event loop run before reading their records.
                yield []
            wanted = max(0, left)
            yield from self._read((keys[:wanted], entries[:wanted]))
            if 0 < left <= len(keys):
                self._last_key = keys[left - 1]
            left -= len(keys)
            if bounded and left <= 0:
                return self._totals(more=self._limit < (self._total or 0))
            if left < 0 and self._total is not None:
                break
        return self._totals(more=left < 0)

    @property
    def _lists_keys(self) -> bool:
        """Whether the Range lists all keys of a range, ascending, and their count is known."""
        request = self._request
        plain = not (self._limit or self._filtered or self._descending)
        return plain and request.keys_only and bool(request.range_end) and self._total is not None

    def _all_keys(self) -> Steps:
        """Read a keys-only Range, reusing the cached encoding of keys that have not changed."""
        store = self._store
        runs = store.key_runs
        rest: Resume | None = (self._request.key, self._request.range_end)
        while rest is not None:
            key = rest[0]
            if store.newest > self._revision:
                page, rest = store.index.page_at(*rest, self._revision, self._step)
                kvs = yield from self._without_values(page)
                yield kvs
                continue
            page, rest = runs.page(store.index, rest, self._step)
            encoded = runs.find(key, page)
            if encoded is None:
                kvs = yield from self._without_values(page)
                encoded = b"".join(kvs)
                if rest:
                    runs.keep(key, rest[0], page, encoded)
            yield [encoded]
        return self._totals(more=False)

    def _sorted(self) -> Steps:
        """Read sorted by another attribute; without an order the limit comes first, as in etcd."""
        limit = self._limit
        passed = 0
        early = limit and self._request.sort_order == RangeRequest.NONE and not self._filtered
        window = limit + 1 if early else UNLIMITED
        runs: list[list[_Rank]] = [[]]
        for page in self._pages(self._step):
            ranks = yield from self._ranks(page)
            del ranks[max(0, window - passed) :]
            passed += len(ranks)
            together = self._comparable
            for start in range(0, len(ranks) or 1, together):
                runs[-1] += ranks[start : start + together]
                if len(runs[-1]) >= RUN_STEPS * together:
                    self._finish(runs[-1])
                    runs.append([])
                yield []
            if passed >= window and self._total is not None:
                break
        self._finish(runs[-1])
        order = islice(merge(*runs, reverse=self._descending), limit or None)
        keys, entries = self._ranked
        while positions := [self._position(rank) for rank in islice(order, self._comparable)]:
            yield from self._read(
                ([keys[each] for each in positions], [entries[each] for each in positions])
            )
        # Free the sorted lists one at a time with a pause in between, because freeing all their
        # values at once would block the event loop.
        while len(runs) > 1:
            runs.pop().clear()
            yield []
        return self._totals(more=0 < limit < passed)

    @property
    def _comparable(self) -> int:
        """How many rows one step may sort, given that comparing two values may read both fully."""
        return max(1, min(self._step, SORTED_BYTES // self._largest))

    def _position(self, rank: _Rank) -> int:
        position = rank & _POSITIONS if isinstance(rank, int) else rank[1]
        return _POSITIONS - position if self._descending else position

    def _finish(self, run: list[_Rank]) -> None:
        """Sort one batch of a Range's rows, and drop those that cannot be within its limit."""
        run.sort(reverse=self._descending)
        if self._limit:
            del run[self._limit :]

    def _ranks(self, page: Page) -> Generator[list[bytes], None, list[_Rank]]:
        """The sort values of a page's rows that pass the filters; equal ones stay in key order."""
        keys, entries = (yield from self._passing(page)) if self._filtered else page
        first = len(self._ranked[0])
        positions = range(first, first + len(keys))
        if self._descending:
            positions = range(_POSITIONS - first, _POSITIONS - first - len(keys), -1)
        self._ranked[0].extend(keys)
        self._ranked[1].extend(entries)
        match self._request.sort_target:
            case RangeRequest.VERSION:
                entries = yield from self._completed(entries)
                ranks = [1 if isinstance(each, int) else each[2] for each in entries]
            case RangeRequest.CREATE:
                entries = yield from self._completed(entries)
                ranks = [
                    each >> MAIN_SHIFT if isinstance(each, int) else each[1] for each in entries
                ]
            case RangeRequest.MOD:
                ranks = [each >> MAIN_SHIFT for each in ids_of(entries)]
            case _:
                values = yield from self.convert(ids_of(entries), value_of)
                self._largest = max([self._largest, *map(len, values)])
                return list(zip(values, positions, strict=True))
        return [
            rank << _POSITION_BITS | position
            for rank, position in zip(ranks, positions, strict=True)
        ]

    def _passing(self, page: Page) -> Generator[list[bytes], None, Page]:
        """The part of a page that passes the filters."""
        keys, entries = page
        # The id of a key's record contains its mod revision, so that filter needs no read. Apply it
        # first, and look up the create revisions only of the keys that remain.
        low, high = self._mod_bounds
        kept = [at for at, each in enumerate(ids_of(entries)) if low <= each >> MAIN_SHIFT <= high]
        rows = yield from self.rows(([keys[at] for at in kept], [entries[at] for at in kept]))
        first, last = self._create_bounds
        rows = [row for row in rows if first <= row.create <= last]
        return [row.key for row in rows], [row.entry for row in rows]

    def rows(self, page: Page) -> Generator[list[bytes], None, list[Row]]:
        """The rows of a page; older versions may have to be read from the store."""
        entries = yield from self._completed(page[1])
        return [
            Row(key, entry, entry, entry >> MAIN_SHIFT, 1)
            if isinstance(entry, int)
            else Row(key, entry, *entry)
            for key, entry in zip(page[0], entries, strict=True)
        ]

    def _completed(self, entries: list[LiveEntry]) -> Generator[list[bytes], None, list[LiveEntry]]:
        """Complete index entries with create revision and version, reading overwritten records."""
        overwritten = [each for each in entries if isinstance(each, int) and not each & FRESH]
        if not overwritten:
            return entries
        versions = yield from self.convert(overwritten, _create_and_version)
        read: dict[LiveEntry, LiveEntry] = {
            each: (each, create, version)
            for each, (create, version) in zip(overwritten, versions, strict=True)
        }
        return [read.get(each, each) for each in entries]

    def _read(self, wanted: Page) -> Generator[list[bytes], None, None]:
        """Yield the records of a page in steps; large records come fewer at a time."""
        if self._request.keys_only:
            kvs = yield from self._without_values(wanted)
            yield kvs
        elif self._measured is not None:
            self._measured = self._measured.plus(self._store.backend.size_of(ids_of(wanted[1])))
            yield []
        else:
            yield from self._records(ids_of(wanted[1]))

    def _records(self, ids: list[int]) -> Iterator[list[bytes]]:
        """Read records, STEP_BYTES at a time; yields at least once."""
        kvs: list[bytes] = []
        start = 0
        left = STEP_BYTES
        together = READ_TOGETHER
        while start < len(ids):
            asked = ids[start : start + together]
            some = self._store.backend.get_some(asked, left)
            start += len(some)
            kvs += some
            size = sum(map(len, some))
            left -= size
            if start < len(ids) and (left <= 0 or len(some) < len(asked)):
                yield kvs
                kvs = []
                left = STEP_BYTES
            # Ask next for about as many records as fit the bytes left before the next pause.
            # Smaller lookups would be slower, because each takes an LMDB transaction.
            together = max(left, 0) * len(some) // size + 1
        yield kvs

    def convert(
        self, ids: list[int], part: Callable[[bytes], T]
    ) -> Generator[list[bytes], None, list[T]]:
        """Read records in steps, and return what the function `part` extracts from each."""
        parts: list[T] = []
        for records in self._records(ids):
            parts += map(part, records)
            if len(parts) < len(ids):
                yield []
        return parts

    def _without_values(self, wanted: Page) -> Generator[list[bytes], None, list[bytes]]:
        """Encode a page's keys without values, from the index where possible, to avoid reads."""
        store = self._store
        live = store.index.live
        kvs: list[bytes] = []
        #: The result positions and record ids of the keys whose records must be read, because the
        #: index lacks some of their fields.
        positions = []
        ids = []
        for key, entry in zip(*wanted, strict=True):
            if isinstance(entry, int):
                record_id = entry
                create = entry >> MAIN_SHIFT
                version = 1
            else:
                record_id, create, version = entry
            mod = record_id >> MAIN_SHIFT
            if not record_id & LEASED and (version > 1 or record_id & FRESH):
                kvs.append(encode_key(key, create, mod, version))
            elif record_id & LEASED and live.get(key) == entry:
                lease = store.lease_of[key]
                kvs.append(encode_key_value(key, create, mod, version, b"", lease))
            else:
                positions.append(len(kvs))
                ids.append(record_id)
                kvs.append(b"")
        read = yield from self.convert(ids, without_value)
        for position, framed in zip(positions, read, strict=True):
            kvs[position] = framed
        return kvs


def value_of(framed: bytes) -> bytes:
    """The value in a record."""
    return parse(framed).value


def _create_and_version(framed: bytes) -> tuple[int, int]:
    kv = parse(framed)
    return kv.create_revision, kv.version


def has_filters(request: RangeRequest) -> bool:
    """Whether a Range filters keys by their revisions."""
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )

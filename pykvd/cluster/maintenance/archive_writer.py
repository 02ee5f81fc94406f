"""Writes the objects of one history: finds where it ends, and continues it from there.

Only committed entries are archived, and each object says which. So members that write at the same
time, such as a leader that was frozen and its successor, only repeat each other.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from typing import Any, BinaryIO, NamedTuple

import google_crc32c

from pykvd.cluster.maintenance.archive_state import ArchiveState
from pykvd.cluster.maintenance.change_feed import ChangeFeed
from pykvd.cluster.maintenance.change_journal import Journal
from pykvd.cluster.node.node import Node
from pykvd.common.errors import RpcError
from pykvd.common.levels import Level
from pykvd.common.logs import get_logger
from pykvd.store.archive import PARENT_KEY, ArchiveError, StoreError
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.changes import STEP, TABLES, Changes, TableChange, revision_of
from pykvd.store.archive.history import RestorableHistory
from pykvd.store.archive.names import History, Name, ObjectKind
from pykvd.store.archive.objects import Archive
from pykvd.store.datadir.storage import APPLIED
from pykvd.store.mvcc.backend import DIGEST_KEY
from pykvd.store.mvcc.digest import Digest
from pykvd.store.mvcc.environment import Environment
from pykvd.store.mvcc.export import Export
from pykvd.store.mvcc.store import COMPACT_KEY
from pykvd.store.mvcc.tables import APPLIED_KEY, META_TABLE
from pykvd.store.mvcc.timeline import EMPTY, TOLERANCE_NS

#: A log object is written once it has this many bytes of records. If that is before the lag is
#: over, the load is high and the changes are not compressed.
LOG_BYTES = 8 << 20
#: Seconds to wait for a majority to confirm that this member has all committed entries.
CONFIRM_S = 1.0
#: In format 1 the object store may also have the histories of other clusters with the same ID.
HISTORIES_TRIED = 3
_READ_BYTES = 1 << 20

Run = Callable[[Callable[[], Any]], Awaitable[Any]]
"""Runs blocking work, and returns its result."""

_log = get_logger("backup")


class Tip(NamedTuple):
    """Where a history ends: the entry, the revision and checksum after it, and a time."""

    entry: int
    revision: int
    crc: int
    time_ns: int


class Parts(NamedTuple):
    """The dependencies that the archiver's classes share."""

    node: Node
    archive: Archive
    journal: Journal
    state: ArchiveState
    run: Run


def history_of(node: Node) -> History:
    """The history that a cluster begins; members of 0.2.0 can continue only format 1."""
    if node.level < Level.V0_3:
        return History(node.cluster_id, 0, 1)
    return History(node.cluster_id, int(node.identity[:8], 16), identity=node.identity)


def own_histories(catalog: Catalog, node: Node) -> list[RestorableHistory]:
    """The histories that may be this cluster's, the newest first."""
    own = history_of(node)._replace(number=0)
    return [each for each in catalog.lines[::-1] if each.history._replace(number=0) == own]


class Writer:
    """Call `join` first, and `drop` in the end. `feed` is None if only snapshots are archived."""

    def __init__(self, parts: Parts, feed: ChangeFeed | None) -> None:
        self._node, self._archive, self._journal, self._state, self._run = parts
        self._store = self._node.store
        self._machine = self._node.machine
        self.feed = feed
        self.history = self._begun = history_of(self._node)
        self.joined = False
        #: None while only a snapshot can continue the history.
        self.tip: Tip | None = None
        #: The state of the store that is being uploaded.
        self.export: Export | None = None
        self._parent = 0
        #: Format 1: all entries of the small tables, for the first log of a new leader.
        self._complete: list[TableChange] | None = None
        #: Format 1: when they were read. The journal does not date the changes before that.
        self._joined_ns = 0
        self._clock_origin = self._origin()

    @property
    def is_current(self) -> bool:
        """Whether the cluster still has the identity and feature level that it had at the start."""
        return history_of(self._node) == self._begun

    def drop(self) -> None:
        """Give up the changes that are not archived; the next snapshot ends the gap."""
        self.tip = self._complete = None
        if self.feed:
            self.feed.release()

    # Choosing the history

    async def join(self, catalog: Catalog, *, leads: bool = True) -> RestorableHistory | None:
        """Continue the history that leads to this store's state; returns it if there is one.

        Unless this member `leads`, it only adds to a history that is behind it.
        """
        lines = own_histories(catalog, self._node)[:HISTORIES_TRIED]
        if not leads and not (lines and lines[0].newest.end < self._journal.index):
            return None
        found = None
        for line in lines:
            if await self._is_own(line):
                found = line
                break
        if found:
            self.history, self._parent = found.history, found.parent
            # The run before the last one may have ended for no more than a change of leader.
            for run in found.runs[-2:] if self.history.format > 1 else found.runs[-1:]:
                if await self._continue_from(run[-1].name):
                    break
        elif self.history.format == 1 or lines:
            self.history = self.history._replace(number=self._machine.rng.getrandbits(32))
            if self.history.format > 1:
                _log.warn(
                    "the archive has changes that this cluster lacks; beginning a new history"
                )
        else:
            self._parent = await self._find_parent(catalog)
        self.joined = True
        return found

    async def _is_own(self, line: RestorableHistory) -> bool:
        """Whether this store had the history's newest state; in format 1, provably."""
        newest = line.newest
        if newest.end > self._journal.index:
            # A later leader wrote it, unless the data directory is an older copy.
            await self._node.read_barrier()
        term = self._node.raft.term_of(newest.end)
        if newest.end > self._journal.index or (term and newest.term and term != newest.term):
            return False
        proof = await (self.feed or ChangeFeed(self._node, 0)).leads_on_from(
            newest.last, newest.crc
        )
        return proof or (proof is None and line.history.format > 1)

    async def _continue_from(self, name: Name) -> bool:
        """Make an object's end the tip, if all changes since then are still known."""
        feed, entry = self.feed, name.end
        if feed is None or name.last < self._store.swept_revision:
            return False
        with self._store.holding(name.last):
            if self.history.format == 1:
                entry = self._journal.index
                self._complete = await self._all_tables(name.last)
            elif not await self._journal.reach_back(entry, name.last):
                return False
            if not await feed.leads_on_from(name.last, name.crc):
                return False
            feed.hold(name.last)
        self.tip = Tip(entry, name.last, name.crc, name.until)
        self._joined_ns = self._machine.time_ns() if self.history.format == 1 else 0
        return True

    async def _all_tables(self, revision: int) -> list[TableChange]:
        """All present entries of the small tables, as if made at `revision`."""

        def read(environment: Environment) -> list[TableChange]:
            return [
                TableChange(revision, table, key, value)
                for table in TABLES
                for key, value in environment.table(table)
            ]

        await self._node.committer.flush()
        return await self._store.backend.read(read)

    async def _find_parent(self, catalog: Catalog) -> int:
        """The history that was replaced by --force-new-cluster, or by a restore."""
        former = self._node.applier.cluster.former
        for line in reversed(catalog.lines):
            if line.history.identity in former:
                return line.history.number
        meta = await self._store.backend.read(lambda environment: environment.table(META_TABLE))
        return int(dict(meta).get(PARENT_KEY, b"0"), 16)

    # Times

    async def _confirmed_time(self) -> int:
        """A time by which every committed entry is applied here; 0 if no majority confirms one.

        A leader that was frozen or cut off must not claim that its state has lasted until now.
        """
        now_ns = self._machine.time_ns()
        if not self._node.leader:
            return 0
        try:
            async with asyncio.timeout(CONFIRM_S):
                await self._node.read_barrier()
        except (RpcError, TimeoutError):
            return 0
        return now_ns

    def _label(self, at_least_ns: int, steps: Sequence[int]) -> int:
        """The time of the state after some steps."""
        return min(max((at_least_ns, *steps[-STEP:][1:2])), self._machine.time_ns())

    def _origin(self) -> int:
        """Return an offset that changes only when the wall clock is set."""
        return self._machine.time_ns() - self._machine.elapsed_ns()

    # The log

    @property
    def has_news(self) -> bool:
        """Whether anything has changed since the tip."""
        tip, journal = self.tip, self._journal
        if tip is None:
            return False
        if journal.revision > tip.revision or not journal.covers(tip.entry):
            return True
        return bool(self._complete or journal.steps(tip.entry, journal.index))

    @property
    def is_behind(self) -> bool:
        """Whether entries follow the tip, perhaps without an effect; format 1 cannot say that."""
        return self.history.format > 1 and bool(self.tip and self.tip.entry < self._journal.index)

    async def write_log(self) -> None:
        """Archive all changes up to now, in objects of a bounded size. Raises ArchiveError."""
        assert self.feed
        confirmed = await self._confirmed_time()
        now = self._journal.index, self._journal.revision
        compress = self.feed.waiting_bytes < LOG_BYTES
        tip, end = self._checked(self.tip), None
        while end != now:
            end, content = await self._read(self.feed, tip, now)
            at_least_ns = confirmed if end == now else 0
            tip = await self._write_changes(tip, *end, at_least_ns, content, compress=compress)

    async def _read(
        self, feed: ChangeFeed, tip: Tip, end: tuple[int, int]
    ) -> tuple[tuple[int, int], tuple[list[int], list[bytes]]]:
        """The records up to an entry and its revision, or for one object up to an earlier one."""
        ids: list[int] = []
        records: list[bytes] = []
        size = 0
        async for piece in feed.read(tip.revision, end[1]):
            ids += piece.ids
            records.append(piece.records)
            size += len(piece.records)
            if size >= LOG_BYTES:
                boundary = self._journal.boundary(revision_of(ids[-1]))
                # The complete tables of format 1 must not be in a log that ends before their time.
                end = min(end, boundary) if boundary and boundary[0] >= tip.entry else end
                break
        if size >= LOG_BYTES:
            async for piece in feed.read(tip.revision, end[1], after=ids[-1]):
                ids += piece.ids
                records.append(piece.records)
        return end, (ids, records)

    def _checked(self, tip: Tip | None) -> Tip:
        """Raise ArchiveError if the tip has moved, or a change after it is no longer known."""
        if self.tip and not self._journal.covers(self.tip.entry):
            self.drop()
        if tip is None or tip is not self.tip:
            raise ArchiveError("the changes since the last backup are no longer known")
        return tip

    async def _write_changes(
        self,
        tip: Tip,
        entry: int,
        revision: int,
        confirmed: int,
        content: tuple[list[int], list[bytes]],
        *,
        compress: bool,
    ) -> Tip:
        """Write the log from the tip to an entry, after which the store had `revision`."""
        crc = self._checked(tip).crc
        for each in content[1]:
            crc = google_crc32c.extend(crc, each)
        steps, origin = self._journal.steps(tip.entry, entry), self._origin()
        until = self._label(confirmed or max(tip.time_ns, self._joined_ns), steps)
        times = steps[1::STEP] or [until]
        dated = self.history.format == 1 or (
            abs(origin - self._clock_origin) <= TOLERANCE_NS
            and tip.time_ns - TOLERANCE_NS <= min(times) <= max(times) <= until + TOLERANCE_NS
        )
        end = Tip(entry, revision, crc, until)
        name = self._name(ObjectKind.LOG, tip._replace(time_ns=tip.time_ns if dated else 0), end)
        tables = [*(self._complete or ()), *self._journal.tables(tip.entry, entry)]
        changes = Changes(*content, tables, self._complete is not None, steps)
        await self._write(name, changes.encode(self.history.format), compress=compress)
        if self.tip is tip:
            self._advance(end, origin)
        return end

    def note_quiet(self) -> None:
        """Record that nothing has changed until now; format 1 dates table changes by this."""
        if self.tip and self.history.format == 1:
            self.tip = self.tip._replace(time_ns=self._machine.time_ns())

    # Snapshots

    @asynccontextmanager
    async def exporting(self) -> AsyncIterator[Callable[[], Awaitable[tuple[Name, int]]]]:
        """Pin the current state; yields a function that archives it and returns name and size."""
        feed = self.feed
        if feed and self.tip is None:
            feed.hold(self._store.revision)
        try:
            confirmed = await self._confirmed_time()
            await self._node.committer.flush()
            async with self._store.backend.export() as export:
                self.export = export
                first, end = self._describe(export, confirmed)
                yield lambda: self._write_snapshot(export, first, end)
        finally:
            self.export = None
            if self.tip is None:
                self.drop()

    def _describe(self, export: Export, confirmed: int) -> tuple[Tip, Tip]:
        """The oldest revision of an export and its time, and the exported state."""
        meta = export.table(META_TABLE)
        entry, _ = APPLIED.unpack(meta[APPLIED_KEY])
        crc = Digest.decode(meta[DIGEST_KEY]).newest.crc if DIGEST_KEY in meta else 0
        first, newest = max(int(meta.get(COMPACT_KEY, b"0")), EMPTY), revision_of(export.newest())
        since = until = self._label(confirmed, self._journal.steps(0, entry))
        oldest = first + 1 if first == EMPTY else first
        # A restored store that was raised to a higher revision has no past.
        if oldest <= newest:
            since = min(until, self._node.applier.timeline.time_of(oldest, until) or until)
        return Tip(entry, first, 0, since), Tip(entry, max(newest, first), crc, until)

    async def _write_snapshot(self, export: Export, first: Tip, end: Tip) -> tuple[Name, int]:
        if not end.time_ns:
            raise ArchiveError("no majority confirms that this member is up to date")
        tip, journal = self.tip, self._journal
        if tip and journal.covers(tip.entry) and not journal.steps(tip.entry, end.entry):
            first = first._replace(entry=min(tip.entry, end.entry))
        name, origin = self._name(ObjectKind.SNAPSHOT, first, end), self._origin()
        size = await self._write(name, _blocks(export.open(), export.size))
        if self.feed is None or (self.tip is None and self.feed.held is not None):
            self._advance(end, origin)
        return name, size

    def _advance(self, tip: Tip, clock_origin: int) -> None:
        self.tip, self._complete, self._clock_origin = tip, None, clock_origin
        if self.feed:
            self.feed.hold(tip.revision)

    def _name(self, kind: ObjectKind, first: Tip, end: Tip) -> Name:
        """A name that no other writer uses."""
        revisions, times = (first.revision, end.revision), (first.time_ns, end.time_ns)
        name = Name(
            self.history, kind, *revisions, *times, end.crc, self._machine.rng.getrandbits(32)
        )
        term = self._node.raft.term_of(end.entry) or 0
        name = name._replace(start=first.entry, end=end.entry, term=term, parent=self._parent)
        # As a listing shows it: format 1 has fewer fields and digits.
        return Name.parse(str(name)) or name

    async def _write(self, name: Name, content: Iterator[bytes], *, compress: bool = True) -> int:
        """Write an object; returns its size."""
        size: int = await self._run(lambda: self._archive.write(name, content, compress=compress))
        self._state.bytes += size
        self._state.objects += 1
        return size


def _blocks(file: BinaryIO, size: int) -> Iterator[bytes]:
    """The bytes of an export. Raises StoreError when it ends early."""
    while size:
        block = file.read(min(_READ_BYTES, size))
        if not block:
            raise StoreError("the store ends early")
        size -= len(block)
        yield block

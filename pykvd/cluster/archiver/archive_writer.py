"""Writes the objects of one timeline: finds where it ends, and continues it from there.

Only committed entries are archived, and each object says which. So members that write at the same
time, such as a leader that was frozen and its successor, only repeat each other. An object
counts once a listing after its upload shows no other store in the timeline.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from itertools import accumulate

import google_crc32c

from pykvd.cluster.archiver.archive_position import NO_MAJORITY
from pykvd.cluster.archiver.backlog import Backlog, Log, Tip
from pykvd.cluster.archiver.change_feed import ChangeFeed
from pykvd.cluster.archiver.losses import find_continuable
from pykvd.cluster.archiver.origin import Origin
from pykvd.cluster.archiver.own_timeline import own_timelines, timeline_of
from pykvd.cluster.archiver.parts import Parts
from pykvd.cluster.archiver.relations import write_links
from pykvd.cluster.archiver.sole_writer import CONFIRM_S, SoleWriter
from pykvd.common.etcd.errors import RpcError
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.changes import STEP, Changes, revision_of
from pykvd.store.archive.names import Name, ObjectKind, Timeline
from pykvd.store.archive.timeline import RestorableTimeline
from pykvd.store.datadir.founding import APPLIED
from pykvd.store.mvcc.backend.export import PIPE_BYTES, Export
from pykvd.store.mvcc.backend.export_spill import Receiver
from pykvd.store.mvcc.backend.spool import Chunk, Spool, SpoolError
from pykvd.store.mvcc.integrity.running_crc import Digest
from pykvd.store.mvcc.revision_times import EMPTY, TOLERANCE_NS
from pykvd.store.mvcc.tables import APPLIED_KEY, COMPACT_KEY, DIGEST_KEY, META_TABLE

#: A log object is written once it has this many bytes of records. If that happens within
#: --backup-lag, the load is high and the log is not compressed.
LOG_BYTES = 8 << 20
_FORGOTTEN = "the changes since the last backup are no longer known"


class ArchiveWriter:
    """Encodes and uploads the snapshots and logs of one timeline, for one leadership.

    Call `join` first, and `drop` in the end. `feed` is None if only snapshots are archived.
    """

    def __init__(self, parts: Parts, feed: ChangeFeed | None, quota: int) -> None:
        self._source, self._archive, self._journal, self._state, self._run, self._positions = parts
        self._parts = parts
        self._store = self._source.applier.store
        self._machine = self._source.local.machine
        self.feed = feed
        self.timeline = self._begun = timeline_of(self._source.local)
        self.joined = False
        #: Where the archive ends; None while only a snapshot can continue the timeline.
        self.tip: Tip | None = None
        #: The state at which the next log object begins. It is ahead of the archive's end while log
        #: objects or a snapshot still wait for their upload.
        self.head: Tip | None = None
        self._backlog = Backlog(self._store.backend)
        self._encoding = asyncio.Lock()
        self._spool = Spool(self._source.local.directory, self._store.backend, quota)
        self._parent = 0
        #: After a restore with --if-missing: the archived timeline that was restored, if this store
        #: has all of its data and so takes it over.
        self.absorbed: Timeline | None = None
        self.sole = SoleWriter(parts)
        #: How often the wall clock had been set (`Journal.jumps`) when the last snapshot was taken.
        self._jumps = 0
        self._last_snapshot: Tip | None = None

    @property
    def is_current(self) -> bool:
        """Whether this writer may go on: the cluster's identity has not changed."""
        return timeline_of(self._source.local) == self._begun

    def drop(self) -> None:
        """Discard the unarchived changes; the archive has a gap until the next snapshot."""
        self.tip = self.head = None
        self._backlog.logs.clear()
        if self.feed:
            self.feed.release()

    # The methods below choose the timeline that the writer continues or begins.

    async def join(
        self, catalog: Catalog, *, leads: bool = True, shared: Timeline | None = None
    ) -> RestorableTimeline | None:
        """Continue the archived timeline that matches this store's past, or else begin a new one.

        Returns the continued timeline, if any. Unless this member `leads`, it only adds to a
        timeline that is behind it. After it has met another store in the timeline `shared`, it
        always begins a new one.
        """
        timelines = own_timelines(catalog, self._source.local)
        if not leads and not (timelines and timelines[0].newest.end < self._journal.index):
            return None
        found = None
        if not shared:
            found = await find_continuable(self._parts, timelines)
        if found:
            self.timeline = found.id
        elif timelines or shared:
            # A timeline's number normally comes from the cluster's identity. An archived timeline
            # that this store cannot continue already has that number, so draw a random one.
            self.timeline = self._begun._replace(number=self._machine.rng.getrandbits(32))
        else:
            self.timeline = self._begun
        origin = Origin(self._parts, catalog, self.timeline)
        if found:
            origin.continues(found)
        elif shared:
            origin.splits(shared)
        else:
            await origin.begins()
        self._parent = origin.parent
        self.absorbed = origin.absorbed
        if leads:
            await write_links(self._parts, self.timeline, origin.links, is_new=not found)
        if found or leads:
            has_majority = await self._positions.open(self.timeline, leads=leads)
            if not has_majority:
                raise ArchiveError(NO_MAJORITY)
        if found:
            self.sole.begin_after(found)
            # Try the ends of the two newest gapless runs of objects. A change of leader can leave
            # changes unarchived between the two, which this member may still be able to upload.
            for run in found.runs[-2:]:
                continues = await self._continue_from(run[-1].name)
                if continues:
                    break
        self.joined = True
        return found

    async def _continue_from(self, name: Name) -> bool:
        """Resume archiving after the object `name`, if all changes since then are known."""
        feed = self.feed
        if feed is None or name.last < self._store.swept_revision:
            return False
        with self._store.pinning(name.last):
            is_covered = await self._journal.reach_back(name.end, name.last)
            if not is_covered:
                return False
            had_keys = await feed.leads_on_from(name.last, name.crc)
            if not had_keys:
                return False
            feed.pin(name.last)
        self.tip = self.head = Tip(name.end, name.last, name.crc, name.until)
        return True

    # The methods below compute the timestamps of archived objects.

    async def _confirmed(self) -> int | None:
        """Do a ReadIndex round, and return a monotonic time at which this member was up to date.

        Every entry committed by then is applied here. Returns None without a majority: a leader
        that was frozen or cut off must not claim that its state has lasted until now.
        """
        began = self._machine.elapsed_ns()
        if not self._source.local.leader:
            return None
        try:
            async with asyncio.timeout(CONFIRM_S):
                await self._source.reads.read_barrier()
        except (RpcError, TimeoutError):
            return None
        return began

    def _timestamp(self, confirmed: int | None, at_least_ns: int, steps: Sequence[int]) -> int:
        """Return the wall-clock time for an archived object: when its state was last current.

        That is the time of the majority's confirmation or of the last of `steps`, by the wall
        clock's present setting.
        """
        now_ns = self._journal.now_ns()
        if confirmed is not None:
            at_least_ns = now_ns - (self._machine.elapsed_ns() - confirmed)
        return min(max((at_least_ns, *steps[-STEP:][1:2])), now_ns)

    def _raised(self, end: Tip) -> Tip:
        """Move an object's timestamp later if needed, so that it follows earlier archived objects.

        Otherwise a restore would conclude that a clock was set back.
        """
        known = (self.tip, self.head, self._last_snapshot)
        earlier = (each.time_ns for each in known if each and each.entry <= end.entry)
        now_ns = self._journal.now_ns()
        return end._replace(time_ns=max([end.time_ns, *(e for e in earlier if e < now_ns)]))

    # The methods below encode and upload log objects.

    @property
    def has_news(self) -> bool:
        """Whether the store may have a change that is not in the archive yet."""
        head = self.head
        journal = self._journal
        if head is None or journal.revision > head.revision or not journal.covers(head.entry):
            return True
        steps = journal.steps(head.entry, journal.index)
        return bool(self._backlog.logs or steps)

    @property
    def is_behind(self) -> bool:
        """Whether Raft entries follow the archive's end, even ones that changed nothing."""
        return bool(self.tip and self.tip.entry < self._journal.index)

    async def write_log(self, reached: Callable[[float], None] = lambda _: None) -> None:
        """Archive all changes up to now. Raises ArchiveError.

        `reached` gets each monotonic time, in seconds, up to which the archive becomes complete.
        """
        if self._backlog.logs:
            await self._upload_backlog(reached)
            if not (self.has_news or self.is_behind):
                return
        await self._encode_changes(partial(self._upload_backlog, reached))

    async def spill_changes(self) -> None:
        """Move all unarchived changes to disk, so that store and journal may forget them.

        Raises ArchiveError, SpoolError.
        """
        await self._encode_changes(partial(self._backlog.spill, self._spool), is_slow=True)
        self._release(self._checked(self.head))

    async def _upload_backlog(self, reached: Callable[[float], None]) -> None:
        while self.tip and (log := self._backlog.first):
            # A new name for each attempt: one that timed out may have stored its object.
            name = log.name._replace(writer=self._machine.rng.getrandbits(32))
            try:
                await self._write(name, map(Chunk.read, [log.content]), compress=log.compress)
            except SpoolError:
                self.drop()
                raise
            if log is self._backlog.first:
                self.tip = self._backlog.logs.popleft().end
                self._release(log.end)
                if log.complete_at is not None:
                    reached(log.complete_at)
        if self.tip is None:
            raise ArchiveError(_FORGOTTEN)

    def _release(self, end: Tip) -> None:
        """Let compaction remove the records up to `end`, which the archive no longer needs."""
        if self.feed and end.revision >= (self.feed.pinned or 0):
            self.feed.pin(end.revision)

    async def _encode_changes(
        self, pass_on: Callable[[], Awaitable[None]], *, is_slow: bool = False
    ) -> None:
        """Encode all changes so far as logs of bounded size in the backlog.

        `pass_on` is awaited after each log, to upload or spill it.
        """
        assert self.feed
        origin = self.head
        begun = self._journal.index
        started = self._machine.elapsed_ns() / 1e9
        confirmed = await self._confirmed()
        now = self._journal.index, self._journal.revision
        if confirmed is not None and begun < now[0] and self._journal.doubted >= begun:
            # While a majority was confirming that this member is up to date, a change arrived with
            # a timestamp from a wrong clock. So date the log object by the present time instead of
            # by that change.
            confirmed = self._machine.elapsed_ns()
        compress = is_slow or self.feed.waiting_bytes < LOG_BYTES
        is_last = False
        while not is_last:
            async with self._encoding:
                head = self._checked(self.head)
                # The task that uploads logs and the task that spills them to disk may both run this
                # loop. Stop if the other task has already encoded these changes.
                is_last = head is not origin and head.entry >= now[0]
                if not is_last:
                    end, content = await self._read(self.feed, head, now)
                    is_last = end == now
                    encoded = self._encode(head, *end, confirmed if is_last else None, content)
                    self._backlog.logs.append(Log(*encoded, compress, started if is_last else None))
            await pass_on()

    async def _read(
        self, feed: ChangeFeed, head: Tip, end: tuple[int, int]
    ) -> tuple[tuple[int, int], tuple[list[int], list[bytes]]]:
        """Read the store's records for the next log object; return them and where they end.

        They end at `end`, a Raft index and its revision, or earlier if the log would be too large.
        """
        ids: list[int] = []
        records: list[bytes] = []
        size = 0
        async for piece in feed.read(head.revision, end[1]):
            ids += piece.ids
            records.append(piece.records)
            size += len(piece.records)
            if size >= LOG_BYTES:
                boundary = self._journal.boundary(revision_of(ids[-1]))
                if boundary and boundary[0] >= head.entry:
                    end = min(end, boundary)
                break
        if size >= LOG_BYTES:
            async for piece in feed.read(head.revision, end[1], after=ids[-1]):
                ids += piece.ids
                records.append(piece.records)
        return end, (ids, records)

    def _checked(self, head: Tip | None) -> Tip:
        """Return `head`, the start of the next log object; raise ArchiveError if it is outdated.

        It is invalid if it has moved, or if the journal has forgotten the changes after it.
        """
        if self.head and not self._journal.covers(self.head.entry):
            self.drop()
        if head is None or head is not self.head:
            raise ArchiveError(_FORGOTTEN)
        return head

    def _encode(
        self,
        head: Tip,
        entry: int,
        revision: int,
        confirmed: int | None,
        content: tuple[list[int], list[bytes]],
    ) -> tuple[Name, Tip, Chunk]:
        """Encode the changes from `head` to Raft index `entry` as a log object; advance `head`.

        `revision` is the store's revision after that entry.
        """
        crc = self._checked(head).crc
        for each in content[1]:
            crc = google_crc32c.extend(crc, each)
        steps = self._journal.steps(head.entry, entry)
        end = Tip(entry, revision, crc, self._timestamp(confirmed, head.time_ns, steps))
        times = [*steps[1::STEP], end.time_ns]
        dated = self._journal.doubted < head.entry and _ascend([head.time_ns, *times])
        if confirmed is None:
            # This log object's end time becomes the start time of the next. So if a wrong clock has
            # dated its changes, use the present time as its end, to keep the error from spreading.
            end = self._raised(end) if dated else end._replace(time_ns=self._journal.now_ns())
        name = self._name(ObjectKind.LOG, head if dated else head._replace(time_ns=0), end)
        changes = Changes(*content, self._journal.tables(head.entry, entry), steps=steps)
        self.head = end
        return name, end, Chunk(b"".join(changes.encode(self.timeline.format)))

    # The methods below export and upload snapshots.

    @asynccontextmanager
    async def exporting(self) -> AsyncIterator[Callable[[], Awaitable[tuple[Name, int]]]]:
        """Pin the store's state, and yield a function that uploads it as a snapshot.

        The function returns the snapshot's name and size.
        """
        feed = self.feed
        if feed and self.tip is None:
            feed.pin(self._store.revision)
        try:
            begun = self._journal.index
            confirmed = await self._confirmed()
            if confirmed is not None and self._journal.jumps == self._jumps:
                # A log that is encoded during the waits below must not be dated before this time.
                self._last_snapshot = Tip(begun, 0, 0, self._timestamp(confirmed, 0, ()))
            await self._source.committer.flush()
            async with self._store.backend.export(Receiver("upload", self._spool)) as export:
                first, end = self._describe(export, begun, confirmed)
                if begun < end.entry and self._journal.doubted >= begun:
                    # Leave the snapshot undated: a wrong clock has dated its last changes.
                    first = first._replace(time_ns=0)
                if not self._journal.covers(begun):
                    # A snapshot from the next leader has replaced the store, so the time of the
                    # exported state is unknown. Clear the time, which prevents the upload.
                    end = end._replace(time_ns=0)
                elif first.time_ns:
                    self._last_snapshot = end = self._raised(end) if confirmed is None else end
                jumps = self._journal.jumps
                yield partial(self._write_snapshot, export, first, end, jumps, confirmed)
        finally:
            if self.tip is None:
                self.drop()

    def _describe(self, export: Export, begun: int, confirmed: int | None) -> tuple[Tip, Tip]:
        """Return the first and last revision of a snapshot's history, each with its timestamp."""
        meta = export.table(META_TABLE)
        entry, _ = APPLIED.unpack(meta[APPLIED_KEY])
        crc = Digest.decode(meta[DIGEST_KEY]).newest.crc if DIGEST_KEY in meta else 0
        # A snapshot's range of revisions has no holes, so it cannot begin before the last restore.
        origin = max((gap.restored for gap in self._store.gaps.all), default=EMPTY)
        first = max(int(meta.get(COMPACT_KEY, b"0")), origin)
        newest = revision_of(export.newest())
        # If a majority has confirmed that this member is up to date, date the snapshot without the
        # timestamps of the Raft entries up to `begun`. Those entries were applied before the
        # confirmation, whatever their timestamps say.
        steps = self._journal.steps(0 if confirmed is None else begun, entry)
        now_ns = self._journal.now_ns()
        since = until = self._timestamp(confirmed, 0, steps)
        oldest = first + 1 if first == origin else first
        # The snapshot's history starts at the time of its oldest record. A store that was just
        # restored with a bumped revision has no record that recent, and keeps the snapshot's end
        # time as its start.
        if oldest <= newest:
            since = min(until, self._source.applier.revision_times.time_of(oldest, until) or until)
        # Without a majority's confirmation, the snapshot has the time of the last write, by the
        # clock of the member that accepted it. Leave the snapshot undated unless that time is
        # recent.
        is_off = confirmed is None and not now_ns - TOLERANCE_NS <= until < now_ns
        since = 0 if is_off or self._journal.jumps > self._jumps else since
        return Tip(entry, first, 0, since), Tip(entry, max(newest, first), crc, until)

    async def _write_snapshot(
        self, export: Export, first: Tip, end: Tip, jumps: int, confirmed: int | None
    ) -> tuple[Name, int]:
        if not end.time_ns:
            raise ArchiveError("no majority confirms that this member is up to date")
        if confirmed is None and first.time_ns:
            # Make sure again that the snapshot's timestamp is not before that of the archive's last
            # object. A new leader may have dated the snapshot before it had listed the archive.
            end = self._raised(end)
        head = self.head
        journal = self._journal
        if head and journal.covers(head.entry) and not journal.steps(head.entry, end.entry):
            first = first._replace(entry=min(head.entry, end.entry))
        name = self._name(ObjectKind.SNAPSHOT, first, end)
        if head is None and self.feed and self.feed.pinned is not None:
            self.head = end
            self._release(end)
        size = await self._write(name, iter(partial(export.open().read, PIPE_BYTES), b""))
        self._jumps = jumps
        if self.feed is None:
            self.tip = self.head = end
        elif self.head and not self.tip:
            self.tip = end
        return name, size

    def _name(self, kind: ObjectKind, first: Tip, end: Tip) -> Name:
        """Build an object's name, with a random part so that no other writer uses the same."""
        revisions = (first.revision, end.revision)
        times = (first.time_ns, end.time_ns)
        name = Name(
            self.timeline, kind, *revisions, *times, end.crc, self._machine.rng.getrandbits(32)
        )
        term = self._source.raft.term_of(end.entry) or 0
        return name._replace(start=first.entry, end=end.entry, term=term, parent=self._parent)

    async def _write(self, name: Name, content: Iterator[bytes], *, compress: bool = True) -> int:
        """Write an object; returns its size. Raises ArchiveError."""
        size = await self.sole.write(name, content, compress=compress)
        self._state.bytes += size
        self._state.objects += 1
        return size


def _ascend(times: Sequence[int]) -> bool:
    """Return whether the times ascend, allowing for the difference between members' clocks."""
    highest = accumulate(times, max)
    return all(high - each <= TOLERANCE_NS for high, each in zip(highest, times, strict=True))

"""What differs between the archive's formats when a timeline is written.

Format 2 names entries of the Raft log, so each object says where it belongs. Format 1, which is
written below feature level 2, has only revisions and labels.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from pykvd.cluster.archiver.change_journal import Journal
from pykvd.cluster.archiver.source import Source
from pykvd.cluster.node.local_member import LocalMember
from pykvd.common.levels import Level
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.changes import TABLES, TableChange
from pykvd.store.archive.format_1 import is_keyless
from pykvd.store.archive.names import Name, Timeline
from pykvd.store.archive.timeline import RestorableTimeline
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.backend.export import Export
from pykvd.store.mvcc.timeline import RESOLUTION_NS

#: Format 1: when a log would repeat more table changes, the writer begins anew with all tables.
REPEATED_MAX = 10_000
#: Format 1: the writer remembers its labels at this many revisions.
REVISIONS_KEPT = 8
#: The resolution of the labels of format 1.
_TICK_NS = 10**6


class Tip(NamedTuple):
    """Where a timeline ends: the entry, the revision and checksum after it, and a time."""

    entry: int
    revision: int
    crc: int
    time_ns: int


class Tables(NamedTuple):
    """The table changes of a log, as in `Changes`."""

    changes: Sequence[TableChange]
    complete: bool = False


def timeline_of(local: LocalMember) -> Timeline:
    """The timeline that a cluster begins; members of 0.2.0 can continue only format 1."""
    if local.level < Level.V0_3:
        return Timeline(local.cluster_id, 0, 1)
    return Timeline(local.cluster_id, int(local.identity[:8], 16), identity=local.identity)


class Format2:
    """The decisions of one writer of format 2."""

    #: Whether names have an identity and entries: a follower may then add to the timeline too.
    has_entries = True

    def __init__(self, source: Source, journal: Journal) -> None:
        self._source = source
        self._journal = journal
        #: Whether a log is due although nothing has changed.
        self.owes_log = False
        #: Whether a new writer should take this one's place.
        self.is_spent = False
        #: No log may end before this entry.
        self.first_end = 0
        #: Up to this revision, names would not show that a snapshot is older than listed objects.
        self.listed_revision = 0

    def new_timeline(self, own: Timeline, *, is_taken: bool) -> Timeline:
        """The timeline to begin; the cluster's `own` one `is_taken` if it cannot be continued."""
        if not is_taken:
            return own
        return own._replace(number=self._source.local.machine.rng.getrandbits(32))

    def ends(self, timeline: RestorableTimeline) -> list[Name]:
        """Take up a timeline; returns the objects from which it may go on, the best first."""
        # A change of leader can leave a hole before the last run, which this member may fill.
        return [run[-1].name for run in timeline.runs[-2:]]

    async def resume(self, name: Name) -> int | None:
        """The entry at which an object ends, if all table changes since then can be given."""
        is_covered = await self._journal.reach_back(name.end, name.last)
        return name.end if is_covered else None

    def seen(self, timeline: RestorableTimeline) -> None:
        """Note what a check has listed of the timeline's end."""

    def position(self, tip: Tip) -> int:
        """A tip in the terms of `Name.span`."""
        return tip.entry

    def quiet(self, time_ns: int) -> None:
        """Note that nothing has changed from the tip until a time."""

    def snapshot_until(self, end: Tip) -> int:
        """The label of a snapshot. Raises ArchiveError."""
        return end.time_ns

    def snapshot_is_head(self, end: Tip, export: Export) -> None:
        """Note that the timeline is to go on from a snapshot, which is not being read yet."""

    def log(self, head: Tip, end: Tip, since: int, earliest: int) -> tuple[int, int, Tables]:
        """The two labels and the table changes of a log. Raises ArchiveError.

        `since` is 0 if it is undated; `earliest` is the time of its first change.
        """
        del earliest
        return since, end.time_ns, Tables(self._journal.tables(head.entry, end.entry))

    def log_is_head(self, name: Name, tables: Tables) -> None:
        """Note that the next log follows this one."""


class Format1(Format2):
    """The decisions of one writer of format 1.

    Names do not show that a log without a new revision is lost. So each log repeats the table
    changes of the revision at which it begins, and the `since` of such logs before it. A writer
    that lacks them gives all tables. Labels ascend within a revision, whatever the clock does.
    """

    has_entries = False

    def __init__(self, source: Source, journal: Journal) -> None:
        super().__init__(source, journal)
        self._term = source.raft.term
        #: What the next log repeats. If complete, the tables were read at revision `_read_at`.
        self._repeated = Tables([])
        self._read_at = self._read_count = 0
        #: The revision at which logs without a new one were written, and their `since`.
        self._keyless = (0, 0)
        self._quiet_ns = 0
        #: The revision, entry and label of the latest objects.
        self._labelled: list[tuple[int, int, int]] = []
        #: Whether the timeline has objects, whose table changes a snapshot may skip.
        self._has_past = False

    def new_timeline(self, own: Timeline, *, is_taken: bool) -> Timeline:
        """Without an identity, every timeline has a random number."""
        del is_taken
        return own._replace(number=self._source.local.machine.rng.getrandbits(32))

    def ends(self, timeline: RestorableTimeline) -> list[Name]:
        """Only the last run: names of format 1 would not show a hole that a new log spans."""
        last = self.listed_revision = timeline.newest.last
        names = [each.name for each in timeline.objects if each.name.last == last]
        self._labelled = [(last, -1, each.until) for each in names]
        self._has_past = True
        if keyless := [each.since for each in names if is_keyless(each)]:
            # An undated log with all tables also ends a doubt about their order.
            self._keyless = last, min(keyless) if timeline.plan_newest() else 0
        return [run[-1].name for run in timeline.runs[-1:]]

    def seen(self, timeline: RestorableTimeline) -> None:
        """Begin anew if a deposed leader has written meanwhile: its label may sort last."""
        last = timeline.newest.last
        known = {label // _TICK_NS for revision, _, label in self._labelled if revision == last}
        listed = {name.until // _TICK_NS for name, _ in timeline.objects if name.last == last}
        self.is_spent |= bool(known and listed - known)

    async def resume(self, name: Name) -> int | None:
        """Read all tables, if the journal has what happened after the object's revision."""

        def read(environment: Environment) -> list[tuple[str, bytes, bytes]]:
            return [(table, *entry) for table in TABLES for entry in environment.table(table)]

        await self._source.committer.flush()
        entries = await self._source.applier.store.backend.read(read)
        self._begin_with(entries, name.last, self._journal.revision)
        self.owes_log = True
        self.first_end = self._journal.index
        return self._journal.at_revision(name.last)

    def _begin_with(self, entries: Iterable[tuple[str, bytes, bytes]], first: int, at: int) -> None:
        """Have the next logs give all tables, as if made at revision `first`."""
        self._repeated = Tables([TableChange(first, *each) for each in entries], complete=True)
        self._read_at = at
        self._read_count = len(self._repeated.changes)
        self._quiet_ns = 0

    def position(self, tip: Tip) -> int:
        """The tip's revision."""
        return tip.revision

    def quiet(self, time_ns: int) -> None:
        """Let the next log begin at this time, so that its table changes count as later."""
        self._quiet_ns = time_ns

    def snapshot_until(self, end: Tip) -> int:
        """A label that sorts the snapshot among the other objects of its revision."""
        return self._in_order(end)

    def snapshot_is_head(self, end: Tip, export: Export) -> None:
        """Have the next log repeat all tables, in case the snapshot gets lost."""
        if self._has_past:
            entries = ((table, *entry) for table in TABLES for entry in export.table(table).items())
            self._begin_with(entries, end.revision, end.revision)
        self._has_past = True

    def log(self, head: Tip, end: Tip, since: int, earliest: int) -> tuple[int, int, Tables]:
        """As in format 2, with the table changes that are repeated from earlier logs."""
        until = self._in_order(end)
        if max(until, head.time_ns) - end.time_ns > RESOLUTION_NS:
            since = 0  # its place among the labels would date it too early
        if head.revision < self._keyless[0] == end.revision:
            since = 0  # it replaces a lost log; dated, it would look like a clock set back
        if since and self._keyless[0] == head.revision:
            since = self._keyless[1]
        elif since:
            since = max(since, min(self._quiet_ns, earliest))
        repeated, complete = self._repeated
        # All tables are repeated until a log leads on from a revision above `_read_at`.
        # A restore can then tell a deposed leader's log, which lacks them.
        if not (complete and (head.revision <= self._read_at or head.revision == end.revision)):
            repeated, complete = [e for e in repeated if e.revision >= head.revision], False
        changes = [*repeated, *self._journal.tables(head.entry, end.entry)]
        return min(since, until), until, Tables(changes, complete)

    def log_is_head(self, name: Name, tables: Tables) -> None:
        """Remember the log's table changes, which the next log repeats."""
        self._repeated = tables
        self.owes_log = False
        self._quiet_ns = 0
        if is_keyless(name):
            self._keyless = name.last, name.since
            self.is_spent |= len(tables.changes) > self._read_count + REPEATED_MAX

    def _in_order(self, end: Tip) -> int:
        """A label that sorts an object by its entry among those of its revision."""
        local = self._source.local
        is_deposed = not local.is_leader or self._source.raft.term != self._term
        if is_deposed and timeline_of(local).format > 1:
            raise ArchiveError("the next leader has begun a history of format 2")
        same = [(at, label) for revision, at, label in self._labelled if revision == end.revision]
        earlier = [label + _TICK_NS for at, label in same if at <= end.entry]
        later = [label - _TICK_NS for at, label in same if at > end.entry]
        label = min([max([end.time_ns, *earlier]), *later])
        # A snapshot may be named after logs of some later revisions.
        kept = sorted({end.revision, *(each[0] for each in self._labelled)})[-REVISIONS_KEPT:]
        self._labelled = [each for each in self._labelled if each[0] in kept]
        self._labelled.append((end.revision, end.entry, label))
        return label


def format_of(timeline: Timeline, source: Source, journal: Journal) -> Format2:
    """The decisions for a new writer of a timeline."""
    return (Format2 if timeline.format > 1 else Format1)(source, journal)

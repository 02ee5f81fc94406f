"""The decisions of an archive's writer that differ between the two formats.

Format 2 names entries of the Raft log, so each object says where it belongs. Format 1, which is
written below feature level 2, has only revisions and timestamps.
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

#: In archive format 1, each log object repeats earlier changes of users, roles and other small
#: tables. With more repeated changes than this, a new writer starts over with a full copy of the
#: tables.
REPEATED_MAX = 10_000
#: In format 1, the writer remembers the timestamps of its objects for this many revisions.
REVISIONS_KEPT = 8
#: The resolution of the timestamps in the object names of format 1.
_TICK_NS = 10**6


class Tip(NamedTuple):
    """The last archived state of a store: its Raft index, revision, checksum and time."""

    entry: int
    revision: int
    crc: int
    time_ns: int


class Tables(NamedTuple):
    """The changes to users, roles, leases and other small tables that go into one log object."""

    changes: Sequence[TableChange]
    complete: bool = False


def timeline_of(local: LocalMember) -> Timeline:
    """Return the id of the timeline that this member's cluster would begin.

    The format is 1 while the cluster may have members of 0.2.0, which can continue no other.
    """
    if local.level < Level.V0_3:
        return Timeline(local.cluster_id, 0, 1)
    return Timeline(local.cluster_id, int(local.identity[:8], 16), identity=local.identity)


class Format2:
    """The rules of archive format 2: where archiving resumes, and how objects are dated and filled.

    `Format1` overrides these decisions. The methods that do nothing here exist for it.
    """

    #: Whether the names of archived objects contain the cluster's identity and Raft indexes. If so,
    #: a follower may upload objects too, not only the leader.
    has_entries = True

    def __init__(self, source: Source, journal: Journal) -> None:
        self._source = source
        self._journal = journal
        #: Whether a log object must be written although nothing has changed.
        self.owes_log = False
        #: Whether the archiver should replace this writer with a new one.
        self.is_spent = False
        #: No log object may end before the Raft entry with this index.
        self.first_end = 0
        #: The last revision in the archive when this writer started. A snapshot at or below it is
        #: uploaded only if a majority confirms that this member is up to date, because the
        #: snapshot's name would not show that its state is older than the archive's.
        self.listed_revision = 0

    def new_timeline(self, own: Timeline, *, is_taken: bool) -> Timeline:
        """Return the id for a new archive timeline: `own`, with a random number if `is_taken`."""
        if not is_taken:
            return own
        return own._replace(number=self._source.local.machine.rng.getrandbits(32))

    def ends(self, timeline: RestorableTimeline) -> list[Name]:
        """Return the objects from which the writer may continue a timeline, the best first."""
        # Return the last object of each of the two newest gapless sequences of objects. A change of
        # leader can leave changes unarchived between the two, which this member may still be able
        # to upload.
        return [run[-1].name for run in timeline.runs[-2:]]

    async def resume(self, name: Name) -> int | None:
        """Return the Raft index after which archiving resumes; None if later changes are lost."""
        is_covered = await self._journal.reach_back(name.end, name.last)
        return name.end if is_covered else None

    def seen(self, timeline: RestorableTimeline) -> None:
        """Inspect the newest archived objects that a check has listed; only format 1 needs to."""

    def position(self, tip: Tip) -> int:
        """Return how far an archived timeline reaches, which in format 2 is a Raft index."""
        return tip.entry

    def quiet(self, time_ns: int) -> None:
        """Note that the store has not changed between the archive's end and `time_ns`."""

    def snapshot_until(self, end: Tip) -> int:
        """Return the timestamp for the name of a snapshot. Raises ArchiveError."""
        return end.time_ns

    def snapshot_is_head(self, end: Tip, export: Export) -> None:
        """Note that archiving continues from this snapshot; only archive format 1 acts on that.

        It is called before the upload reads `export`.
        """

    def log(self, head: Tip, end: Tip, since: int, earliest: int) -> tuple[int, int, Tables]:
        """Return the start and end timestamps and the table changes of the next log object.

        `since` is 0 if the log is undated; `earliest` is the time of its first change. Raises
        ArchiveError.
        """
        del earliest
        return since, end.time_ns, Tables(self._journal.tables(head.entry, end.entry))

    def log_is_head(self, name: Name, tables: Tables) -> None:
        """Note that archiving continues from the log object `name`; only format 1 acts on that."""


class Format1(Format2):
    """The rules for writing archive format 1, whose object names lack Raft indexes.

    Names do not show that a log without a new revision is lost. So each log repeats the table
    changes of the revision at which it begins, and the `since` of such logs before it. A writer
    that lacks them gives all tables. Timestamps ascend within a revision, whatever the clock does.
    """

    has_entries = False

    def __init__(self, source: Source, journal: Journal) -> None:
        super().__init__(source, journal)
        self._term = source.raft.term
        #: The changes of users, roles and other small tables that the next log object repeats from
        #: earlier ones. If they are a full copy of the tables, `_read_at` is the revision at which
        #: it was read.
        self._repeated = Tables([])
        self._read_at = self._read_count = 0
        #: Log objects that change only users, roles or leases do not advance the revision. This is
        #: the last revision with such objects, and the start time (`since`) in their names.
        self._keyless = (0, 0)
        self._quiet_ns = 0
        #: The revision, Raft index and timestamp of each recent object.
        self._dated: list[tuple[int, int, int]] = []
        #: Whether the timeline already has archived objects. If so, the first log object after a
        #: new snapshot carries a full copy of the users, roles and other small tables, in case that
        #: snapshot gets lost.
        self._has_past = False

    def new_timeline(self, own: Timeline, *, is_taken: bool) -> Timeline:
        """Return a timeline with a random number, since format 1 has no cluster identity."""
        del is_taken
        return own._replace(number=self._source.local.machine.rng.getrandbits(32))

    def ends(self, timeline: RestorableTimeline) -> list[Name]:
        """Return the only object from which a format 1 writer may continue: the last usable one.

        Names of format 1 would not show a hole that a log spans.
        """
        last = self.listed_revision = timeline.newest.last
        names = [each.name for each in timeline.objects if each.name.last == last]
        self._dated = [(last, -1, each.until) for each in names]
        self._has_past = True
        if keyless := [each.since for each in names if is_keyless(each)]:
            # Log objects without key changes share one revision, so their order may be unclear.
            # Then give the next log object no start time: an undated object with a full copy of the
            # small tables settles the order.
            self._keyless = last, min(keyless) if timeline.plan_newest() else 0
        return [run[-1].name for run in timeline.runs[-1:]]

    def seen(self, timeline: RestorableTimeline) -> None:
        """Ask for a new archive writer if a deposed leader has written at the newest revision."""
        last = timeline.newest.last
        known = {
            timestamp // _TICK_NS for revision, _, timestamp in self._dated if revision == last
        }
        listed = {name.until // _TICK_NS for name, _ in timeline.objects if name.last == last}
        if known and listed - known:
            self.is_spent = True

    async def resume(self, name: Name) -> int | None:
        """Read users, roles and leases for the next log object; return the Raft index to resume at.

        Returns None if the journal lacks what happened after the object's revision.
        """

        def read(environment: Environment) -> list[tuple[str, bytes, bytes]]:
            return [(table, *entry) for table in TABLES for entry in environment.table(table)]

        await self._source.committer.flush()
        entries = await self._source.applier.store.backend.read(read)
        self._begin_with(entries, name.last, self._journal.revision)
        self.owes_log = True
        self.first_end = self._journal.index
        return self._journal.at_revision(name.last)

    def _begin_with(self, entries: Iterable[tuple[str, bytes, bytes]], first: int, at: int) -> None:
        """Make the next log objects carry a full copy of users, roles and other small tables."""
        self._repeated = Tables([TableChange(first, *each) for each in entries], complete=True)
        self._read_at = at
        self._read_count = len(self._repeated.changes)
        self._quiet_ns = 0

    def position(self, tip: Tip) -> int:
        """Return the position of a timeline's end, which in format 1 is its revision."""
        return tip.revision

    def quiet(self, time_ns: int) -> None:
        """Note that the store was unchanged until `time_ns`, where the next log object then starts.

        Its table changes then count as later than that time.
        """
        self._quiet_ns = time_ns

    def snapshot_until(self, end: Tip) -> int:
        """Return a timestamp that sorts a snapshot among the other objects of its revision."""
        return self._in_order(end)

    def snapshot_is_head(self, end: Tip, export: Export) -> None:
        """Make the next log object repeat users, roles and leases, lest the snapshot be lost."""
        if self._has_past:
            entries = ((table, *entry) for table in TABLES for entry in export.table(table).items())
            self._begin_with(entries, end.revision, end.revision)
        self._has_past = True

    def log(self, head: Tip, end: Tip, since: int, earliest: int) -> tuple[int, int, Tables]:
        """Return a log object's start time, end time, and changes of users, roles and leases."""
        until = self._in_order(end)
        if max(until, head.time_ns) - end.time_ns > RESOLUTION_NS:
            # The timestamp that keeps this log object in order with the others is later than its
            # real end, and would misdate its changes. So mark it as undated, by a start time of 0.
            since = 0
        if head.revision < self._keyless[0] == end.revision:
            # This log object replaces an earlier one that the archive has lost. Give it no start
            # time, or the times in its name would suggest that the clock was set back.
            since = 0
        if since and self._keyless[0] == head.revision:
            since = self._keyless[1]
        elif since:
            since = max(since, min(self._quiet_ns, earliest))
        repeated, complete = self._repeated
        # Repeat the full copy of the small tables (users, roles, leases) in each log object, until
        # one changes keys and begins above the revision at which the copy was read. A restore can
        # then recognize an object from a deposed leader, because it lacks the copy.
        if not (complete and (head.revision <= self._read_at or head.revision == end.revision)):
            repeated, complete = [e for e in repeated if e.revision >= head.revision], False
        changes = [*repeated, *self._journal.tables(head.entry, end.entry)]
        return min(since, until), until, Tables(changes, complete)

    def log_is_head(self, name: Name, tables: Tables) -> None:
        """Remember a log object's changes of users, roles and leases, for the next to repeat."""
        self._repeated = tables
        self.owes_log = False
        self._quiet_ns = 0
        if is_keyless(name):
            self._keyless = name.last, name.since
            if len(tables.changes) > self._read_count + REPEATED_MAX:
                self.is_spent = True

    def _in_order(self, end: Tip) -> int:
        """Return a timestamp that keeps archived objects of one revision in Raft index order."""
        local = self._source.local
        is_deposed = not local.is_leader or self._source.raft.term != self._term
        if is_deposed and timeline_of(local).format > 1:
            raise ArchiveError("the next leader has begun a history of format 2")
        same = [
            (at, timestamp) for revision, at, timestamp in self._dated if revision == end.revision
        ]
        earlier = [timestamp + _TICK_NS for at, timestamp in same if at <= end.entry]
        later = [timestamp - _TICK_NS for at, timestamp in same if at > end.entry]
        timestamp = min([max([end.time_ns, *earlier]), *later])
        # Keep the timestamps of the objects of several revisions, not only of the newest: a
        # snapshot may need its timestamp after log objects of later revisions got theirs.
        kept = sorted({end.revision, *(each[0] for each in self._dated)})[-REVISIONS_KEPT:]
        self._dated = [each for each in self._dated if each[0] in kept]
        self._dated.append((end.revision, end.entry, timestamp))
        return timestamp


def format_of(timeline: Timeline, source: Source, journal: Journal) -> Format2:
    """Create the `Format1` or `Format2` object for a new writer of a timeline."""
    return (Format2 if timeline.format > 1 else Format1)(source, journal)

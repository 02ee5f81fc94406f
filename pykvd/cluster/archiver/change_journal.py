"""Remembers which recent entries of the log changed what, for the archiver.

The store has the past of keys, but not that of users, roles and leases, nor the entries' indexes.
Every member keeps a journal, so that a new leader can go on exactly where the archive ends.
"""

import asyncio
from array import array
from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from itertools import pairwise
from math import inf
from operator import attrgetter

from pykvd.cluster.archiver.source import Source
from pykvd.raft import EntryKind
from pykvd.store.apply.commands import Command, decode_batch_head, decode_commands
from pykvd.store.archive.changes import STEP, TableChange, is_kept, sampled_revision
from pykvd.store.mvcc.revision_times import RESOLUTION_NS, TOLERANCE_NS
from pykvd.store.mvcc.tables import LEASE_TABLE, TIME_TABLE, LeaseRow

#: With more recorded Raft entries (steps) or table changes than these limits, the journal forgets
#: everything, even if the archive then has a gap.
STEPS_MAX = 1_000_000
TABLE_CHANGES_MAX = 200_000
#: When the in-memory journal of recent changes is fuller than this fraction of its limits, it drops
#: the archived changes, and the unarchived ones are moved to disk.
CROWDED = 0.75
#: The journal drops its records of old Raft entries at this interval, in seconds.
TRIM_S = 5.0
#: Bytes of entries that are decoded in one loop iteration.
ITERATION_BYTES = 64 << 10
#: The commands that matter to the archive only through keys: they change no user, role, alarm or
#: quota, and at most end a lease that has no keys.
_OF_KEYS = frozenset(
    (
        *(Command.PUT, Command.DELETE_RANGE, Command.TXN, Command.COMPACT),
        *(Command.LEASE_CHECKPOINT, Command.PUBLISH, Command.AUTHENTICATE, Command.DOWNGRADE),
        Command.QUOTA_COUNT,
    )
)
_ENTRY = attrgetter("entry")


class Journal:
    """Records, for the archiver, what recent Raft entries changed and when.

    A *step* is an entry that changed something; a *table change* is a write to users, roles, leases
    or another small table (`pykvd.store.archive.changes`). Call `close` in the end.
    """

    def __init__(self, source: Source, keep_s: float) -> None:
        """Start recording applied entries, and keep each record for at least `keep_s` seconds.

        Records stay longer if `trim` needs them.
        """
        self._local = source.local
        self._committer = source.committer
        self._raft = source.raft
        self._batches = source.batches
        self._store = source.applier.store
        self._keep_s = keep_s
        self._steps = array("Q")
        self._tables: list[TableChange] = []
        self._index_samples: deque[tuple[float, int]] = deque()
        #: The Raft entry that is being applied, or was applied last. `_before` is the revision
        #: before it.
        self._entry = self._committer.reached
        self._before = self._store.revision
        self._changed = False
        self._applying = False
        self._origin = self._local.machine.time_ns() - self._local.machine.elapsed_ns()
        #: When this member last had a leader and had applied its entries, on the monotonic clock.
        self._current_at = -inf
        #: How often this member's clock was set.
        self.jumps = 0
        #: The last Raft entry after which the clock was set, or a change had a wrong time.
        self.doubted = -1
        self._start_over(self._committer.reached)
        self._batches.listeners.append(self)
        self._store.backend.listeners.append(self._observe)

    def close(self) -> None:
        """Stop recording the member's changes."""
        if self in self._batches.listeners:
            self._batches.listeners.remove(self)
            self._store.backend.listeners.remove(self._observe)

    def _start_over(self, index: int) -> None:
        #: The journal knows all changes after the Raft entry with this index.
        self._start = index
        #: The changes up to this Raft index were not recorded as they were applied. `reach_back`
        #: reconstructed them later, and gave them all this index.
        self._reconstructed = index
        #: The store's key index when the journal began. If the store has another index object
        #: later, a snapshot from the leader has replaced the store.
        self._keys = self._store.index
        del self._steps[:], self._tables[:]

    def batch_begins(self, index: int) -> None:
        """Attribute the changes that follow to an entry (BatchListener)."""
        if self._store.index is not self._keys:
            self._start_over(index - 1)
        self._before = self._store.revision
        self._entry = index
        self._applying = True

    def batch_applied(self, index: int, time_ns: int) -> None:
        """Record an applied entry's index and time if it changed anything (BatchListener)."""
        if self._store.revision != self._before or self._changed:
            now_ns = self.now_ns()
            # The entry's timestamp is trusted only between the earliest time at which the entry can
            # have been proposed and now. On a leader that has caught up, that earliest time is now.
            # Other members may lag, so they use the time when they were last up to date.
            since = now_ns if self._local.keeps_leases else self._origin + self._current_at
            if not since - TOLERANCE_NS <= time_ns <= now_ns + TOLERANCE_NS:
                self.doubted = max(self.doubted, index - 1)
            else:
                # Never date a change in the future: the proposer's clock may be ahead of this
                # member's.
                time_ns = min(time_ns, now_ns)
            self._steps.extend((index, time_ns, self._before))
        self._applying = self._changed = False

    def now_ns(self) -> int:
        """Read the wall clock, and count a jump if the monotonic clock shows that it was set."""
        now_ns = self._local.machine.time_ns()
        origin = now_ns - self._local.machine.elapsed_ns()
        if abs(origin - self._origin) > TOLERANCE_NS:
            self.jumps, self.doubted = self.jumps + 1, self.index
        self._origin = origin
        return now_ns

    def _observe(self, table: str, key: bytes, value: bytes | None) -> None:
        if table == LEASE_TABLE and value:
            # A restore keeps only a lease's TTL, so checkpoints of its remaining time are not
            # archived.
            row = LeaseRow.decode(value)
            if row.remaining:
                return
            value = LeaseRow(row.ttl).encode()
        if is_kept(table, key):
            self._tables.append(TableChange(self._store.revision, table, key, value, self._entry))
            self._changed = True

    @property
    def index(self) -> int:
        """The index of the last Raft entry that was applied completely."""
        committer = self._committer
        return committer.index if committer.paused else max(committer.index, self._entry)

    @property
    def revision(self) -> int:
        """The store's revision after the last completely applied Raft entry."""
        return self._before if self._applying else self._store.revision

    def covers(self, index: int) -> bool:
        """Return whether the journal knows all changes after the Raft entry `index`."""
        if self._applying and not self._committer.paused:
            # Applying an entry has failed midway, so the store may have changes that the journal
            # lacks.
            return False
        return self._store.index is self._keys and self._start <= index <= self.index

    def steps(self, after: int, last: int) -> Sequence[int]:
        """Return the journal's records of the Raft entries in `(after, last]` that changed data.

        A record is three numbers: the entry's index, its time, and the revision before it.
        """
        return self._steps[self._position(after) : self._position(last)]

    def tables(self, after: int, last: int) -> list[TableChange]:
        """Return the table changes of the Raft entries after `after`, up to `last`."""
        first, end = (bisect_right(self._tables, each, key=_ENTRY) for each in (after, last))
        return self._tables[first:end]

    def _position(self, index: int) -> int:
        """Return where in the journal's array the records after the Raft entry `index` begin."""
        positions = range(0, len(self._steps), STEP)
        return STEP * bisect_right(positions, index, key=self._steps.__getitem__)

    def boundary(self, revision: int) -> tuple[int, int] | None:
        """Find the first boundary of Raft entries from `revision` on, where a log object may end.

        Returns the Raft index and the revision just before a recorded step, or None.
        """
        steps = self._steps
        positions = range(self._position(self._reconstructed), len(steps), STEP)
        found = bisect_right(positions, revision - 1, key=lambda at: steps[at + 2])
        return (
            (steps[positions[found]] - 1, steps[positions[found] + 2])
            if positions[found:]
            else None
        )

    @property
    def _fullness(self) -> float:
        return max(len(self._steps) / (STEP * STEPS_MAX), len(self._tables) / TABLE_CHANGES_MAX)

    @property
    def is_crowded(self) -> bool:
        """Whether the in-memory record of recent changes nears the limit at which it is cleared."""
        return self._fullness > CROWDED

    def trim(self, now: float, needed: int | None) -> None:
        """Drop the records of old entries, except those after the Raft index `needed`.

        `now` is monotonic.
        """
        now_ns = self.now_ns()
        raft = self._raft.status()
        is_behind = self.index < raft.commit or self._raft.term_of(self.index) != raft.term
        if self._local.leader and not is_behind:
            self._current_at = now_ns - self._origin
        if needed is not None and self.is_crowded:
            self._drop(needed)
        if self._fullness > 1 or self._store.index is not self._keys:
            # Start over at the commit index: after a snapshot has replaced the store, the applied
            # index is updated only some loop iterations later.
            self._start_over(raft.commit)
        if self._index_samples and now < self._index_samples[-1][0] + TRIM_S:
            return
        self._index_samples.append((now, self.index))
        old = 0
        while self._index_samples[0][0] < now - self._keep_s:
            old = self._index_samples.popleft()[1]
        self._drop(old if needed is None else min(old, needed))

    def _drop(self, last: int) -> None:
        self._start = max(self._start, last)
        del self._steps[: self._position(self._start)]
        del self._tables[: bisect_right(self._tables, self._start, key=_ENTRY)]

    async def reach_back(self, index: int, revision: int) -> bool:
        """Reconstruct what Raft entries from before recording began have changed, if only keys.

        `index` and `revision` name the state to reach. The Raft log shows what has changed, and the
        times of those changes are then known to a second. Returns whether `index` is covered.
        """
        start = self._start
        if index >= start or (latest := await self._time_of_keys(index, start)) is None:
            return self.covers(index)
        await self._committer.flush()
        samples = await self._store.backend.read(lambda environment: environment.table(TIME_TABLE))
        if self._start != start or not self.covers(start):
            return False
        end = self._steps[2] if self._steps else self.revision
        self._add_samples(samples, revision, end, latest)
        self._start = index
        self._reconstructed = start
        return True

    async def _time_of_keys(self, after: int, last: int) -> int | None:
        """Return the latest timestamp of a range of Raft entries, if they changed only keys.

        Returns None if they changed anything else, or are no longer in the log.
        """
        entries = self._raft.entries(after, last)
        size = latest = 0
        for entry in entries or ():
            if entry.kind is EntryKind.CONF_CHANGE or not entry.data:
                continue
            for command, _, _, write in decode_commands(entry.data):
                if command not in _OF_KEYS or (write is not None and write.leases):
                    return None
            latest = max(latest, decode_batch_head(entry.data)[1])
            size += len(entry.data)
            if size > ITERATION_BYTES:
                size = 0
                await asyncio.sleep(0)
        return None if entries is None else latest

    def _add_samples(
        self, samples: list[tuple[bytes, bytes]], first: int, end: int, latest: int
    ) -> None:
        """Reconstruct when revisions `first` to `end` were written, from the store's samples."""
        ordered = sorted((sampled_revision(value), key, value) for key, value in samples)
        # A time of 0 means that the store has no time sample for these revisions.
        bounds = [(0, b"", b""), *ordered, (end, b"", b"")]
        steps = array("Q")
        tables = []
        for (before, key, value), (following, _, _) in pairwise(bounds):
            if max(before, first) < min(following, end):
                time_ns = int.from_bytes(key) + RESOLUTION_NS if key else 0
                if time_ns - RESOLUTION_NS <= latest < time_ns:
                    # Use the known time of the latest write instead of rounding up to the end of
                    # the second: changes with exact timestamps may follow within that second.
                    time_ns = latest
                steps.extend((self._start, time_ns, max(before, first)))
                if key:
                    tables.append(TableChange(before, TIME_TABLE, key, value, self._start))
        self._steps[:0] = steps
        self._tables[:0] = tables

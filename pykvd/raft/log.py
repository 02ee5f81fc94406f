"""The replicated log of one member, and the progress of its entries (5.3, 7, thesis 10.2.1).

An entry is appended in memory, handed to storage, persisted, committed, handed to the state
machine (`applying`) and applied. Storage is asynchronous: several writes may be in flight, and
a write counts only for entries that have not been replaced since.

Invariants:

- `offset < i <= last_index` are the entries in memory; those up to `offset` are compacted.
- `persisted <= handed_out <= last_index`.
- `applied <= applying <= commit <= last_index`, and `applying <= persisted`: the state machine
  never has an entry that this member's own disk could lose.
- `offset <= applied`, except for a restored snapshot that is not persisted yet.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

from pykvd.raft.errors import InvariantError
from pykvd.raft.types import Entry, EntryId, EntryKind, Snapshot

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

ENTRY_OVERHEAD = 32
"""Bytes that every limit adds for each entry, so that empty entries count too."""


def entry_size(entry: Entry) -> int:
    """Return the bytes that an entry counts for in size limits: its data plus an overhead."""
    return len(entry.data) + ENTRY_OVERHEAD


class Write:
    """The record of one Ready whose entries and vote are being written to storage.

    `last_index` is the last entry that it makes durable. Replacing entries lowers it, so that a
    late completion does not count for entries that were added afterwards.
    """

    __slots__ = ("last_index", "number", "snapshot", "term", "vote")

    def __init__(
        self, number: int, term: int, vote: int, last_index: int, snapshot: Snapshot | None
    ) -> None:
        self.number = number
        self.term = term
        self.vote = vote
        self.last_index = last_index
        self.snapshot = snapshot


class RaftLog:
    """The Raft log in memory, with the indexes up to which it is persisted, committed, applied.

    It begins with the persisted `entries` after `start`, which are known to be committed up to
    `commit`. Raises `InvariantError` when the parts contradict each other.
    """

    def __init__(
        self, start: EntryId, entries: Iterable[Entry], *, commit: int, applied: int
    ) -> None:
        self.offset = start.index
        self.offset_term = start.term
        self.entries: list[Entry] = []
        #: Index of the last entry, or of the last compacted one if the log is empty.
        self.last_index = self.offset
        self.snapshot: Snapshot | None = None
        #: The snapshot received from the leader, until a Ready passes it to storage.
        self.unwritten_snapshot: Snapshot | None = None
        self.writes: deque[Write] = deque()
        self._extend_recovered(entries)
        self.commit = max(commit, applied, self._commit_implied_by_conf_changes())
        if not self.offset <= applied <= self.commit <= self.last_index:
            raise InvariantError(
                f"recovered log out of order: offset {self.offset}, applied {applied}, "
                f"commit {self.commit}, last {self.last_index}"
            )
        self.applied = self.applying = applied
        self.persisted = self.handed_out = self.last_index

    def _extend_recovered(self, entries: Iterable[Entry]) -> None:
        term = self.offset_term
        for entry in entries:
            if entry.index != self.last_index + 1 or entry.term < term:
                raise InvariantError(
                    f"recovered entry {entry.index} of term {entry.term} after "
                    f"entry {self.last_index} of term {term}"
                )
            term = entry.term
            self.append(entry)

    def _commit_implied_by_conf_changes(self) -> int:
        """Return the index of the log's second-to-last conf change, which must be committed.

        A leader appends a change only when it has applied the one before. This matters after a
        crash that lost the commit index, because members must never be two changes apart.
        """
        changes = [e.index for e in self.entries if e.kind is EntryKind.CONF_CHANGE]
        return changes[-2] if len(changes) > 1 else 0

    # Positions and terms

    @property
    def last_term(self) -> int:
        """Term of the last entry."""
        return self.entries[-1].term if self.entries else self.offset_term

    def term(self, index: int) -> int | None:
        """Term of the entry at `index`; None if it is compacted or missing."""
        position = index - self.offset
        if position == 0:
            return self.offset_term
        if 0 < position <= len(self.entries):
            return self.entries[position - 1].term
        return None

    def matches(self, index: int, term: int) -> bool:
        """Whether the log has an entry of `term` at `index` (consistency check of 5.3)."""
        return self.term(index) == term

    def is_up_to_date(self, index: int, term: int) -> bool:
        """Whether a log that ends at (`index`, `term`) is as complete as this one (5.4.1)."""
        last_term = self.last_term
        return term > last_term or (term == last_term and index >= self.last_index)

    def last_index_not_after(self, index: int, term: int) -> EntryId:
        """The last entry at or before `index` whose term is at most `term`.

        A log with `term` at `index` can match this one only up to there. This way log repair skips
        a whole term at a time (5.3). Compacted entries count as agreeing, with term 0.
        """
        index = min(index, self.last_index)
        while index > self.offset:
            own = self.entries[index - self.offset - 1].term
            if own <= term:
                return EntryId(index, own)
            index -= 1
        return EntryId(index, self.offset_term if index == self.offset else 0)

    def slice(self, low: int, high: int, max_bytes: int | None = None) -> list[Entry]:
        """Entries `low <= i < high`, up to `max_bytes` but at least one."""
        first = low - self.offset - 1
        end = high - self.offset - 1
        if max_bytes is not None:
            size = 0
            for position in range(first, end):
                size += entry_size(self.entries[position])
                if size > max_bytes and position > first:
                    end = position
                    break
        return self.entries[first:end]

    def is_within(self, after: int, last: int, max_bytes: int) -> bool:
        """Return whether the entries `after < i <= last` in memory have at most `max_bytes`."""
        size = 0
        end = min(last, self.last_index) - self.offset
        for position in range(max(0, after - self.offset), end):
            size += entry_size(self.entries[position])
            if size > max_bytes:
                return False
        return True

    # Growth

    def append(self, entry: Entry) -> None:
        """Append an entry at the end of the log in memory."""
        self.entries.append(entry)
        self.last_index += 1

    def maybe_append(self, previous: EntryId, entries: Sequence[Entry], commit: int) -> int | None:
        """Append a leader's entries if the log matches at `previous` (figure 2, steps 2-5).

        Returns the last index known to match the leader, or None if the log does not match. Entries
        that match are kept, so that a delayed append does not shorten the log.
        """
        if not self.matches(previous.index, previous.term):
            return None
        for position, entry in enumerate(entries):
            if not self.matches(entry.index, entry.term):
                self._replace_from(entry.index, entries[position:])
                break
        last_new = previous.index + len(entries)
        self.commit_to(min(commit, last_new))
        return last_new

    def _replace_from(self, index: int, entries: Sequence[Entry]) -> None:
        if index <= self.commit:
            raise InvariantError(f"entry {index} conflicts with committed entry {self.commit}")
        if index <= self.last_index:
            del self.entries[index - self.offset - 1 :]
            self._forget_writes_from(index)
        self.entries.extend(entries)
        self.last_index = self.offset + len(self.entries)

    def _forget_writes_from(self, index: int) -> None:
        self.persisted = min(self.persisted, index - 1)
        self.handed_out = min(self.handed_out, index - 1)
        for write in self.writes:
            write.last_index = min(write.last_index, index - 1)

    def commit_to(self, index: int) -> bool:
        """Advance the commit index to `index`; return False if it was already there or beyond."""
        if index <= self.commit:
            return False
        if index > self.last_index:
            raise InvariantError(f"commit {index} is past the last entry {self.last_index}")
        self.commit = index
        return True

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the whole log with `snapshot`, which storage still has to install."""
        self.entries.clear()
        self._forget_writes_from(1)
        self.snapshot = self.unwritten_snapshot = snapshot
        self.offset = snapshot.index
        self.offset_term = snapshot.term
        self.last_index = self.handed_out = self.commit = self.applying = snapshot.index

    # Storage

    def unwritten(self) -> list[Entry]:
        """Return the entries that no Ready has passed to storage yet."""
        return self.entries[self.handed_out - self.offset :]

    def begin_write(self, number: int, term: int, vote: int) -> None:
        """Record that everything unwritten is passed to storage with Ready `number`."""
        snapshot, self.unwritten_snapshot = self.unwritten_snapshot, None
        self.handed_out = self.last_index
        self.writes.append(Write(number, term, vote, self.last_index, snapshot))

    def finish_writes(self, number: int) -> list[Write]:
        """Record that the Readys up to `number` are durable; return their writes, oldest first.

        A snapshot among them is installed: it counts as applied.
        """
        finished = []
        while self.writes and self.writes[0].number <= number:
            write = self.writes.popleft()
            finished.append(write)
            if write.snapshot is not None and write.snapshot is self.snapshot:
                self.applied = self.persisted = write.snapshot.index
                self.snapshot = None
            if write.last_index > self.persisted:
                self.persisted = write.last_index
        return finished

    # Application

    def unapplied(self, max_bytes: int) -> Sequence[Entry]:
        """Return the next committed and persisted entries to apply, up to about `max_bytes`."""
        low = self.applying
        high = min(self.commit, self.persisted)
        if high <= low:
            return ()
        return self.slice(low + 1, high + 1, max_bytes)

    def applied_to(self, index: int) -> None:
        """Record that the state machine has applied everything up to `index`."""
        if index > self.applying:
            raise InvariantError(f"applied {index} but only {self.applying} was handed out")
        self.applied = max(self.applied, index)

    def compact(self, index: int) -> None:
        """Drop the entries up to `index` from memory, unless they are dropped already."""
        if index <= self.offset:
            return
        if index > self.applied:
            raise InvariantError(f"compaction at {index} is past applied {self.applied}")
        term = self.entries[index - self.offset - 1].term
        del self.entries[: index - self.offset]
        self.offset = index
        self.offset_term = term

"""Builds the log's state from its records.

Pure: values only.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from pykvd.store.wal.record import EntryRecord, HardState, Metadata, Record, Snapshot

__all__ = ["NO_SNAPSHOT", "Replay", "ReplayError"]

NO_HARD_STATE = HardState(0, 0, 0)
NO_SNAPSHOT = Snapshot(0, 0)


class ReplayError(Exception):
    """The records are intact but do not form a log; the text says why."""


@dataclass(slots=True)
class Replay:
    """The state of a log; `entries` follow `snapshot` without a gap.

    `torn` describes the tail that was cut at opening, with file and offset, or is None.
    """

    metadata: bytes = b""
    hard_state: HardState = NO_HARD_STATE
    snapshot: Snapshot = NO_SNAPSHOT
    entries: list[EntryRecord] = field(default_factory=list)
    torn: str | None = None

    @property
    def last_index(self) -> int:
        """The index of the log's last entry, or of its snapshot record if no entry follows that."""
        return self.entries[-1].index if self.entries else self.snapshot.index

    def feed(self, record: Record) -> None:
        """Apply the next record; raises `ReplayError` if an entry leaves a gap."""
        match record:
            case EntryRecord():
                self._feed_entry(record)
            case HardState():
                self.hard_state = record
            case Snapshot():
                self._feed_snapshot(record)
            case Metadata(data):
                self.metadata = data

    def finish(self) -> None:
        """Raise `ReplayError` if entries are missing after the log's last snapshot record."""
        if self.entries and self.entries[0].index != self.snapshot.index + 1:
            raise ReplayError(
                f"entries begin at index {self.entries[0].index}, "
                f"but the store holds only those up to {self.snapshot.index}"
            )

    def _feed_entry(self, entry: EntryRecord) -> None:
        """Append an entry; a repeated index replaces that entry and all after it (Raft, 5.3)."""
        entries = self.entries
        if entry.index <= self.snapshot.index:
            return
        if entries:
            position = entry.index - entries[0].index
            if position > len(entries):
                raise ReplayError(f"entry {entry.index} follows entry {entries[-1].index}")
            del entries[max(position, 0) :]
        # Accept missing indexes between the snapshot record and the first entry: they may have been
        # in old segments that were deleted. A later snapshot record must cover them, or `finish`
        # raises.
        entries.append(entry)

    def _feed_snapshot(self, snapshot: Snapshot) -> None:
        """Drop the entries that a snapshot record covers; keep the rest only if they continue it.

        If the log has another entry, or none, at the snapshot's index, a snapshot from the leader
        has replaced it (Raft, section 7). `Wal.release` keeps the entry at the snapshot's index for
        this check.
        """
        if snapshot.index <= self.snapshot.index:
            return
        self.snapshot = snapshot
        position = snapshot.index - self.entries[0].index if self.entries else -1
        if position < 0:
            # No entry up to this snapshot's index was read, because those were in deleted segments,
            # so there is nothing to drop. If entries after it are missing too, a later snapshot
            # record covers them.
            return
        agrees = position < len(self.entries) and self.entries[position].term == snapshot.term
        self.entries = self.entries[position + 1 :] if agrees else []

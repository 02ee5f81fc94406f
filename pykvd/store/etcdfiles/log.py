"""Reads the entries of etcd's write-ahead log that are newer than a database.

A record is framed by eight bytes: its length, and in the highest byte how many bytes of padding
follow. Its CRC-32C continues that of the record before it, across files; each file starts with the
CRC so far. After the last record there are zeros, or after a crash a part of an unfinished record.

Files are only appended to, so they also hold entries that raft has discarded since: those at and
after the index of a later entry, and all before a snapshot that the leader sent.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise
from mmap import mmap
from pathlib import Path
from struct import Struct

import google_crc32c
from google.protobuf.message import DecodeError

from pykvd.pb.etcd_files_pb2 import Entry, HardState, Record, Snapshot
from pykvd.store.etcdfiles.bolt.reader import open_map

#: The record types of etcd's write-ahead log.
_METADATA = 1
_ENTRY = 2
_STATE = 3
_CRC = 4
_SNAPSHOT = 5

_FRAME = Struct("<Q")
_LENGTH_MASK = (1 << 56) - 1
_SECTOR = 512
_NAME = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.wal")


class LogError(ValueError):
    """etcd's write-ahead log cannot be used; the error's text says where and why."""


@dataclass
class LogTail:
    """The member's raft log after `start`, which is the last entry in the database."""

    start: int
    """Later than requested if the member has since installed a snapshot from a peer."""
    commit: int = 0
    """The last entry that the member knew was committed."""
    entries: list[Entry] = field(default_factory=list)
    term: int = 0
    """The term of the log's last entry."""
    _received: Snapshot | None = None
    """The leader's snapshot, until the next records show whether the member installed it."""

    @property
    def last(self) -> int:
        """The index of the last entry."""
        return self.start + len(self.entries)

    def add(self, entry: Entry) -> None:
        """Add an entry; it replaces an earlier one with the same index, and all after that."""
        if self._received and entry.index == self._received.index + 1:
            self._install(self._received)
        self._received = None
        if entry.index > self.last + 1:
            raise LogError(f"entry {entry.index} follows entry {self.last}")
        self._truncate(entry.index - 1)
        self.term = entry.term
        if entry.index > self.start:
            self.entries.append(entry)

    def add_state(self, state: HardState) -> None:
        """Record the commit index; a received snapshot counts once the commit index reaches it."""
        self.commit = state.commit
        if self._received and state.commit >= self._received.index:
            self._install(self._received)

    def add_snapshot(self, snapshot: Snapshot) -> None:
        """Process a snapshot record; a snapshot of the member's own log changes nothing."""
        position = snapshot.index - self.start - 1
        matches = 0 <= position < len(self.entries) and self.entries[position].term == snapshot.term
        if snapshot.index > self.commit and not matches:
            self._received = snapshot

    def finish(self) -> None:
        """End the log. Raises LogError if committed entries are missing."""
        if self._received:
            # The leader sent a snapshot because this log does not match its own, so drop the log's
            # uncommitted entries.
            self._truncate(self.commit)
        if self.commit > self.last:
            raise LogError(
                f"entry {self.commit} is committed, but the log ends with entry {self.last}"
            )

    def _install(self, snapshot: Snapshot) -> None:
        self.start, self.term = max(self.start, snapshot.index), snapshot.term
        self.entries.clear()
        self._received = None

    def _truncate(self, last: int) -> None:
        del self.entries[max(0, last - self.start) :]


def holds_log(directory: Path) -> bool:
    """Whether a directory has a log of etcd's. pykvd's files have the same names."""
    with suppress(OSError):
        for path in directory.iterdir():
            if _NAME.fullmatch(path.name) and _begins_with_crc(path):
                return True
    return False


def _begins_with_crc(path: Path) -> bool:
    with path.open("rb") as file:
        start = file.read(_SECTOR)
    length = int.from_bytes(start[: _FRAME.size], "little") & _LENGTH_MASK
    if length > len(start):
        return False
    try:
        return Record.FromString(start[_FRAME.size : _FRAME.size + length]).type == _CRC
    except DecodeError:
        return False


def read_tail(directory: Path, index: int) -> LogTail:
    """Read the entries after `index`. Raises LogError, OSError."""
    paths = [path for path in _files(directory, index) if path.stat().st_size]
    tail = LogTail(index)
    reader = _LogFileReader()
    for path in paths:
        with open_map(path) as data:
            try:
                for record in reader.records(data, is_last=path == paths[-1]):
                    _take(record, tail)
                if path == paths[-1]:
                    tail.finish()
            except (LogError, DecodeError) as error:
                raise LogError(f"{path} at byte {reader.offset}: {error}") from None
    return tail


def _files(directory: Path, index: int) -> list[Path]:
    """The log's files, from the one with the entry after `index` on."""
    found = sorted(
        (int(match[1], 16), int(match[2], 16), path)
        for path in directory.iterdir()
        if (match := _NAME.fullmatch(path.name))
    )
    if not found:
        raise LogError(f"{directory} holds no log of etcd's")
    older = [position for position, (_, first, _) in enumerate(found) if first <= index + 1]
    if not older:
        raise LogError(
            f"{directory} begins with entry {found[0][1]}, but the database is at entry {index}"
        )
    kept = found[older[-1] :]
    if kept[-1][0] - kept[0][0] != len(kept) - 1:
        raise LogError(f"{directory} lacks a file between {kept[0][2].name} and {kept[-1][2].name}")
    return [path for _, _, path in kept]


class _LogFileReader:
    """Reads etcd's log files in order, and checks that each record's CRC continues the last."""

    def __init__(self) -> None:
        self._crc = 0
        self._metadata = b""
        #: The byte offset of the last record read, within its log file; for error messages.
        self.offset = 0

    def records(self, data: mmap, *, is_last: bool) -> Iterator[Record]:
        """The records of a file, without an unfinished one at the end."""
        following = 0
        while following + _FRAME.size <= len(data):
            self.offset = following
            (frame,) = _FRAME.unpack_from(data, following)
            if not frame:
                return
            start = following + _FRAME.size
            end = start + (frame & _LENGTH_MASK)
            padded = end + (frame >> 56 & 7 if frame >> 63 else 0)
            record = self._read(data[start:end]) if padded <= len(data) else None
            if record is None:
                if is_last and (padded > len(data) or _is_torn(data, start, padded)):
                    return
                raise LogError("a record is corrupt")
            if record.type == _METADATA:
                if self._metadata not in (b"", record.data):
                    raise LogError("it belongs to another member than the files before it")
                self._metadata = record.data
            yield record
            following = padded

    def _read(self, data: bytes) -> Record | None:
        """Parse a record; None if it is corrupt."""
        try:
            record = Record.FromString(data)
        except DecodeError:
            return None
        if record.type == _CRC:
            if self._crc and record.crc != self._crc:
                return None
            self._crc = record.crc
            return record
        crc = google_crc32c.extend(self._crc, record.data)
        if record.crc != crc:
            return None
        self._crc = crc
        return record


def _is_torn(data: mmap, start: int, end: int) -> bool:
    """Whether a sector of a record was never written: such a record was not acknowledged."""
    bounds = [start, *range(start - start % _SECTOR + _SECTOR, end, _SECTOR), end]
    return any(not any(data[a:b]) for a, b in pairwise(bounds))


def _take(record: Record, tail: LogTail) -> None:
    if record.type == _ENTRY:
        tail.add(Entry.FromString(record.data))
    elif record.type == _STATE:
        tail.add_state(HardState.FromString(record.data))
    elif record.type == _SNAPSHOT:
        tail.add_snapshot(Snapshot.FromString(record.data))
    elif record.type not in (_METADATA, _CRC):
        raise LogError(f"a record has the unknown type {record.type}")

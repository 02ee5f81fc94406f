"""The write-ahead log on disk: segments in a directory, appended to by one thread.

Segments are named `<sequence>-<first index>.wal` in hexadecimal, as in etcd. Each begins with its
head, the metadata, the hard state and the snapshot record, so that earlier ones may be deleted.
Only the last one is written to. It is extended with zeros `EXTENT_BYTES` at a time: a sync that
need not change the file's size or its extents is a third faster (docs/adr/0002-wal-format.md).
Large batches extend it themselves.

Crash windows:
1. Between `append` and `sync`: any sector of the batch may be lost. `open` cuts the batch and
   reports that.
2. While a segment is made: it is written and synced under a `.tmp` name, which `open` removes, and
   gets its own name when the one before it is completely durable.
3. While old segments are deleted: oldest first, so that the remaining ones are always in sequence.
4. After a failed sync, pages may be in the cache but not on the disk: `open` rewrites and syncs
   everything that no later sync confirms, before it returns anything.

Not safe for use by several threads at once; see `writer.WalWriter`.
"""

from __future__ import annotations

import errno
import fnmatch
import secrets
from contextlib import suppress
from dataclasses import dataclass

# mypyc needs Path at run time, for the field of a compiled dataclass.
from pathlib import Path  # noqa: TC003
from typing import TYPE_CHECKING

from pykvd.common import formats
from pykvd.common.open_files import can_open
from pykvd.store.wal.errors import (
    WalDamaged,
    WalDiskFull,
    WalExists,
    WalFailed,
    WalNewer,
    WalNotFound,
)
from pykvd.store.wal.filesystem import FileSystem, OsFileSystem
from pykvd.store.wal.record import (
    EntryRecord,
    FrameEncoder,
    FrameError,
    HardState,
    Metadata,
    NewerRecordError,
    Record,
    SegmentHead,
    Snapshot,
    Synced,
)
from pykvd.store.wal.replay import Replay, ReplayError
from pykvd.store.wal.segment import SegmentReader

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

__all__ = ["EXTENT_BYTES", "SEGMENT_BYTES", "Wal"]

SEGMENT_BYTES = 64 << 20
"""A new segment begins after this size, which is etcd's."""

SEGMENT_BYTES_MAX = 1 << 30
"""Offsets have 32 bits, and the batch that exceeds the limit is still written completely."""

DESCRIPTORS = 4
"""Without so many free ones, beginning or deleting a segment is put off: a failure is final."""

EXTENT_BYTES = 1 << 20
"""Zeros written ahead at a time: long enough to be rare, short enough (1 ms) not to stall."""

LARGE_BYTES = 128 << 10
"""For a batch of this size, writing zeros first costs more than it saves."""

BUFFERS_MAX = 1024
"""IOV_MAX of Linux; a larger batch is joined first."""

SUFFIX = ".wal"
TEMPORARY_SUFFIX = ".tmp"
#: A segment's name without its suffix, as a shell pattern: its sequence and its first index.
_STEM = "-".join(["[0-9a-f]" * 16] * 2)

_NO_SPACE = {errno.ENOSPC, errno.EDQUOT, errno.EFBIG}


@dataclass(slots=True)
class _Segment:
    """One file of the log; `last_index` is the index of the last entry in or before this file.

    Entries in this file above that index were overwritten, and are no longer part of the log.
    """

    path: Path
    sequence: int
    last_index: int


class _DiskGuard:
    """Guards disk operations: after one raises `OSError`, all later ones are refused."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.failure: OSError | None = None

    def __enter__(self) -> None:
        if self.failure is not None:
            raise self._with_cause(WalFailed(f"the log has failed before: {self.failure}"))

    def __exit__(self, _kind: object, error: object, _traceback: object) -> None:
        # Running out of memory fails the log too, because a record may have been counted but not
        # written.
        if isinstance(error, MemoryError):
            error = OSError(errno.ENOMEM, "out of memory")
        if isinstance(error, OSError):
            self.failure = error
            kind = WalDiskFull if error.errno in _NO_SPACE else WalFailed
            raise self._with_cause(kind(f"the log in {self._directory} failed: {error}"))

    def _with_cause(self, error: WalFailed) -> WalFailed:
        # Set the cause by hand, because code compiled with mypyc ignores the `from` of a `raise`.
        error.__cause__ = self.failure
        return error


class Wal:
    """The log of one member, open for appending; made by `create` or `open`."""

    def __init__(
        self, directory: Path, filesystem: FileSystem, *, segment_bytes: int, sync: bool, salt: int
    ) -> None:
        """Set up a log without touching the disk; callers use `create` or `open` instead."""
        if not 0 < segment_bytes <= SEGMENT_BYTES_MAX:
            raise ValueError(f"segment_bytes must be in 1..{SEGMENT_BYTES_MAX}")
        self.directory = directory
        self._files = filesystem
        self._segment_bytes = segment_bytes
        self._sync_enabled = sync
        self._salt = salt
        self._disk = _DiskGuard(directory)
        self._segments: list[_Segment] = []
        self._fd = -1
        self._encoder = FrameEncoder(0, 0)
        self._metadata = Metadata(b"")
        self._hard_state: HardState | None = None
        self._snapshot: Snapshot | None = None
        self._last_index = 0
        #: The format of the last segment, and the format that the next records need.
        self._format = self._required_format = 1
        # Offsets in the last segment: the end of the durable records, the end of all written
        # records, and the end of the zeros written ahead. Invariant: _synced <= _offset <= _extent.
        self._synced = 0
        self._offset = 0
        self._extent = 0
        #: Bytes of records written since the log was opened.
        self.written_bytes = 0
        #: Returns whether the disk has room for a new segment; if not, the last segment keeps
        #: growing. `cluster.space.reserve` assigns this callback.
        self.may_cut: Callable[[], bool] = lambda: True

    @property
    def last_segment(self) -> Path:
        """The file that is being written."""
        return self._segments[-1].path

    @staticmethod
    def exists(directory: Path, filesystem: FileSystem | None = None) -> bool:
        """Whether the directory has a log: then call `open`, else `create`."""
        return bool(_segment_names(directory, filesystem or OsFileSystem()))

    @classmethod
    def create(
        cls,
        directory: Path,
        metadata: bytes,
        *,
        segment_bytes: int = SEGMENT_BYTES,
        sync: bool = True,
        salt: int | None = None,
        filesystem: FileSystem | None = None,
        first: Sequence[HardState | Snapshot] = (),
    ) -> Wal:
        """Make the directory (with parents) and a log in it that holds no entries, durably.

        The log and the records in `first` are created atomically. `sync=False` never waits for the
        disk; use it only for temporary data. `salt` (32 bits) is random unless given. Raises
        `WalExists`, `WalFailed`.
        """
        files = filesystem or OsFileSystem()
        salt = secrets.randbits(32) if salt is None else salt
        wal = cls(directory, files, segment_bytes=segment_bytes, sync=sync, salt=salt)
        wal._metadata = Metadata(metadata)
        for record in first:
            wal._note(record)
        with wal._disk:
            files.make_dirs(directory)
            if _segment_names(directory, files):
                raise WalExists(f"{directory} already holds a log")
            _remove_temporaries(directory, files)
            wal._start_segment(sequence=0)
        return wal

    @classmethod
    def open(
        cls,
        directory: Path,
        *,
        segment_bytes: int = SEGMENT_BYTES,
        sync: bool = True,
        filesystem: FileSystem | None = None,
        check: Callable[[Replay], None] = lambda _: None,
    ) -> tuple[Wal, Replay]:
        """Read the log, cut a torn tail, and make sure that everything returned is on the disk.

        `check` gets the result before anything is changed; a `ReplayError` that it raises becomes a
        `WalDamaged` at the log's end. Raises `WalNotFound`, `WalDamaged` (nothing has been changed
        then), `WalNewer`, `WalFailed`.
        """
        files = filesystem or OsFileSystem()
        names = _segment_names(directory, files)
        if not names:
            raise WalNotFound(f"{directory} holds no log")
        wal = cls(directory, files, segment_bytes=segment_bytes, sync=sync, salt=0)
        replay = Replay()
        try:
            wal._read(names, replay, check)
        except BaseException:
            wal._abandon()
            raise
        return wal, replay

    def _read(self, names: Sequence[str], replay: Replay, check: Callable[[Replay], None]) -> None:
        tail = b""
        with self._disk:
            for position, name in enumerate(names):
                path = self.directory / name
                try:
                    tail = self._load(path, replay, is_last=position == len(names) - 1)
                except NewerRecordError as newer:
                    raise WalNewer(path, newer.version, formats.LOG, newer.what) from None
            try:
                replay.finish()
            except ReplayError as broken:
                raise WalDamaged(self._segments[0].path, 0, str(broken)) from None
            try:
                check(replay)
            except ReplayError as broken:
                raise WalDamaged(self._segments[-1].path, self._offset, str(broken)) from None
            _remove_temporaries(self.directory, self._files)
            self._settle_tail(tail, is_torn=bool(replay.torn))

    def _abandon(self) -> None:
        """Close the file of a log that cannot be used."""
        if self._fd >= 0:
            self._files.close(self._fd)
            self._fd = -1

    def require_format(self, number: int) -> None:
        """Write all later records to segments of this format, which older releases refuse.

        Unlike the other methods, it may be called from any thread.
        """
        self._required_format = number

    @property
    def has_old_format(self) -> bool:
        """Whether the next write has to begin a segment of the required format."""
        return self._format < self._required_format

    def update_format(self) -> None:
        """Begin a new segment now if a newer format is required.

        Raises `WalDiskFull` or `WalFailed`.
        """
        if self.has_old_format:
            with self._disk:
                self._cut()

    def append(self, records: Sequence[Record]) -> None:
        """Append records; they are durable only after `sync`.

        Raises `WalDiskFull` or `WalFailed`; then some of the records may be found at the next
        `open`.
        """
        with self._disk:
            self._cut_if_due()
            self._write(records)

    def commit(self, records: Sequence[Record]) -> None:
        """Append records and make them durable, with one system call if the system supports it.

        That saves one wait for the interpreter lock, which matters if another thread is busy.
        Raises the same errors as `append` and `sync`.
        """
        with self._disk:
            self._cut_if_due()
            one_call = self._sync_enabled and self._synced == self._offset
            self._write(records, durable=one_call)
            if one_call:
                self._synced = self._offset
        if not one_call:
            self.sync()

    def sync(self) -> None:
        """Return when everything appended is durable; raises `WalFailed`, which is permanent."""
        with self._disk:
            if self._synced < self._offset:
                self._fdatasync()
                self._synced = self._offset

    def release(self, index: int) -> None:
        """Delete the segments whose entries all lie before `index`, oldest first.

        Nothing after the last snapshot record is deleted, whatever `index` is, and the entry at the
        snapshot's index stays: `Replay` compares its term with the snapshot's. Raises `WalFailed`.
        """
        self.sync()
        if not can_open(DESCRIPTORS):
            return
        with self._disk:
            index = min(index, self._snapshot.index if self._snapshot else 0)
            count = 0
            while count < len(self._segments) - 1 and self._segments[count].last_index < index:
                self._files.unlink(self._segments[count].path)
                count += 1
            if count:
                del self._segments[:count]
                self._sync_names()

    def close(self) -> None:
        """Sync the log, record in it that all of it was synced, and close it; safe to call twice.

        After a failure it only closes.
        """
        if self._fd < 0:
            return
        try:
            if self._disk.failure is None:
                self.sync()
                with self._disk:
                    if self._format < self._required_format:
                        self._cut()
                    self._write([Synced()])
                self.sync()
        finally:
            self._files.close(self._fd)
            self._fd = -1

    def _write(self, records: Sequence[Record | Synced], *, durable: bool = False) -> None:
        buffers: list[bytes] = []
        size = 0
        for record in records:
            size += self._encoder.encode(record, self._synced, buffers)
            self._note(record)
        if self._offset + size > self._extent and size < LARGE_BYTES:
            self._extend(size)
        if self._offset + size > self._extent:
            self._grow(buffers, size, durable=durable)
        else:
            self._write_at(self._offset, buffers, size, durable=durable)
        self._offset += size
        self.written_bytes += size

    def _grow(self, buffers: list[bytes], size: int, *, durable: bool) -> None:
        """Write records past the segment's preallocated zeros; on a full disk, keep none."""
        try:
            self._write_at(self._offset, buffers, size, durable=durable)
        except OSError:
            with suppress(OSError):
                self._files.truncate(self._fd, self._offset)
            raise
        self._extent = self._offset + size

    def _note(self, record: Record | Synced) -> None:
        """Track the last index, hard state and snapshot record, for starting the next segment."""
        if isinstance(record, EntryRecord):
            self._last_index = self._segments[-1].last_index = record.index
        elif isinstance(record, HardState):
            self._hard_state = record
        elif isinstance(record, Snapshot):
            self._snapshot = record
            self._last_index = max(self._last_index, record.index)

    def _extend(self, size: int) -> None:
        """Write zeros after the end, so that at least `size` more bytes fit."""
        step = min(EXTENT_BYTES, self._segment_bytes)
        target = (self._offset + size) // step * step + step
        missing = target - self._extent
        self._write_at(self._extent, [bytes(missing)], missing)
        self._extent = target

    def _write_at(
        self, offset: int, buffers: list[bytes], size: int, *, durable: bool = False
    ) -> None:
        """Write all buffers, with one call unless the kernel writes only a part."""
        if len(buffers) > BUFFERS_MAX:
            buffers = [b"".join(buffers)]
        written = self._files.pwritev(self._fd, buffers, offset, durable=durable)
        while written < size:
            rest = b"".join(buffers)[written:]
            written += self._files.pwritev(self._fd, [rest], offset + written, durable=durable)

    def _fdatasync(self) -> None:
        if self._sync_enabled:
            self._files.fdatasync(self._fd)

    def _sync_names(self) -> None:
        if self._sync_enabled:
            self._files.fsync_dir(self.directory)

    def _cut_if_due(self) -> None:
        is_full = self._offset >= self._segment_bytes
        is_due = is_full and (self._offset >= SEGMENT_BYTES_MAX or self._can_cut())
        if is_due or self.has_old_format:
            self._cut()

    def _can_cut(self) -> bool:
        return self.may_cut() and can_open(DESCRIPTORS)

    def _cut(self) -> None:
        """Sync the current segment, and continue the log in a new one."""
        self.sync()
        old = self._fd
        self._start_segment(self._segments[-1].sequence + 1)
        self._files.close(old)

    def _start_segment(self, sequence: int) -> None:
        """Create the next segment with the present state, durably, and make it the last."""
        self._format = max(self._format, self._required_format)
        head = SegmentHead(sequence, self._last_index + 1, self._salt, self._format)
        path = self.directory / f"{sequence:016x}-{head.first_index:016x}{SUFFIX}"
        temporary = path.with_suffix(TEMPORARY_SUFFIX)
        before = self._segments[-1].last_index if self._segments else 0
        self._fd = self._files.open(temporary, create=True)
        self._segments.append(_Segment(path, sequence, before))
        buffers: list[bytes] = []
        self._encoder = FrameEncoder.start(head, self._encoder.chain, buffers)
        for record in (self._metadata, self._hard_state, self._snapshot):
            if record is not None:
                self._encoder.encode(record, 0, buffers)
        size = sum(map(len, buffers))
        self._offset = self._extent = 0
        self._extend(size)
        self._write_at(0, buffers, size)
        self._fdatasync()
        self._files.rename(temporary, path)
        self._sync_names()
        self._offset = self._synced = size

    def _load(self, path: Path, replay: Replay, *, is_last: bool) -> bytes:
        """Feed one segment file's records to `replay`; the log's last segment stays open.

        Returns the good records that no later one confirms as durable.
        """
        fd = self._files.open(path, create=False)
        try:
            data = self._files.read(fd)
        finally:
            if is_last:
                self._fd = fd
            else:
                self._files.close(fd)
        reader = SegmentReader(data)
        self._load_head(path, reader)
        for offset, record in reader.records():
            try:
                replay.feed(record)
            except ReplayError as broken:
                raise WalDamaged(path, offset, str(broken)) from None
            self._note(record)
        self._metadata = Metadata(replay.metadata)
        self._load_end(path, reader, replay, len(data), is_last=is_last)
        return data[self._synced : self._offset]

    def _load_head(self, path: Path, reader: SegmentReader) -> None:
        """Check that the segment matches its name and continues the one before it."""
        try:
            head = reader.read_head()
        except FrameError as bad:
            raise WalDamaged(path, 0, str(bad)) from None
        if f"{head.sequence:016x}-{head.first_index:016x}" != path.stem:
            raise WalDamaged(path, 0, "the segment in the file does not match its name")
        if self._segments:
            expected = self._segments[-1].sequence + 1
            if head.sequence != expected:
                raise WalDamaged(path, 0, f"segment {expected:016x} before it is missing")
            if reader.first_prev != self._encoder.chain:
                raise WalDamaged(path, 0, "it does not continue the segment before it")
        before = self._segments[-1].last_index if self._segments else 0
        self._segments.append(_Segment(path, head.sequence, before))
        self._salt = head.salt
        self._format = head.format

    def _load_end(
        self, path: Path, reader: SegmentReader, replay: Replay, size: int, *, is_last: bool
    ) -> None:
        """Raise if a segment is corrupt beyond a torn tail; set the write position to its end."""
        corruption = reader.corruption
        if corruption is not None:
            if not (is_last and corruption.torn):
                raise WalDamaged(path, corruption.offset, corruption.reason)
            replay.torn = f"{path} at byte {corruption.offset}: {corruption.reason}"
        self._encoder = FrameEncoder(reader.seed, reader.chain)
        self._offset = reader.end
        self._synced = reader.synced
        self._extent = size

    def _settle_tail(self, tail: bytes, *, is_torn: bool) -> None:
        """Cut a torn record, rewrite what may not be durable, and sync."""
        # Truncate only a torn tail. Otherwise only zeros follow, and a full disk might not give
        # their freed blocks back.
        if is_torn:
            self._files.truncate(self._fd, self._offset)
        self._extent = self._offset
        if tail:
            self._write_at(self._synced, [tail], len(tail))
        self._fdatasync()
        self._sync_names()
        self._synced = self._offset


def segment_paths(directory: Path) -> list[Path]:
    """The segments in a directory, oldest first, without other programs' files."""
    return [directory / name for name in _segment_names(directory, OsFileSystem())]


def _segment_names(directory: Path, files: FileSystem) -> list[str]:
    """Names of the segments, oldest first: the names sort by sequence."""
    return sorted(fnmatch.filter(files.list_dir(directory), _STEM + SUFFIX))


def _remove_temporaries(directory: Path, files: FileSystem) -> None:
    for name in fnmatch.filter(files.list_dir(directory), _STEM + TEMPORARY_SUFFIX):
        files.unlink(directory / name)

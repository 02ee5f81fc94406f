"""Checks a stopped member's directory without changing it.

The log is read as at a start (checksums, chain, sequence of segments), but through a read-only file
system, and each entry is parsed. The store is read record by record. Finally the two are compared.
"""

import os
import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from google.protobuf.message import DecodeError

from pykvd.common.corruption import ANY_WAY_OUT
from pykvd.common.files import layout
from pykvd.common.formats import NewerFormatError
from pykvd.offline.directory import DATA_FILE, MemberDirectory
from pykvd.offline.findings import Finding, Severity
from pykvd.offline.snapshot_file import RestoreError, check_digest
from pykvd.offline.store_check import StoreReport, check_store
from pykvd.raft import ConfChange, EntryKind
from pykvd.raft.errors import MessageDecodeError
from pykvd.store.apply.commands import decode_batch_head, decode_commands
from pykvd.store.datadir.founding import Identity
from pykvd.store.membership import MemberChange
from pykvd.store.mvcc.backend.environment import leftovers
from pykvd.store.wal import EntryRecord, Replay, Wal, WalDamaged, WalError, WalFailed, WalNewer
from pykvd.store.wal.filesystem import OsFileSystem
from pykvd.store.wal.log import segment_paths
from pykvd.store.wal.segment import SegmentReader

#: The size of a bare data file of pykvd or etcd is a multiple of this many bytes; a snapshot's is
#: not.
_PAGE_BYTES = 4096
_ANOTHER = "take another snapshot; `pykvctl snapshot salvage` saves what is intact in this one"


@dataclass
class Verification:
    """The result of `verify`: the log, the store and the findings. An unreadable part is None."""

    segments: int = 0
    replay: Replay | None = None
    store: StoreReport | None = None
    findings: list[Finding] = field(default_factory=list)

    @property
    def sound(self) -> bool:
        """Whether a member may start from the directory."""
        return all(finding.severity is Severity.NOTE for finding in self.findings)


class ReadOnlyFileSystem(OsFileSystem):
    """A file system that ignores writes, so that opening the log to check it repairs nothing."""

    def open(self, path: Path, *, create: bool) -> int:
        """Open a segment of the log for reading only; refuses to create one."""
        if create:
            raise PermissionError(f"{path} would be created")
        return os.open(path, os.O_RDONLY | os.O_CLOEXEC)

    def pwritev(
        self,
        fd: int,  # noqa: ARG002
        buffers: Sequence[bytes],
        offset: int,  # noqa: ARG002
        *,
        durable: bool = False,  # noqa: ARG002
    ) -> int:
        """Report a write to the log as done without writing anything."""
        return sum(map(len, buffers))

    def truncate(self, fd: int, size: int) -> None:
        """Leave the log's file at its size, although a start would cut an unfinished write."""

    def fdatasync(self, fd: int) -> None:
        """Skip the sync of a file, since nothing was written."""

    def unlink(self, path: Path) -> None:
        """Keep a file of the log that a start would remove."""

    def fsync_dir(self, path: Path) -> None:
        """Skip the sync of a directory, since nothing in it was changed."""


def verify(member: MemberDirectory) -> Verification:
    """Check the log, the store, and whether they belong together.

    Raises OSError if a file cannot be read, which says nothing about its content.
    """
    result = Verification()
    _check_log(member.wal, result)
    if member.store is None:
        text = "there is no store"
        db = str(member.path / layout.STORE)
        result.findings.append(Finding(Severity.DAMAGE, db, -1, text, ANY_WAY_OUT))
    else:
        report, findings = check_store(member.store / DATA_FILE)
        result.findings += findings
        result.store = report if report.records or not findings else None
        result.findings += _leftovers(member.store)
    if result.replay and result.store:
        result.findings += _compare(member, result.replay, result.store)
    return result


def verify_snapshot(file: Path) -> Verification:
    """Check a snapshot file, or a bare data file, of pykvd or etcd.

    Raises RestoreError if the file is missing, or its digest is wrong or incomplete.
    """
    size = check_digest(file)
    report, findings = check_store(file)
    # The file is a snapshot, so advise taking another instead of repairing a member.
    if file.stat().st_size % _PAGE_BYTES:
        findings = [replace(each, way_out=each.way_out and _ANOTHER) for each in findings]
    if not findings and size == file.stat().st_size:
        if size % _PAGE_BYTES:
            raise RestoreError(f"{file} does not end with its checksum; {_ANOTHER}")
        text = "it is a bare data file without a checksum; a restore needs --skip-hash-check"
        findings.append(Finding(Severity.NOTE, str(file), -1, text))
    return Verification(store=report if report.records or not findings else None, findings=findings)


def _check_log(directory: Path, result: Verification) -> None:
    names = segment_paths(directory)
    result.segments = len(names)
    try:
        wal, replay = Wal.open(directory, filesystem=ReadOnlyFileSystem())
    except WalDamaged as error:
        finding = Finding(Severity.DAMAGE, str(error.file), error.offset, error.reason, ANY_WAY_OUT)
        result.findings.append(finding)
        return
    except WalNewer as error:
        result.findings.append(Finding(Severity.NEWER, str(directory), -1, str(error)))
        return
    # A system error says nothing about the log's content, so it is raised instead of being a
    # finding.
    except WalFailed as error:
        raise error.__cause__ or error from None
    except WalError as error:
        finding = Finding(Severity.DAMAGE, str(directory), -1, str(error), ANY_WAY_OUT)
        result.findings.append(finding)
        return
    wal.close()
    result.replay = replay
    if replay.torn:
        text = f"a crash left an unfinished write, which the next start cuts: {replay.torn}"
        result.findings.append(Finding(Severity.NOTE, str(directory), -1, text))
    result.findings += _check_identity(directory, replay)
    for path in names:
        result.findings += _check_entries(path)


def _check_identity(directory: Path, replay: Replay) -> Iterator[Finding]:
    try:
        Identity.decode(replay.metadata)
    except (ValueError, KeyError, TypeError):
        text = f"the log does not name its member: {replay.metadata!r}"
        yield Finding(Severity.DAMAGE, str(directory), -1, text, ANY_WAY_OUT)
    term = max((entry.term for entry in replay.entries), default=replay.snapshot.term)
    state = replay.hard_state
    if state.term < term:
        text = f"it holds entries of term {term}, but the member has only been in {state.term}"
        yield Finding(Severity.DAMAGE, str(directory), -1, text, ANY_WAY_OUT)
    if state.commit > replay.last_index:
        text = f"entry {state.commit} was committed, but the log ends with {replay.last_index}"
        yield Finding(Severity.DAMAGE, str(directory), -1, text, ANY_WAY_OUT)


def _check_entries(path: Path) -> Iterator[Finding]:
    """Report the entries of a log segment that have a right checksum but cannot be parsed."""
    reader = SegmentReader(path.read_bytes())
    reader.read_head()
    for offset, record in reader.records():
        if not isinstance(record, EntryRecord):
            continue
        try:
            _parse(record)
        except NewerFormatError as error:
            yield Finding(Severity.NEWER, str(path), offset, str(error))
        except (ValueError, KeyError, struct.error, DecodeError, MessageDecodeError) as error:
            text = f"entry {record.index} cannot be parsed: {error!r}"
            yield Finding(Severity.DAMAGE, str(path), offset, text, ANY_WAY_OUT)


def _parse(entry: EntryRecord) -> None:
    if not entry.data:
        return
    if EntryKind(entry.kind) is EntryKind.CONF_CHANGE:
        context = ConfChange.decode(entry.data).context
        if context:
            MemberChange.decode(context)
        return
    decode_batch_head(entry.data)
    for _ in decode_commands(entry.data):
        pass


def _leftovers(store: Path) -> Iterator[Finding]:
    for path in leftovers(store):
        text = "left over from an interrupted copy; the next start removes it"
        if path.name.isdecimal():
            text = (
                f"if {store} is your copy, this is the real store: move the copy out; otherwise "
                f"this is {text}"
            )
        yield Finding(Severity.NOTE, str(path), -1, text)


def _compare(member: MemberDirectory, replay: Replay, store: StoreReport) -> Iterator[Finding]:
    """Check that the store's applied index matches an entry or the snapshot record of the log.

    Differences that `datadir.storage.follow_store` repairs are only notes.
    """
    assert member.store is not None
    file = str(member.store / DATA_FILE)
    index = store.applied_index
    term = store.applied_term
    mark = replay.snapshot
    if index < mark.index:
        text = f"it is at entry {index}, but the log continues after entry {mark.index}"
        yield Finding(Severity.DAMAGE, file, -1, text, ANY_WAY_OUT)
    elif index > replay.last_index:
        text = f"it is at entry {index}, ahead of the log, which ends with {replay.last_index}"
        yield Finding(Severity.NOTE, file, -1, f"{text}; the next start marks it in the log")
    else:
        entries = replay.entries
        held = mark.term if index == mark.index else entries[index - mark.index - 1].term
        if held != term:
            text = f"it is at entry {index} of term {term}, where the log holds one of {held}"
            yield Finding(Severity.NOTE, file, -1, f"{text}; the next start follows the store")

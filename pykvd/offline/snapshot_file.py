"""Opens, checks and describes snapshot and data files of pykvd and etcd.

A snapshot file is the store's data file followed by its SHA-256, as Maintenance.Snapshot streams it
and clients save it. Texts of errors are etcd's.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from fcntl import LOCK_NB, LOCK_SH, flock
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

import lmdb

from pykvd.common import formats
from pykvd.common.files.oserrors import reason
from pykvd.common.formats import NewerFormatError
from pykvd.common.version import STORAGE_VERSION
from pykvd.offline.background_digest import BackgroundDigest
from pykvd.offline.store_summary import StoreSummary
from pykvd.store.datadir.disk_errors import system_errors
from pykvd.store.etcdfiles.bolt.pages import BoltError
from pykvd.store.etcdfiles.bolt.reader import is_etcd
from pykvd.store.mvcc.backend.environment import Environment, data_file
from pykvd.store.mvcc.backend.store_file import StoreFile
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.hash import hash_kv
from pykvd.store.mvcc.integrity.verify import check_file
from pykvd.store.mvcc.record import MAIN_SHIFT, TOMBSTONE, key_of
from pykvd.store.mvcc.tables import APPLIED_KEY, COMPACT_KEY, META_TABLE, SNAPSHOT_KEY

if TYPE_CHECKING:
    from pykvd.store.etcdfiles.database import EtcdDatabase

DIGEST_BYTES = sha256().digest_size
#: The size of a data file is a multiple of this many bytes, so any remainder is the appended
#: SHA-256.
_SECTOR = 512
_CHUNK = 1 << 20
_INVALID = "invalid database"
_CHECK_FAILED = "snapshot file integrity check failed. 1 errors found.\n"
_WAY_OUT = "way out: take another snapshot, or the data directory of another member"
_SALVAGE = "; `pykvctl snapshot salvage` saves what is intact"


class RestoreError(Exception):
    """A snapshot or data file cannot be used, or does not have what was requested."""


@dataclass(frozen=True)
class SnapshotStatus:
    """The content of a snapshot file."""

    hash: int
    """CRC-32C over all tables, as Maintenance.Hash or, of etcd's files, `etcdutl` computes it."""
    revision: int
    total_keys: int
    """Keys that are live at `revision`."""
    total_size: int
    """Bytes of the data file, without the digest."""
    version: str = STORAGE_VERSION
    """The storage version; empty in files of etcd before 3.6."""


@dataclass(frozen=True)
class SnapshotHash:
    """Hash of the keys and their history, as Maintenance.HashKV computes it."""

    hash: int
    revision: int
    compact_revision: int
    """The revision of the last compaction; -1 before the first."""


def snapshot_status(
    path: Path, progress: Callable[[int, int], object] = lambda _done, _total: None
) -> SnapshotStatus:
    """Read a snapshot file, or the bare data file of a stopped member.

    For a file of pykvd, `progress` gets the number of records read, and of all. Raises RestoreError
    if the file is not a store, is cut short or does not match its digest.
    """
    status = _read_status(path, progress)
    if ends_with_cut_digest(status.total_size):
        raise RestoreError(f"{path} does not end with its checksum\n{_WAY_OUT}")
    return status


def ends_with_cut_digest(size: int) -> bool:
    """Whether a snapshot's size shows that the file was cut inside its trailing SHA-256."""
    return size % _SECTOR != 0


def _read_status(path: Path, progress: Callable[[int, int], object]) -> SnapshotStatus:
    summary = StoreSummary()
    with _digest_checked(path) as size:
        if is_etcd(path):
            return _status_of_etcd(path, size)
        with _refusing_damage():
            summary.read(path, size, progress)
    with opened_after_check(path, readonly=True) as store:
        return SnapshotStatus(summary.finish(store), revision_of(store), len(summary.live), size)


def _status_of_etcd(path: Path, size: int) -> SnapshotStatus:
    with opened_etcd(path) as store:
        content = store.hash()
        version = store.storage_version
        return SnapshotStatus(content, revision_of(store), _count_keys(store), size, version)


def check_digest(path: Path) -> int:
    """The size of the data in a file; raises RestoreError if its digest does not match."""
    with _digest_checked(path) as size:
        return size


@contextmanager
def _digest_checked(path: Path) -> Iterator[int]:
    """Yield the size of a snapshot's data, and check its SHA-256 while the block runs."""
    try:
        file = path.open("rb")
    except OSError as error:
        raise RestoreError(f"stat {path}: {reason(error)}") from None
    with file:
        size, digest = parts_of(file)
        with comparing_digest(file, digest, heading=_CHECK_FAILED) as grown:
            grown(size)
            yield size


@contextmanager
def comparing_digest(
    file: BinaryIO, expected: bytes, *, heading: str = ""
) -> Iterator[Callable[[int], None]]:
    """Check a growing file's SHA-256 on a thread; yield a function that is told each new size.

    Does nothing if `expected` is empty. A wrong digest raises RestoreError. That error also
    replaces an error of the block about the file's content, because it names the cause.
    """
    if not expected:
        yield lambda _: None
        return

    def compare() -> None:
        if (found := digest.result()) != expected:
            raise RestoreError(heading + mismatch(expected, found)) from None

    with closing(BackgroundDigest(file.fileno())) as digest:
        try:
            yield digest.grown
        # After a system error do not compare the SHA-256: the copy may be incomplete, so a mismatch
        # would mean nothing.
        except (OSError, MemoryError):
            raise
        except Exception:
            compare()
            raise
        compare()


def snapshot_hash(path: Path, revision: int = 0) -> SnapshotHash:
    """Hash a snapshot file, or the bare data file of a stopped member, up to a revision.

    0 stands for the newest one. Raises RestoreError.
    """
    with opened_snapshot(path) as store:
        at = readable_revision(store, revision)
        compacted = _compacted(store)
        return SnapshotHash(hash_kv(store, at, compacted), at, compacted)


def readable_revision(store: StoreFile, revision: int) -> int:
    """Return `revision`, or the newest for 0; raise RestoreError if it is compacted or future."""
    newest = revision_of(store)
    if revision > newest:
        raise RestoreError("mvcc: required revision is a future revision")
    if 0 < revision < _compacted(store):
        raise RestoreError("mvcc: required revision has been compacted")
    return revision or newest


def parts_of(file: BinaryIO) -> tuple[int, bytes]:
    """Split a snapshot into the size of its data and its SHA-256, which a bare data file lacks."""
    size = os.fstat(file.fileno()).st_size
    if size % _SECTOR != DIGEST_BYTES:
        return size, b""
    file.seek(-DIGEST_BYTES, os.SEEK_END)
    return size - DIGEST_BYTES, file.read()


def digest_of(file: BinaryIO, size: int) -> bytes:
    """Hash the first `size` bytes with SHA-256."""
    digest = sha256()
    file.seek(0)
    while size and (piece := file.read(min(size, _CHUNK))):
        digest.update(piece)
        size -= len(piece)
    return digest.digest()


def mismatch(expected: bytes, found: bytes) -> str:
    """The error of a wrong digest, in etcd's words."""

    def bytes_of(digest: bytes) -> str:
        return " ".join(map(str, digest))

    return f"expected sha256 [{bytes_of(expected)}], got [{bytes_of(found)}]"


@contextmanager
def opened(path: Path, size: int, *, readonly: bool = False) -> Iterator[Environment]:
    """Open a data file or its directory; raises RestoreError if it is not a complete store.

    What the system refuses to LMDB, also within the block, raises OSError.
    """
    with _refusing_damage():
        check_file(data_file(path), size, free_list=not readonly)
    with opened_after_check(path, readonly=readonly) as environment:
        yield environment


def check_store(path: Path, progress: Callable[[int, int], object] | None = None) -> None:
    """Check the pages of a bare data file, or its directory. Raises RestoreError, OSError."""
    with _refusing_damage():
        check_file(data_file(path), progress=progress)


@contextmanager
def _refusing_damage() -> Iterator[None]:
    """Raise RestoreError if the block finds a data file corrupt, or of a newer version."""
    try:
        yield
    except lmdb.Error:
        raise RestoreError(_INVALID) from None
    except StoreDamagedError as error:
        # The file does not even begin like a store, so the advice to salvage it would not help.
        if not error.offset:
            raise RestoreError(_INVALID) from None
        raise RestoreError(f"{_INVALID}: {error.reason}\n{_WAY_OUT}{_SALVAGE}") from None
    except NewerFormatError as error:
        raise RestoreError(str(error)) from None


@contextmanager
def opened_after_check(path: Path, *, readonly: bool = False) -> Iterator[Environment]:
    """Open a store whose pages were just checked; unchecked corrupt pages can crash LMDB."""
    with _refusing_damage(), system_errors(data_file(path)):
        environment = Environment(path, readonly=readonly)
    try:
        meta = dict(environment.table(META_TABLE))
        number = meta.get(SNAPSHOT_KEY, b"1")
        if APPLIED_KEY not in meta or not number.isdigit():
            raise RestoreError(_INVALID)
        if int(number) > formats.SNAPSHOT:
            raise RestoreError(str(NewerFormatError(path, int(number), formats.SNAPSHOT)))
        with system_errors(data_file(path)):
            yield environment
    finally:
        environment.close()


@contextmanager
def opened_snapshot(path: Path) -> Iterator["Environment | EtcdDatabase"]:
    """Open a snapshot file or a bare data file, without checking its digest."""
    try:
        with path.open("rb") as file:
            size, _ = parts_of(file)
    except OSError as error:
        raise RestoreError(f"stat {path}: {reason(error)}") from None
    with opened_file(path, size) as store:
        yield store


@contextmanager
def opened_file(path: Path, size: int) -> Iterator["Environment | EtcdDatabase"]:
    """Open a snapshot or data file of pykvd or etcd to read; raises RestoreError if corrupt."""
    if is_etcd(path):
        with opened_etcd(path) as database:
            yield database
    else:
        with opened(path, size, readonly=True) as environment:
            yield environment


@contextmanager
def opened_etcd(path: Path) -> Iterator["EtcdDatabase"]:
    """Open a snapshot or database of etcd; corruption found while it is open raises RestoreError.

    A database that a running etcd uses is refused too, because etcd overwrites its free pages.
    """
    from pykvd.store.etcdfiles.database import EtcdDatabase  # noqa: PLC0415 - imports much of the server

    with path.open("rb") as file:
        try:
            flock(file, LOCK_SH | LOCK_NB)
        except BlockingIOError:
            raise RestoreError(
                f"{path} is in use by a running etcd: stop it, or take a snapshot of it with "
                "`pykvctl snapshot save`"
            ) from None
        try:
            database = EtcdDatabase(path)
            try:
                yield database
            finally:
                database.close()
        except BoltError as error:
            raise RestoreError(f"{path} is corrupt: {error}\n{_WAY_OUT}") from None


def revision_of(environment: StoreFile) -> int:
    """The newest revision of a store."""
    return max(environment.newest() >> MAIN_SHIFT, _compacted(environment), 1)


def _compacted(environment: StoreFile) -> int:
    """The oldest revision that can be read; -1 before the first compaction."""
    return int(dict(environment.table(META_TABLE)).get(COMPACT_KEY, b"-1"))


def _count_keys(environment: StoreFile) -> int:
    live: set[bytes] = set()
    for record_id, framed in environment.scan(0, environment.newest()):
        if record_id & TOMBSTONE:
            live.discard(key_of(framed))
        else:
            live.add(key_of(framed))
    return len(live)

"""Opens a member's directory (`datadir.directory`), or bootstraps a member in an empty one."""

import shutil
import struct
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path

import lmdb
from google.protobuf.message import DecodeError

from pykvd.common import memory
from pykvd.common.corruption import DamagedError
from pykvd.common.logs.progress import Progress
from pykvd.common.system import check_machine
from pykvd.raft import ConfState, HardState
from pykvd.store.datadir.agreement import MismatchError, StoreFacts, check_together
from pykvd.store.datadir.directory import Directory, State
from pykvd.store.datadir.disk_errors import system_errors
from pykvd.store.datadir.founding import (
    APPLIED,
    BOOTSTRAP_ENTRY,
    CLUSTER,
    CLUSTER_KEY,
    CONF_STATE_KEY,
    INSTALLED_KEY,
    Bootstrap,
    Identity,
    fill,
)
from pykvd.store.mvcc.backend.backend import Backend
from pykvd.store.mvcc.backend.environment import Environment, check_lmdb, latest, leftovers
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.loading import Loaded
from pykvd.store.mvcc.store import Store
from pykvd.store.mvcc.tables import (
    APPLIED_KEY,
    FORMAT_KEY,
    META_TABLE,
    SNAPSHOT_KEY,
)
from pykvd.store.wal import (
    SEGMENT_BYTES,
    DataDirLock,
    Replay,
    ReplayError,
    Snapshot,
    Wal,
    WalNotFound,
)
from pykvd.store.wal.filesystem import FileSystem


class StorageMismatchError(DamagedError):
    """The log and the store of a directory do not belong together; the text has the details."""


@dataclass(slots=True)
class Storage:
    """A member's open data directory: its lock, its log and its store.

    `replay` is the log after `applied`, an (index, term).
    """

    lock: DataDirLock
    identity: Identity
    wal: Wal
    replay: Replay
    store: Store
    backend: Backend
    conf_state: ConfState
    hard_state: HardState
    applied: tuple[int, int]
    fresh: bool
    scratch: Path
    """A directory for temporary files, on the same disk."""

    def close(self) -> None:
        """Close the files and unlock the directory, if no node has taken them over."""
        self.wal.close()
        self.backend.close()
        self.lock.release()


def open_storage(
    data_dir: Path,
    wal_dir: Path | None,
    *,
    bootstrap: Bootstrap | None,
    sync: bool,
    post: Callable[[Callable[[], object]], object],
    on_failure: Callable[[BaseException], None],
    log_files: FileSystem | None = None,
    segment_bytes: int = SEGMENT_BYTES,
    make_backend: Callable[..., Backend] = Backend,
) -> Storage:
    """Open the directory; `bootstrap` is written to an empty one first.

    The simulation passes its own disk and store thread as `log_files` and `make_backend`. Raises
    DataDirLockedError if another process uses the directory, WalDamaged or StoreDamagedError for a
    corrupt log or store, StorageMismatchError if a part is missing or does not fit the other, and
    NewerFormatError. Nothing has been changed then.
    """
    check_machine()
    check_lmdb()
    named = Directory.of(data_dir, wal_dir)
    directory = replace(named, log_files=log_files) if log_files else named
    directory.protect()
    with ExitStack() as undo:
        lock = undo.enter_context(DataDirLock(directory.member))
        directory.lock_log(lock)
        condition = directory.examine()
        if condition.state is State.BROKEN:
            raise StorageMismatchError(condition.reason)
        fresh = condition.state is State.EMPTY
        if fresh:
            if bootstrap is None:
                raise WalNotFound(f"{directory.wal} holds no log")
            with system_errors(directory.db):
                fill(directory, bootstrap, segment_bytes=segment_bytes, sync=sync)
            directory.lock_log(lock)
        directory.complete()
        directory.clear()
        file = _store_file(directory)
        loaded = Loaded()
        with reading(file):
            # Reading the file checks all of the store. Do so before LMDB opens the file, and before
            # opening the log may truncate the log.
            loaded.read(file, progress=Progress("reading the store", "records"))
            environment = Environment.open_latest(directory.db, sync=sync)
            backend = make_backend(environment, post=post, on_failure=on_failure)
            undo.callback(backend.close)
            meta = dict(backend.table(META_TABLE))
            store = Store(backend)
            store.adopt(loaded)
            facts = _facts(meta)
            applied, conf_state = state_of(meta)
        wal, replay = _open_log(
            directory, file.parent, facts, segment_bytes=segment_bytes, sync=sync
        )
        undo.callback(wal.close)
        identity = Identity.decode(replay.metadata)
        if CLUSTER_KEY not in meta:
            backend.set(META_TABLE, CLUSTER_KEY, CLUSTER.pack(identity.cluster_id))
        for key in (FORMAT_KEY, SNAPSHOT_KEY):
            if key not in meta:
                backend.set(META_TABLE, key, b"1")
        follow_store(wal, replay, applied)
        state = replay.hard_state
        undo.pop_all()
    return Storage(
        lock=lock,
        identity=identity,
        wal=wal,
        replay=replay,
        store=store,
        backend=backend,
        conf_state=conf_state,
        hard_state=HardState(state.term, state.vote, state.commit) if state else HardState(),
        applied=applied,
        fresh=fresh,
        scratch=directory.member,
    )


def _store_file(directory: Directory) -> Path:
    """The data file of the store. Raises StoreDamagedError."""
    newest = latest(directory.db)
    assert newest, "the directory was examined"
    file = newest / "data.mdb"
    with suppress(FileNotFoundError, NotADirectoryError):
        # Let `stat` raise a permission error, which `is_file` may report as a missing file.
        file.stat()
    if not file.is_file():
        raise StoreDamagedError(file, -1, "the file is missing")
    return file


@contextmanager
def reading(file: Path) -> Iterator[None]:
    """Raise StoreDamagedError if the content of a store's file cannot be understood.

    What the system refuses, such as rights or descriptors, raises OSError.
    """
    try:
        with system_errors(file):
            yield
    except (lmdb.Error, DecodeError, struct.error, LookupError, TypeError, ValueError) as error:
        if memory.is_shortage(error):
            raise
        reason = f"its content cannot be read: {type(error).__name__}: {error}"
        raise StoreDamagedError(file, -1, reason) from error


def _facts(meta: dict[bytes, bytes]) -> StoreFacts:
    """Extract from a store's table `meta` the facts that are checked against the log."""
    cluster = meta.get(CLUSTER_KEY)
    installed = meta.get(INSTALLED_KEY)
    return StoreFacts(
        applied=APPLIED.unpack(meta[APPLIED_KEY]),
        bootstrap_entry=BOOTSTRAP_ENTRY,
        installed=APPLIED.unpack(installed) if installed else None,
        cluster_id=CLUSTER.unpack(cluster)[0] if cluster else None,
        # Version 0.1.0 did not record that it had received a store from another member.
        may_be_received=not cluster and len(ConfState.decode(meta[CONF_STATE_KEY]).members()) > 1,
    )


def _open_log(
    directory: Directory, store: Path, facts: StoreFacts, *, segment_bytes: int, sync: bool
) -> tuple[Wal, Replay]:
    """Open the log, if it belongs to the `store`; the stores beside that are then removed."""

    def check(replay: Replay) -> None:
        if not replay.metadata:
            raise ReplayError("the log does not say which member it is of")
        check_together(replay, Identity.decode(replay.metadata).cluster_id, facts)
        # Remove them now, because a full disk may need their space for opening the log.
        for path in leftovers(store):
            shutil.rmtree(path)

    try:
        return Wal.open(
            directory.wal,
            segment_bytes=segment_bytes,
            sync=sync,
            filesystem=directory.log_files,
            check=check,
        )
    except MismatchError as error:
        raise StorageMismatchError(
            f"{directory.wal} and {directory.db} do not belong together: {error}"
        ) from None


def received_meta(index: int, term: int, cluster_id: int) -> dict[tuple[str, bytes], bytes | None]:
    """Return the `meta` entries with which this member adopts a store from another member."""
    return {
        (META_TABLE, INSTALLED_KEY): APPLIED.pack(index, term),
        (META_TABLE, CLUSTER_KEY): CLUSTER.pack(cluster_id),
    }


def follow_store(wal: Wal, replay: Replay, applied: tuple[int, int]) -> None:
    """Add a snapshot record to the log if it lacks the store's last applied (index, term).

    That is after a crash between installing a snapshot and marking the log. The log's later entries
    are from a replaced leader and must not be taken for those that the store has applied.
    """
    index, term = applied
    position = index - replay.snapshot.index - 1
    if position < 0:
        return
    if position < len(replay.entries) and replay.entries[position].term == term:
        return
    snapshot = Snapshot(index, term)
    wal.commit([snapshot])
    replay.feed(snapshot)


def state_of(meta: Mapping[bytes, bytes]) -> tuple[tuple[int, int], ConfState]:
    """Read a store's table `meta`: applied (index, term) and configuration."""
    index, term = APPLIED.unpack(meta[APPLIED_KEY])
    return (index, term), ConfState.decode(meta[CONF_STATE_KEY])

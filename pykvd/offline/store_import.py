"""Fills a new store from a database of etcd, or from the directory of a stopped etcd."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from pykvd.common.files import layout
from pykvd.common.files.oserrors import opening
from pykvd.offline.new_root import enable_auth
from pykvd.offline.reporting import Progress, RestoreReport
from pykvd.offline.snapshot_file import (
    RestoreError,
    opened_etcd,
)
from pykvd.offline.v2_import import V2Counts, V2ImportError, import_v2
from pykvd.store.auth.store import ENABLED
from pykvd.store.datadir.founding import APPLIED
from pykvd.store.etcdfiles.conversion import fill_store
from pykvd.store.etcdfiles.database import EtcdDatabase
from pykvd.store.etcdfiles.log import LogError, LogTail, read_tail
from pykvd.store.etcdfiles.replay import replay
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.tables import APPLIED_KEY, AUTH_TABLE, META_TABLE

#: The file, in the current directory, for root's password if a conversion turns v3 auth on.
_PASSWORD_FILE = "v3-root.password"  # noqa: S105 - a file's name
_WAY_OUT = (
    "way out: use the data directory of another member, or only what the database holds: "
    "`pykvctl snapshot restore {database} --skip-hash-check`"
)


def fill_from_database(file: Path, size: int, directory: Path, progress: Progress) -> None:
    """Make the store in `directory` from a file with `size` bytes. Raises RestoreError, OSError."""
    with opened_etcd(file) as database:
        _copy(database, size, directory, progress)


def fill_from_member(
    data_dir: Path,
    wal_dir: Path | None,
    directory: Path,
    progress: Progress,
    report: RestoreReport,
    warn: Callable[[str], object],
    *,
    skip_v2: bool = False,
    alone: bool = True,
) -> None:
    """Make the store in `directory` from a stopped etcd's database and newer log entries.

    Entries that the member did not know were committed are applied too: another member may have
    acknowledged them. v2 keys are converted unless `skip_v2`; `alone` says that the new cluster has
    one member. If etcd had only v2 auth, v3 auth is turned on, and `warn` gets a text that says so.
    Raises RestoreError, OSError.
    """
    snap = data_dir / "member" / "snap"
    wal = wal_dir or data_dir / "member" / "wal"
    file = snap / "db"
    _check_kind(data_dir, file)
    with opened_etcd(file) as database:
        # etcd 3.6 and newer, which record their storage version, have no v2 API.
        skip_v2 = skip_v2 or bool(database.storage_version)
        tail = _read_log(wal, database, file)
        is_followed = tail.start == index_of(database)
        if is_followed:
            _copy(database, file.stat().st_size, directory, progress)
    if not is_followed:
        # etcd crashed after it had received a snapshot from the leader, but before that snapshot
        # replaced its database. So the log continues the snapshot's file.
        start = tail.start
        file = snap / f"{tail.start:016x}.snap.db"
        if not file.is_file():
            raise RestoreError(f"{wal} continues after entry {start}, for which {file} is missing")
        with opened_etcd(file) as database:
            tail = _read_log(wal, database, file)
            _copy(database, file.stat().st_size, directory, progress)
    changes = replay(directory, tail.entries)
    report(
        "applied the log beyond the database",
        database=str(file),
        database_index=tail.start,
        last_term=tail.term,
        last_index=tail.last,
        changes=changes,
        not_known_to_be_committed=tail.last - max(tail.commit, tail.start),
    )
    if not skip_v2 and _add_v2(snap, wal, tail, directory, report, alone=alone).auth_is_on:
        _protect_v2(directory, warn, alone=alone)


def _add_v2(
    snap: Path, wal: Path, tail: LogTail, directory: Path, report: RestoreReport, *, alone: bool
) -> V2Counts:
    try:
        counts = import_v2(snap, wal, tail, directory, alone=alone)
    except V2ImportError as error:
        raise RestoreError(
            f"the keys of the v2 API cannot be converted: {error}\n"
            "way out: use the data directory of another member, or leave them behind with --skip-v2"
        ) from None
    if any(counts):
        report("converted the v2 data: start the server with --enable-v2", **counts._asdict())
    return counts


def _protect_v2(directory: Path, warn: Callable[[str], object], *, alone: bool) -> None:
    """Turn v3 auth on if it is off, because the v2 keys and users are v3 keys now."""
    file = Path(_PASSWORD_FILE).absolute()
    with closing(Environment(directory)) as store:
        if dict(store.table(AUTH_TABLE)).get(ENABLED) == b"1":
            return
        enable_auth(store, file)
    text = (
        "etcd had only v2 auth, which protects nothing here without v3 auth. So v3 auth is on now, "
        f"and v3 clients must log in; root's password is in {file}"
    )
    if not alone:
        text += ". Copy that file into the current directory of each other member's restore"
    warn(text)


def index_of(database: EtcdDatabase) -> int:
    """The index of the last log entry that etcd has applied to a database."""
    index: int = APPLIED.unpack(dict(database.table(META_TABLE))[APPLIED_KEY])[0]
    return index


def _copy(database: EtcdDatabase, size: int, directory: Path, progress: Progress) -> None:
    fill_store(database, directory, lambda done: progress(min(done, size - 1), size))
    progress(size, size)


def _read_log(wal: Path, database: EtcdDatabase, file: Path) -> LogTail:
    try:
        return read_tail(wal, index_of(database))
    except LogError as error:
        raise RestoreError(f"{error}\n{_WAY_OUT.format(database=file)}") from None
    except (FileNotFoundError, NotADirectoryError) as error:
        raise RestoreError(f"{opening(error)}; where is its log? (--from-wal-dir)") from None


def _check_kind(data_dir: Path, database: Path) -> None:
    if database.is_file():
        return
    if (data_dir / layout.MEMBER / layout.STORE).is_dir():
        raise RestoreError(f"{data_dir} is a data directory of pykvd: a server can start on it")
    raise RestoreError(f"{data_dir} is not a data directory of etcd: it has no member/snap/db")

"""Saves what is intact in a corrupt store as a snapshot, and lists what is not.

The snapshot has the newest value of each key, the leases, users, roles and quotas. It has no
earlier revisions, because a client could not tell a history with holes from a whole one.
"""

import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

import lmdb
from google.protobuf.message import DecodeError

from pykvd.common import formats
from pykvd.common.files.oserrors import reason
from pykvd.common.formats import NewerFormatError
from pykvd.common.gotext.quoting import quote
from pykvd.offline.convert import appearing
from pykvd.offline.new_root import enable_auth
from pykvd.offline.snapshot_file import RestoreError, parts_of
from pykvd.offline.store_check import parse_strictly
from pykvd.raft import ConfState
from pykvd.store.auth.store import ENABLED
from pykvd.store.datadir.founding import APPLIED, BOOTSTRAP_ENTRY, CONF_STATE_KEY
from pykvd.store.etcdfiles.database import is_etcd
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.integrity.running_crc import Digest
from pykvd.store.mvcc.integrity.salvage_reader import Remnant, SalvageReader
from pykvd.store.mvcc.integrity.store_checksum import NO_DIGEST
from pykvd.store.mvcc.integrity.verify import NEVER, check_format
from pykvd.store.mvcc.record import ID_BYTES, MAIN_SHIFT, TOMBSTONE, key_of
from pykvd.store.mvcc.record_parsing import parse
from pykvd.store.mvcc.tables import (
    APPLIED_KEY,
    AUTH_TABLE,
    COMPACT_KEY,
    DIGEST_KEY,
    FORMAT_KEY,
    LEASE_ID,
    LEASE_TABLE,
    META_TABLE,
    QUOTA_KEY,
    ROLE_TABLE,
    SHORT_TTL,
    SNAPSHOT_KEY,
    USER_TABLE,
    LeaseRow,
)

_COMMIT_BYTES = 16 << 20
_AUTH_TABLES = (AUTH_TABLE, USER_TABLE, ROLE_TABLE)
_KEEP_NEWEST = (
    "INSERT INTO pairs VALUES (?, ?, ?) ON CONFLICT (key) DO UPDATE "
    "SET id = excluded.id, record = excluded.record WHERE excluded.id > id"
)
_OLDER = "a key that was changed there may be missing, have an earlier value, or be back"


@dataclass
class Salvaged:
    """The result of a salvage: what the snapshot has, and in `losses` a line for each loss."""

    revision: int = 1
    keys: int = 0
    losses: list[str] = field(default_factory=list)


def salvage(source: Path, target: Path) -> Salvaged:
    """Write the snapshot `target` from a data file or snapshot of pykvd. Raises RestoreError.

    If the users are lost and auth may have been on, root's new password is in `<target>.password`.
    """
    if os.path.lexists(target):
        raise RestoreError(f"{target} exists")
    try:
        with source.open("rb") as file:
            if is_etcd(source):
                raise RestoreError(f"{source} is a file of etcd, which has no checksums")
            remains = SalvageReader(source, file.fileno(), parts_of(file)[0])
            check_format(source, (), remains.tables.get(META_TABLE, {}).get(FORMAT_KEY))
            with (
                appearing(target) as part,
                closing(sqlite3.connect(part.with_name("pairs.sqlite"))) as pairs,
                closing(Environment(part.parent, sync=False, page_size=remains.page_size)) as store,
            ):
                return _Salvage(remains, pairs, store).run(Path(f"{target}.password"))
    except StoreDamagedError as error:
        raise RestoreError(f"nothing can be read from {source}: {error.reason}") from None
    except OSError as error:
        raise RestoreError(f"open {source}: {reason(error)}") from None
    except NewerFormatError as error:
        raise RestoreError(str(error)) from None
    except (sqlite3.Error, lmdb.Error) as error:
        raise RestoreError(f"write {target}: {error}") from None


class _Salvage:
    """Copies the newest intact record of each key from a corrupt store to a new store.

    The records are sorted out in the SQLite database `pairs`, because they may not fit in memory.
    """

    def __init__(
        self, remains: SalvageReader, pairs: sqlite3.Connection, store: Environment
    ) -> None:
        self._remains = remains
        self._pairs = pairs
        self._store = store
        self._meta = remains.tables.get(META_TABLE, {})
        self._result = Salvaged()
        self._lose = self._result.losses.append

    def run(self, password_file: Path) -> Salvaged:
        self._pairs.executescript(
            "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF;"
            "CREATE TABLE pairs (key BLOB PRIMARY KEY, id BLOB, record BLOB)"
        )
        if self._remains.may_be_older:
            self._lose("the head of the file is damaged: the last commit may be missing")
        self._write_tables()
        self._write_auth(password_file)
        self._pairs.executemany(_KEEP_NEWEST, self._rows())
        self._write_records()
        digest = self._meta.get(DIGEST_KEY, b"")
        compacted = self._meta.get(COMPACT_KEY, b"")
        self._result.revision = max(
            self._result.revision,
            Digest.decode(digest).newest.revision if len(digest) == len(NO_DIGEST) else 1,
            int(compacted[:20]) if compacted.isdigit() else 1,
        )
        self._store.write([], [], {(META_TABLE, COMPACT_KEY): b"%d" % self._result.revision})
        return self._result

    def _write_tables(self) -> None:
        tables = self._remains.tables
        number = self._meta.get(FORMAT_KEY, b"1")
        if META_TABLE not in tables:
            self._lose("the quotas of prefixes, if there were any, are lost")
            number = b"%d" % formats.STORE
        if not self._remains.tables_checked:
            self._lose("leases, users and roles cannot be checked: their checksums are lost")
        meta = {key: value for key, value in self._meta.items() if key.startswith(QUOTA_KEY)}
        meta |= {FORMAT_KEY: number, SNAPSHOT_KEY: number, CONF_STATE_KEY: ConfState().encode()}
        kept = {
            META_TABLE: meta | {APPLIED_KEY: APPLIED.pack(*BOOTSTRAP_ENTRY)},
            LEASE_TABLE: tables.get(LEASE_TABLE, {}),
        }
        if LEASE_TABLE not in tables:
            self._lose(f"the leases are lost: keys that had one get {SHORT_TTL} s")
        self._write(kept)

    def _write_auth(self, password_file: Path) -> None:
        tables = self._remains.tables
        # Keep all users and roles or none: a part of them could lock everyone out, or let the
        # wrong user in.
        if all(name in tables for name in _AUTH_TABLES):
            self._write({name: tables[name] for name in _AUTH_TABLES})
        elif AUTH_TABLE in tables and ENABLED not in tables[AUTH_TABLE]:
            self._lose("users and roles are lost; auth was off, and stays off")
        else:
            enable_auth(self._store, password_file)
            self._lose(
                f"users and roles are lost; auth is on, and root's password is in {password_file}"
            )

    def _write(self, tables: dict[str, dict[bytes, bytes]]) -> None:
        entries = {(name, key): value for name in tables for key, value in tables[name].items()}
        self._store.write([], [], entries)

    def _rows(self) -> Iterator[tuple[bytes, bytes, bytes | None]]:
        """Yield the key, ID and bytes of each record; the bytes are None if it is damaged."""
        unchecked = 0
        for record in self._remains.records():
            key, is_sound = _examined(record)
            if is_sound:
                if record.intact is None:
                    unchecked += 1
                self._result.revision = max(self._result.revision, record.id >> MAIN_SHIFT)
            else:
                name = f"reads as key {quote(os.fsdecode(key))}" if key else "has no readable key"
                self._lose(f"a change of revision {record.id >> MAIN_SHIFT} is damaged; it {name}")
            if key:
                yield key, record.id.to_bytes(ID_BYTES), record.framed if is_sound else None
        self._note_gaps()
        if unchecked and not self._remains.matches_checksum:
            self._lose(
                f"{unchecked} records of an older format have no checksums of their own: they are "
                "kept, and any of them may be wrong"
            )

    def _note_gaps(self) -> None:
        for low, high in sorted(self._remains.gaps):
            last = "the last" if high == NEVER else high >> MAIN_SHIFT
            first = max(low >> MAIN_SHIFT, 1)
            self._lose(f"changes between revision {first} and {last} may be lost: {_OLDER}")

    def _write_records(self) -> None:
        leases = set(self._remains.tables.get(LEASE_TABLE, ()))
        batch: list[tuple[int, bytes]] = []
        size = previous = 0
        for key, stored_id, framed in self._pairs.execute("SELECT * FROM pairs ORDER BY id"):
            record_id = int.from_bytes(stored_id)
            if framed is None or record_id == previous:
                self._lose(f"key {quote(os.fsdecode(key))} is left out: its last change is damaged")
            elif not record_id & TOMBSTONE:
                self._keep_lease(parse(framed).lease, leases)
                batch.append((previous := record_id, framed))
                self._result.keys += 1
                if (size := size + len(framed)) >= _COMMIT_BYTES:
                    self._store.write(batch, [], {})
                    batch = []
                    size = 0
        self._store.write(batch, [], {})

    def _keep_lease(self, lease: int, leases: set[bytes]) -> None:
        """Give a key whose lease is lost a short lease; without one the key would stay for ever."""
        if lease and (key := LEASE_ID.pack(lease)) not in leases:
            leases.add(key)
            self._store.write([], [], {(LEASE_TABLE, key): LeaseRow(SHORT_TTL).encode()})


def _examined(record: Remnant) -> tuple[bytes, bool]:
    """A record's key, empty if it is unreadable, and whether the record looks intact."""
    key = b""
    try:
        key = key_of(record.framed)
        pair = parse_strictly(record.framed)
    except (ValueError, IndexError, DecodeError):
        return key[:200], False
    revision = 0 if record.id & TOMBSTONE else record.id >> MAIN_SHIFT
    return key, record.intact is not False and pair.mod_revision == revision

"""Converts etcd's database to a pykvd store and back, in bounded memory.

Records are copied byte by byte, so that revisions, versions and HashKV stay the same.
"""

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from struct import Struct
from typing import BinaryIO

from pykvd.common.levels import Level
from pykvd.common.pacing import Pacer
from pykvd.pb.auth_pb2 import Role, User
from pykvd.pb.etcd_files_pb2 import Lease
from pykvd.pb.rpc_pb2 import AlarmMember
from pykvd.raft import ConfState
from pykvd.store.auth.store import ENABLED, REVISION
from pykvd.store.datadir.founding import APPLIED, CONF_STATE_KEY
from pykvd.store.etcdfiles.bolt.writer import PAGE_BYTES, BoltWriter
from pykvd.store.etcdfiles.database import EtcdDatabase
from pykvd.store.membership import Member
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.hash import record_key
from pykvd.store.mvcc.record import MAIN_SHIFT, body_of
from pykvd.store.mvcc.tables import (
    ALARM,
    ALARM_TABLE,
    APPLIED_KEY,
    AUTH_TABLE,
    COMPACT_KEY,
    FORMAT_KEY,
    LEASE_ID,
    LEASE_TABLE,
    MEMBER_TABLE,
    META_TABLE,
    REMOVED_TABLE,
    ROLE_TABLE,
    SNAPSHOT_KEY,
    USER_TABLE,
    LeaseRow,
)

Progress = Callable[[int], object]
"""Called with the number of bytes of records copied so far."""

Entry = tuple[bytes, bytes]

QUOTAS_LEFT_OUT = "the quotas of prefixes are left out: etcd's format has none"
#: The conversion commits an LMDB transaction after this many bytes of records.
_COMMIT_BYTES = 8 << 20
#: The store's file is reopened after this many bytes: LMDB maps it, and the pages read would count
#: as memory of the process.
_HELD_BYTES = 64 << 20
_LAST_ID = (1 << 96) - 1
_U64 = Struct(">Q")
_TABLES = (
    META_TABLE,
    LEASE_TABLE,
    ALARM_TABLE,
    MEMBER_TABLE,
    REMOVED_TABLE,
    AUTH_TABLE,
    USER_TABLE,
    ROLE_TABLE,
)


def fill_store(database: EtcdDatabase, directory: Path, progress: Progress) -> None:
    """Copy etcd's database to a new pykvd store in `directory`; the caller syncs the store.

    Raises BoltError for corruption, OSError and lmdb.Error if it cannot be written.
    """
    # With etcd's page size the data need about the quota that they needed in etcd.
    environment = Environment(directory, sync=False, page_size=PAGE_BYTES)
    try:
        for table in _TABLES:
            entries: dict[tuple[str, bytes], bytes | None] = {
                (table, key): value for key, value in database.table(table)
            }
            environment.write([], [], entries)
        # Begin with the first format in which each record has a checksum of its own.
        number = b"%d" % Level.V0_4
        environment.write([], [], {(META_TABLE, key): number for key in (FORMAT_KEY, SNAPSHOT_KEY)})
        batch: list[tuple[int, bytes]] = []
        size = copied = 0
        for record in database.scan(0, _LAST_ID):
            batch.append(record)
            size += len(record[1])
            if size > _COMMIT_BYTES:
                environment.write(batch, [], {})
                copied += size
                progress(copied)
                batch = []
                size = 0
        environment.write(batch, [], {})
    finally:
        environment.close()


def write_database(
    store: Path,
    file: BinaryIO,
    progress: Progress,
    page_size: int = PAGE_BYTES,
    pacer: Pacer | None = None,
) -> None:
    """Write a store, its directory or its data file, to an empty file as etcd's database."""
    environment = Environment(store, readonly=True)
    try:
        tables = {name: dict(environment.table(name)) for name in _TABLES}
    finally:
        environment.close()
    writer = BoltWriter(file, page_size, pacer)
    writer.write_bucket(b"key", _records(store, progress))
    for bucket, convert in _BUCKETS.items():
        writer.write_bucket(bucket, sorted(convert(tables)))
    writer.finish()


def _records(store: Path, progress: Progress) -> Iterator[Entry]:
    following: int | None = 0
    copied = 0
    while following is not None:
        first, following = following, None
        environment = Environment(store, readonly=True)
        read = 0
        try:
            for record_id, framed in environment.scan(first, _LAST_ID):
                yield record_key(record_id), body_of(framed)
                read += len(framed)
                if read > _HELD_BYTES:
                    following = record_id + 1
                    break
        finally:
            environment.close()
        copied += read
        progress(copied)


Tables = dict[str, dict[bytes, bytes]]


def _meta(tables: Tables) -> Iterator[Entry]:
    meta = tables[META_TABLE]
    index, term = APPLIED.unpack(meta[APPLIED_KEY])
    if index:
        yield b"consistent_index", _U64.pack(index)
        # The presence of the key `term` identifies the format of etcd 3.5, which etcd 3.6 and newer
        # upgrade to theirs.
        yield b"term", _U64.pack(term)
    if COMPACT_KEY in meta:
        revision = record_key(int(meta[COMPACT_KEY]) << MAIN_SHIFT)
        yield b"scheduledCompactRev", revision
        yield b"finishedCompactRev", revision
    state = ConfState.decode(meta[CONF_STATE_KEY]) if CONF_STATE_KEY in meta else ConfState()
    if state.voters:
        yield b"confState", json.dumps(state._asdict(), separators=(",", ":")).encode()


def _leases(tables: Tables) -> Iterator[Entry]:
    # Leave out a lease's remaining time. Without lease checkpoints, which are off by default, etcd
    # never clears that time: each renewal would confirm the whole TTL, but give only the remaining
    # time.
    for key, value in tables[LEASE_TABLE].items():
        lease = Lease(id=LEASE_ID.unpack(key)[0], ttl=LeaseRow.decode(value).ttl)
        yield key, lease.SerializeToString()


def _alarms(tables: Tables) -> Iterator[Entry]:
    for key in tables[ALARM_TABLE]:
        member_id, alarm = ALARM.unpack(key)
        yield AlarmMember(memberID=member_id, alarm=alarm).SerializeToString(), b""


def _auth(tables: Tables) -> Iterator[Entry]:
    auth = tables[AUTH_TABLE]
    yield b"authEnabled", b"\x01" if auth.get(ENABLED) == b"1" else b"\x00"
    yield b"authRevision", _U64.pack(int(auth.get(REVISION, b"1")))


def _members(tables: Tables) -> Iterator[Entry]:
    for value in tables[MEMBER_TABLE].values():
        member = Member.decode(value)
        fields = {
            "id": member.id,
            "peerURLs": member.peer_urls,
            "isLearner": member.is_learner,
            "name": member.name,
            "clientURLs": member.client_urls,
        }
        yield b"%x" % member.id, json.dumps(fields, separators=(",", ":")).encode()


_BUCKETS: dict[bytes, Callable[[Tables], Iterator[Entry]]] = {
    b"meta": _meta,
    b"lease": _leases,
    b"alarm": _alarms,
    b"auth": _auth,
    b"authUsers": lambda tables: (
        (User.FromString(v).name, v) for v in tables[USER_TABLE].values()
    ),
    b"authRoles": lambda tables: (
        (Role.FromString(v).name, v) for v in tables[ROLE_TABLE].values()
    ),
    b"members": _members,
    b"members_removed": lambda tables: (
        (b"%x" % int.from_bytes(key, "big"), b"removed") for key in tables[REMOVED_TABLE]
    ),
    # Leave the bucket `cluster` empty: etcd determines the cluster's version anew if it is missing.
    b"cluster": lambda _: iter(()),
}

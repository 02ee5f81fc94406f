"""Reads etcd's database file with the interface of a pykvd store.

etcd keeps the same records under other keys (`mvcc.hash.record_key`), and its small tables with
other names and encodings. The versions of the cluster and of the storage have no equivalent here
and are left out.
"""

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from struct import Struct, error
from typing import TYPE_CHECKING

import google_crc32c
from google.protobuf.message import DecodeError

from pykvd.common.etcd.protowire import KEY_VALUE, delimited
from pykvd.pb.auth_pb2 import Role, User
from pykvd.pb.etcd_files_pb2 import Lease
from pykvd.pb.kv_pb2 import KeyValue
from pykvd.pb.rpc_pb2 import AlarmMember
from pykvd.raft import ConfState
from pykvd.store.auth.store import ENABLED, REVISION, entry_key
from pykvd.store.datadir.founding import APPLIED, CONF_STATE_KEY
from pykvd.store.etcdfiles.bolt.pages import BoltError
from pykvd.store.etcdfiles.bolt.reader import Bucket, is_etcd, open_map, open_root
from pykvd.store.membership import Member
from pykvd.store.mvcc.hash import record_key
from pykvd.store.mvcc.record import FLAGS, FRESH, LEASED, MAIN_SHIFT, SUB_SHIFT, TOMBSTONE
from pykvd.store.mvcc.tables import (
    ALARM,
    ALARM_TABLE,
    APPLIED_KEY,
    AUTH_TABLE,
    COMPACT_KEY,
    LEASE_ID,
    LEASE_TABLE,
    MEMBER_TABLE,
    META_TABLE,
    REMOVED_TABLE,
    ROLE_TABLE,
    USER_TABLE,
    LeaseRow,
)

if TYPE_CHECKING:
    from mmap import mmap

__all__ = ["EtcdDatabase", "is_etcd"]

Entry = tuple[bytes, bytes]

#: A record's key in etcd's database: the main revision and the sub-revision. A tombstone's key has
#: a `t` after them.
_RECORD_KEY = Struct(">QxQ")
_TOMBSTONE_KEY_BYTES = _RECORD_KEY.size + 1
_U64 = Struct(">Q")
_MAIN_MAX = (1 << 63) - 1
_SUB_MAX = (1 << MAIN_SHIFT - SUB_SHIFT) - 1


class EtcdDatabase:
    """Reads etcd's database or snapshot file; every method raises BoltError for corruption."""

    def __init__(self, path: Path) -> None:
        self._data = open_map(path)
        try:
            self._buckets = _buckets(self._data)
        except BoltError:
            self.close()
            raise
        self._readers: dict[str, Callable[[], Iterator[Entry]]] = {
            META_TABLE: self._meta,
            LEASE_TABLE: self._leases,
            ALARM_TABLE: self._alarms,
            MEMBER_TABLE: self._members,
            REMOVED_TABLE: self._removed,
            AUTH_TABLE: self._auth,
            USER_TABLE: lambda: self._named(b"authUsers", User),
            ROLE_TABLE: lambda: self._named(b"authRoles", Role),
        }

    def scan(self, first: int, last: int) -> Iterator[tuple[int, bytes]]:
        """Records with `first <= id <= last`, ascending, in pykvd's encoding."""
        unpack = _RECORD_KEY.unpack_from
        parse = KeyValue.FromString
        start = record_key(first & ~FLAGS)
        for key, value in self._buckets[b"key"].items(start):
            try:
                main, sub = unpack(key)
                kv = parse(value)
            except (error, DecodeError) as problem:
                raise BoltError(-1, f"record {key.hex()} cannot be parsed: {problem}") from None
            if main > _MAIN_MAX or sub > _SUB_MAX:
                raise BoltError(-1, f"record {key.hex()} has no possible revision")
            record_id: int = main << MAIN_SHIFT | sub << SUB_SHIFT
            if record_id > last:
                return
            if not value:
                # Skip the empty record that `etcdutl snapshot restore --bump-revision` leaves.
                continue
            if len(key) == _TOMBSTONE_KEY_BYTES:
                record_id |= TOMBSTONE
            elif kv.mod_revision != main:
                raise BoltError(-1, f"revision {main} holds a change of {kv.mod_revision}")
            else:
                if kv.version == 1:
                    record_id |= FRESH
                if kv.lease:
                    record_id |= LEASED
            yield record_id, delimited(KEY_VALUE, value)

    def newest(self) -> int:
        """The id of the newest record without its flags; 0 if there is no record."""
        key = self._buckets[b"key"].last()
        if key is None:
            return 0
        if len(key) not in (_RECORD_KEY.size, _TOMBSTONE_KEY_BYTES):
            raise BoltError(-1, f"record {key.hex()} has no possible revision")
        main, sub = _RECORD_KEY.unpack_from(key)
        return int(main << MAIN_SHIFT | sub << SUB_SHIFT)

    def table(self, name: str) -> list[Entry]:
        """All entries of the corresponding pykvd table, in key order."""
        if name not in self._readers:
            return []
        try:
            return sorted(self._readers[name]())
        except BoltError:
            raise
        except (error, DecodeError, ValueError, KeyError, TypeError) as problem:
            raise BoltError(-1, f"an entry for table {name} cannot be parsed: {problem}") from None

    def hash(self) -> int:
        """CRC-32C over all buckets, as `etcdutl snapshot status` computes it."""
        crc = 0
        for name, bucket in self._buckets.items():
            crc = google_crc32c.extend(crc, name)
            for key, value in bucket.items():
                crc = google_crc32c.extend(google_crc32c.extend(crc, key), value)
        return crc

    @property
    def storage_version(self) -> str:
        """The storage version that etcd 3.6 and newer record; empty for older ones."""
        return dict(self._items(b"meta")).get(b"storageVersion", b"").decode("utf-8", "replace")

    def close(self) -> None:
        """Close the file."""
        self._data.close()

    def _items(self, bucket: bytes) -> Iterator[Entry]:
        return self._buckets[bucket].items() if bucket in self._buckets else iter(())

    def _meta(self) -> Iterator[Entry]:
        found = dict(self._items(b"meta"))
        (index,) = _U64.unpack(found.get(b"consistent_index", bytes(8)))
        # Before etcd 3.5 only the log has the Raft term. Assume term 1 then, which is never too
        # high.
        (term,) = _U64.unpack(found.get(b"term", _U64.pack(min(index, 1))))
        yield APPLIED_KEY, APPLIED.pack(index, term)
        state = json.loads(found.get(b"confState", b"{}"))
        groups = {
            name: tuple(sorted(state.get(name) or ()))
            for name in ("voters", "learners", "voters_outgoing", "learners_next")
        }
        yield CONF_STATE_KEY, ConfState(**groups, auto_leave=bool(state.get("auto_leave"))).encode()
        # Count a compaction that is only scheduled too: etcd refuses older revisions from the start
        # of a compaction on.
        keys = (b"scheduledCompactRev", b"finishedCompactRev")
        compacted = max(_U64.unpack_from(found.get(key, bytes(8)))[0] for key in keys)
        if compacted:
            yield COMPACT_KEY, str(compacted).encode()

    def _leases(self) -> Iterator[Entry]:
        for _, value in self._items(b"lease"):
            lease = Lease.FromString(value)
            yield LEASE_ID.pack(lease.id), LeaseRow(lease.ttl, lease.remaining_ttl).encode()

    def _alarms(self) -> Iterator[Entry]:
        for key, _ in self._items(b"alarm"):
            alarm = AlarmMember.FromString(key)
            yield ALARM.pack(alarm.memberID, alarm.alarm), b""

    def _auth(self) -> Iterator[Entry]:
        found = dict(self._items(b"auth"))
        if found.get(b"authEnabled") == b"\x01":
            yield ENABLED, b"1"
        if b"authRevision" in found:
            yield REVISION, b"%d" % _U64.unpack(found[b"authRevision"])[0]

    def _named(self, bucket: bytes, kind: type[User] | type[Role]) -> Iterator[Entry]:
        for _, value in self._items(bucket):
            name = kind.FromString(value).name
            name.decode()
            yield entry_key(name), value

    def _members(self) -> Iterator[Entry]:
        for _, value in self._items(b"members"):
            fields = json.loads(value)
            member = Member(
                fields["id"],
                fields.get("name", ""),
                tuple(fields["peerURLs"]),
                tuple(fields.get("clientURLs") or ()),
                bool(fields.get("isLearner")),
            )
            yield member.key, member.encode()

    def _removed(self) -> Iterator[Entry]:
        for key, _ in self._items(b"members_removed"):
            yield int(key, 16).to_bytes(8, "big"), b""


def _buckets(data: "mmap") -> dict[bytes, Bucket]:
    found = dict(open_root(data).buckets())
    if b"key" not in found or b"meta" not in found:
        raise BoltError(-1, "it has no bucket `key`: another program's bbolt file")
    return found

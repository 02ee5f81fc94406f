"""Checks a data file record by record: their encoding, and the rules between records."""

import struct
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from struct import Struct
from typing import NamedTuple

import lmdb
from google.protobuf.message import DecodeError

from pykvd.common import memory
from pykvd.common.corruption import ANY_WAY_OUT
from pykvd.common.etcd.protowire import KEY_VALUE, read_varint
from pykvd.common.files.oserrors import reason
from pykvd.common.formats import NewerFormatError
from pykvd.offline.findings import Finding, Severity
from pykvd.offline.snapshot_file import RestoreError, opened_snapshot
from pykvd.pb.auth_pb2 import Role, User
from pykvd.pb.kv_pb2 import KeyValue
from pykvd.raft import ConfState
from pykvd.raft.errors import MessageDecodeError
from pykvd.store.auth.store import entry_key
from pykvd.store.datadir.founding import APPLIED, CONF_STATE_KEY
from pykvd.store.etcdfiles.database import is_etcd
from pykvd.store.membership import Member
from pykvd.store.mvcc.backend.store_file import StoreFile
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.integrity.running_crc import Digest, Recount
from pykvd.store.mvcc.integrity.verify import check_file, offset_of
from pykvd.store.mvcc.record import FRESH, ID_BYTES, LEASED, MAIN_SHIFT, TOMBSTONE, record_name
from pykvd.store.mvcc.record_parsing import parse
from pykvd.store.mvcc.tables import (
    ALARM,
    ALARM_TABLE,
    APPLIED_KEY,
    COMPACT_KEY,
    DIGEST_KEY,
    LEASE_ID,
    LEASE_TABLE,
    MEMBER_TABLE,
    META_TABLE,
    ROLE_TABLE,
    SMALL_TABLES,
    TIME_TABLE,
    USER_TABLE,
    LeaseRow,
)

#: A check of a store reports at most this many problems.
FINDINGS_MAX = 20

_TIME = Struct(">Q")


@dataclass
class StoreReport:
    """What a check has counted in a store, and the problems that it has found there."""

    revision: int = 1
    compact_revision: int = -1
    records: int = 0
    keys: int = 0
    leases: int = 0
    members: int = 0
    applied_index: int = 0
    applied_term: int = 0
    problems: list[tuple[int, str]] = field(default_factory=list)
    """Each problem's offset in the file in bytes, or -1 if that is unknown, and its text."""


class Problem(NamedTuple):
    """One problem in a store, with the affected record's bytes by which its offset is found."""

    text: str
    stored: bytes = b""


def check_store(file: Path) -> tuple[StoreReport, list[Finding]]:
    """Check a data file; first its pages, because LMDB trusts them and could crash.

    Raises OSError or MemoryError if it cannot be read, which says nothing about its content.
    """
    try:
        if not is_etcd(file):
            check_file(file)
        report = examine(file)
    except NewerFormatError as error:
        return StoreReport(), [Finding(Severity.NEWER, str(file), -1, str(error))]
    except StoreDamagedError as error:
        finding = Finding(Severity.DAMAGE, str(file), error.offset, error.reason, ANY_WAY_OUT)
        return StoreReport(), [finding]
    except (FileNotFoundError, NotADirectoryError, IsADirectoryError) as error:
        return StoreReport(), [Finding(Severity.DAMAGE, str(file), -1, reason(error), ANY_WAY_OUT)]
    except OSError:
        raise
    except Exception as error:  # damaged content can break any parser
        if memory.is_shortage(error):
            raise MemoryError from error
        report = StoreReport(problems=[(-1, f"reading it ends in an error: {error!r}")])
    return report, [
        Finding(Severity.DAMAGE, str(file), offset, text, ANY_WAY_OUT)
        for offset, text in report.problems
    ]


def examine(file: Path) -> StoreReport:
    """Check the records of a data file whose pages are sound."""
    report = StoreReport()
    try:
        with opened_snapshot(file) as environment:
            problems = _problems(environment, report)
            found = list(islice(problems, FINDINGS_MAX))
            if next(problems, None) is not None:
                found.append(Problem("and more of the kind"))
        report.problems = [(offset_of(file, each.stored), each.text) for each in found]
    except (RestoreError, lmdb.Error) as error:
        if isinstance(error.__context__, OSError):
            raise error.__context__ from None
        report.problems.append((-1, f"it is not a complete store: {error}"))
    return report


def _problems(environment: StoreFile, report: StoreReport) -> Iterator[Problem]:
    yield from map(Problem, _check_meta(environment, report))
    leases: set[int] = set()
    yield from map(Problem, _check_tables(environment, report, leases))
    chains = _Chains(report.compact_revision)
    meta = dict(environment.table(META_TABLE))
    recorded = meta.get(DIGEST_KEY)
    digest = Digest.decode(recorded) if recorded else Digest()
    recount = Recount(digest, report.compact_revision)
    record_id = 0
    for record_id, framed in environment.scan(0, (1 << 96) - 1):
        report.records += 1
        for text in chains.check(record_id, framed):
            yield Problem(text, record_id.to_bytes(ID_BYTES, "big") + framed)
        recount.add([record_id], [framed])
    report.keys = len(chains.live)
    report.revision = max(record_id >> MAIN_SHIFT, report.compact_revision, 1)
    for key, version in chains.live.items():
        if version.lease and version.lease not in leases:
            yield Problem(f"key {key!r} has lease {version.lease:x}, which does not exist")
    if difference := recount.difference:
        yield Problem(difference)


def _check_meta(environment: StoreFile, report: StoreReport) -> Iterator[str]:
    meta = dict(environment.table(META_TABLE))
    try:
        report.applied_index, report.applied_term = APPLIED.unpack(meta[APPLIED_KEY])
        if COMPACT_KEY in meta:
            report.compact_revision = int(meta[COMPACT_KEY])
        conf_state = ConfState.decode(meta[CONF_STATE_KEY])
    except (KeyError, ValueError, struct.error, MessageDecodeError) as error:
        yield f"table meta cannot be read: {error!r}"
        return
    known = {int.from_bytes(key, "big") for key, _ in environment.table(MEMBER_TABLE)}
    for member in conf_state.members():
        if member not in known:
            yield f"member {member:x} takes part in consensus, but is not in table member"


def _check_tables(environment: StoreFile, report: StoreReport, leases: set[int]) -> Iterator[str]:
    """Check the rows of all tables but the keys, and add the ID of each lease to `leases`."""

    def read_lease(key: bytes, value: bytes) -> None:
        LeaseRow.decode(value)
        leases.add(LEASE_ID.unpack(key)[0])

    def read_named(kind: type[User] | type[Role], key: bytes, value: bytes) -> None:
        if entry_key(kind.FromString(value).name) != key:
            raise ValueError("the stored name does not match the record's key")

    def read_member(key: bytes, value: bytes) -> None:
        if Member.decode(value).id != int.from_bytes(key, "big"):
            raise ValueError("the stored member does not match the record's key")

    readers: dict[str, Callable[[bytes, bytes], object]] = {
        LEASE_TABLE: read_lease,
        MEMBER_TABLE: read_member,
        ALARM_TABLE: lambda key, _: ALARM.unpack(key),
        USER_TABLE: lambda key, value: read_named(User, key, value),
        ROLE_TABLE: lambda key, value: read_named(Role, key, value),
        TIME_TABLE: lambda key, value: (_TIME.unpack(key), _TIME.unpack(value)),
    }
    # Read every table, also those without a reader, as a restore does. In etcd's files, reading a
    # table is what checks its pages.
    for table in SMALL_TABLES:
        for key, value in environment.table(table):
            try:
                if table in readers:
                    readers[table](key, value)
            except (ValueError, KeyError, TypeError, struct.error, DecodeError) as error:
                yield f"table {table}, key {key.hex()}: {error}"
    report.leases = len(leases)
    report.members = len(environment.table(MEMBER_TABLE))


class _Version(NamedTuple):
    """The last version of a key that the check has seen; the key's next record must follow it."""

    number: int
    create: int
    lease: int


class _Chains:
    """Checks that the versions of each key follow each other without a gap.

    A store keeps the newest version of each key at or below the compacted revision, and all later
    ones. So above that revision no version may be missing. `live` has the newest version of each
    existing key.
    """

    def __init__(self, compact_revision: int) -> None:
        self.live: dict[bytes, _Version] = {}
        self._compacted = compact_revision

    def check(self, record_id: int, framed: bytes) -> Iterator[str]:
        """Check the store's next record against the key's previous one; yields any problem."""
        try:
            kv = parse_strictly(framed)
        except (ValueError, IndexError, DecodeError) as error:
            yield f"{record_name(record_id)} cannot be parsed: {error}"
            return
        before = self.live.get(kv.key)
        complaint = self._complaint(record_id, kv, before)
        if complaint:
            yield f"{record_name(record_id)} of key {kv.key!r}: {complaint}"
        if record_id & TOMBSTONE:
            self.live.pop(kv.key, None)
        else:
            self.live[kv.key] = _Version(kv.version, kv.create_revision, kv.lease)

    def _complaint(self, record_id: int, kv: KeyValue, before: _Version | None) -> str:
        main = record_id >> MAIN_SHIFT
        missing = before is None and main > self._compacted
        if record_id & TOMBSTONE:
            return "it deletes a key that does not exist" if missing else ""
        fresh = kv.version == 1 and kv.create_revision == main
        if kv.mod_revision != main:
            return f"its mod_revision is {kv.mod_revision}"
        if fresh != bool(record_id & FRESH) or (kv.lease != 0) != bool(record_id & LEASED):
            return "its flags do not fit its content"
        if fresh:
            return "it creates a key that exists" if before is not None else ""
        if missing:
            return f"version {kv.version - 1} before it is missing"
        if before is None:
            return ""
        if (kv.version, kv.create_revision) != (before.number + 1, before.create):
            return f"version {kv.version} follows version {before.number}"
        return ""


def parse_strictly(framed: bytes) -> KeyValue:
    """Parse a record; raises ValueError if its framing is wrong."""
    if framed[:1] != KEY_VALUE:
        raise ValueError("it is not framed as a KeyValue")
    length, start = read_varint(framed, 1)
    if start + length != len(framed):
        raise ValueError(f"its length is {len(framed) - start}, not {length}")
    kv = parse(framed)
    if not kv.key:
        raise ValueError("it has no key")
    return kv

"""Writes the first store and log of a member, for a bootstrap or a restore."""

import json
from collections.abc import Mapping
from struct import Struct
from typing import NamedTuple

from pykvd.common.files import durable
from pykvd.raft import ConfState
from pykvd.store.datadir.directory import Directory
from pykvd.store.membership import Member
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.tables import (
    APPLIED_KEY,
    FORMAT_KEY,
    IDENTITY_KEY,
    MEMBER_TABLE,
    META_TABLE,
    RECEIPT_KEY,
    REMOVED_TABLE,
    SNAPSHOT_KEY,
)
from pykvd.store.wal import (
    SEGMENT_BYTES,
    Snapshot,
    Wal,
)
from pykvd.store.wal import HardState as HardStateRecord

APPLIED = Struct(">QQ")
CONF_STATE_KEY = b"conf_state"
#: The `meta` entry with the id of the cluster that a store belongs to; stores of version 0.1.0 lack
#: it.
CLUSTER = Struct(">Q")
CLUSTER_KEY = b"cluster"
#: The `meta` entry with the (index, term) that a store had applied when it was received from
#: another member.
INSTALLED_KEY = b"installed"
#: The index and term that every bootstrapped member starts from; not (0, 0), so that a member added
#: later gets a snapshot, and with it the configuration.
BOOTSTRAP_ENTRY = (1, 1)


class Identity(NamedTuple):
    """Who this member is, written once into the log's metadata."""

    member_id: int
    cluster_id: int

    def encode(self) -> bytes:
        """Encode as JSON, which can be read in a hex dump."""
        return json.dumps({"member": self.member_id, "cluster": self.cluster_id}).encode()

    @classmethod
    def decode(cls, data: bytes) -> "Identity":
        """Decode a member's identity from the JSON in the log's metadata."""
        fields = json.loads(data)
        return cls(fields["member"], fields["cluster"])


class Bootstrap(NamedTuple):
    """The identity and first members with which an empty data directory is bootstrapped.

    An initial member knows the first configuration; a joining one gets it with a snapshot.
    """

    identity: Identity
    members: list[Member]
    joining: bool
    names: Mapping[str, str] = {}
    """Names by peer URL, for log lines: the members publish theirs only later."""


def fill(
    directory: Directory, bootstrap: Bootstrap, *, sync: bool, segment_bytes: int = SEGMENT_BYTES
) -> None:
    """Bootstrap a member in an empty directory.

    The store gets its final name once the log exists, so that after a crash the directory counts
    either as empty or as whole.
    """
    path = directory.vacate_store()
    environment = Environment(path, sync=sync)
    _write_store(environment, bootstrap)
    environment.close()
    if sync:
        # Sync the store's directories before the log is created: a log without its store is refused
        # as damaged.
        for each in (path, directory.db, directory.member, directory.member.parent):
            durable.sync(each)
    _write_log(directory, bootstrap, segment_bytes=segment_bytes, sync=sync)
    directory.complete()


def bootstrap_again(directory: Directory, bootstrap: Bootstrap, *, sync: bool) -> None:
    """Give a store without a log new members and a log; keeps its keys, leases and alarms."""
    environment = Environment.open_latest(directory.db, sync=sync)
    _write_store(environment, bootstrap)
    environment.close()
    _write_log(directory, bootstrap, sync=sync)


def _write_store(environment: Environment, bootstrap: Bootstrap) -> None:
    voters = () if bootstrap.joining else sorted(member.id for member in bootstrap.members)
    # Restored data keeps its feature level, because it may use that level's features.
    stored = dict(environment.table(META_TABLE))
    number = stored.get(FORMAT_KEY, b"1")
    meta: dict[tuple[str, bytes], bytes | None] = {
        (META_TABLE, APPLIED_KEY): APPLIED.pack(*_start(bootstrap)),
        (META_TABLE, CONF_STATE_KEY): ConfState(voters=tuple(voters)).encode(),
        (META_TABLE, CLUSTER_KEY): CLUSTER.pack(bootstrap.identity.cluster_id),
        (META_TABLE, INSTALLED_KEY): None,
        (META_TABLE, IDENTITY_KEY): None,
        (META_TABLE, FORMAT_KEY): number,
        (META_TABLE, SNAPSHOT_KEY): number,
    }
    meta |= {(META_TABLE, key): None for key in stored if key.startswith(RECEIPT_KEY)}
    for table in (MEMBER_TABLE, REMOVED_TABLE):
        meta |= {(table, key): None for key, _ in environment.table(table)}
    for member in bootstrap.members:
        meta[MEMBER_TABLE, member.key] = member.encode()
    environment.write([], [], meta)


def _write_log(
    directory: Directory, bootstrap: Bootstrap, *, sync: bool, segment_bytes: int = SEGMENT_BYTES
) -> None:
    index, term = _start(bootstrap)
    first = (HardStateRecord(term, 0, index), Snapshot(index, term)) if index else ()
    Wal.create(
        directory.wal,
        bootstrap.identity.encode(),
        segment_bytes=segment_bytes,
        sync=sync,
        filesystem=directory.log_files,
        first=first,
    ).close()


def _start(bootstrap: Bootstrap) -> tuple[int, int]:
    """The index and term that the member starts from."""
    return (0, 0) if bootstrap.joining else BOOTSTRAP_ENTRY

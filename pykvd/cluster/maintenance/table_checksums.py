"""Checksums of the replicated state beside the keys: users, roles, leases and quotas.

Members of different releases compare these checksums, so their computation must never change.

Healthy members can differ in two things. Each member of etcd 3.4 salts a password by itself, and
before 0.13.0 each member raised a short lease to its own minimum TTL. So only the checksums without
password hashes and TTLs prove a difference.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

import google_crc32c

from pykvd.common.levels import Level
from pykvd.pb.auth_pb2 import User
from pykvd.store.datadir.founding import APPLIED
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.integrity.running_crc import Digest
from pykvd.store.mvcc.record import MAIN_SHIFT
from pykvd.store.mvcc.tables import (
    APPLIED_KEY,
    AUTH_TABLE,
    COMPACT_KEY,
    DIGEST_KEY,
    FORMAT_KEY,
    LEASE_TABLE,
    META_TABLE,
    QUOTA_KEY,
    ROLE_TABLE,
    USER_TABLE,
    LeaseRow,
)


class TableChecksums(NamedTuple):
    """Checksums of a store's users, roles, leases and quotas, all as of one entry of the log."""

    applied_index: int
    level: int
    revision: int
    compacted: int
    """The revision of the last compaction; -1 before the first."""
    origin: int
    """The revision at which the running checksum of the records began; 0 if it has not."""
    auth: int
    """The checksum of the auth revision, the roles, and the users with their password hashes."""
    leases: int
    """The checksum of the leases with their TTLs."""
    quotas: int
    rows: int
    """How many rows were read."""
    auth_status: int
    """The checksum of the auth revision and whether auth is on."""
    users: int
    """The checksum of the users without their password hashes."""
    roles: int
    lease_ids: int

    @classmethod
    def from_fields(cls, fields: Mapping[str, int]) -> "TableChecksums":
        """Build the checksums from another member's `_asdict()`, ignoring unknown fields."""
        return cls(**{name: fields[name] for name in cls._fields})

    def by_table(self) -> dict[str, int]:
        """Return the checksums that omit password hashes and TTLs, by the table names for logs."""
        return {
            "auth": self.auth_status,
            "users": self.users,
            "roles": self.roles,
            "leases": self.lease_ids,
            "quotas": self.quotas,
        }


def read_table_checksums(file: Environment) -> TableChecksums:
    """Checksum a store's tables while no commit runs. Raises CorruptStoreError, lmdb.Error."""
    meta = dict(file.table(META_TABLE))
    compacted = int(meta.get(COMPACT_KEY, b"-1"))
    auth_status = file.table(AUTH_TABLE)
    users = file.table(USER_TABLE)
    roles = file.table(ROLE_TABLE)
    auth = [*auth_status, *users, *roles]
    # Leave out each lease's remaining time: it is only a hint, which each member of an etcd keeps
    # for itself.
    leases = [(key, b"%d" % LeaseRow.decode(value).ttl) for key, value in file.table(LEASE_TABLE)]
    quotas = [(key, value) for key, value in meta.items() if key.startswith(QUOTA_KEY)]
    return TableChecksums(
        applied_index=APPLIED.unpack(meta[APPLIED_KEY])[0],
        level=int(meta.get(FORMAT_KEY, b"1")),
        revision=max(file.newest() >> MAIN_SHIFT, compacted, 1),
        compacted=compacted,
        origin=Digest.decode(meta[DIGEST_KEY]).origin if DIGEST_KEY in meta else 0,
        auth=_checksum(auth),
        leases=_checksum(leases),
        quotas=_checksum(quotas),
        rows=len(meta) + len(auth) + len(leases),
        auth_status=_checksum(auth_status),
        users=_checksum((key, _without_password(value)) for key, value in users),
        roles=_checksum(roles),
        lease_ids=_checksum((key, b"") for key, _ in leases),
    )


def _without_password(row: bytes) -> bytes:
    user = User.FromString(row)
    user.ClearField("password")
    return user.SerializeToString(deterministic=True)


def _checksum(rows: Iterable[tuple[bytes, bytes]]) -> int:
    crc = 0
    for key, value in rows:
        crc = google_crc32c.extend(crc, b"%d %d %b%b" % (len(key), len(value), key, value))
    return crc


class TableComparison(NamedTuple):
    """The checksums of another member, between two readings of this member's own.

    Members commit at different entries of the log, so this member reads its file `before` and
    `after` the other member. A value that never recurs, and is the same in both, was the same at
    every entry between them. Any other value can be compared only at one and the same entry.
    """

    before: TableChecksums
    other: TableChecksums
    after: TableChecksums

    def revision_differs(self) -> bool:
        """Whether the members certainly reached different revisions by the same entries."""
        own = self._at_same_entry()
        # Running checksums of all writes that began at the same revision find this difference too,
        # and can name the member at fault.
        if own is None or (own.origin and own.origin == self.other.origin):
            return False
        return own.revision != self.other.revision

    def compaction_differs(self) -> bool:
        """Whether the members are certainly compacted to different revisions."""
        is_steady = self._is_between() and self.before.compacted == self.after.compacted
        return is_steady and self.before.compacted != self.other.compacted

    def tables(self) -> dict[str, bool]:
        """Return whether each table differs, by its name; leave out those that are undecided."""
        before = self.before.by_table()
        after = self.after.by_table()
        other = self.other.by_table()
        own = self._at_same_entry()
        comparable = []
        # Each change of a user or a role raises the auth revision, so `auth_status` never recurs.
        if self._is_between() and before["auth"] == after["auth"]:
            comparable += ["auth", "users", "roles"]
        if own is not None:
            comparable.append("quotas")
            # Compare leases only from feature level 5 on. Members of 0.6.0 may differ in leases
            # without keys, and the rise to level 5 repairs that.
            if own.level >= Level.V0_7:
                comparable.append("leases")
        expected = before if own is None else own.by_table()
        differs = {}
        for table, checksum in other.items():
            if table in comparable:
                differs[table] = checksum != expected[table]
            elif checksum in (before[table], after[table]):
                differs[table] = False
        return differs

    def _is_between(self) -> bool:
        return self.before.applied_index <= self.other.applied_index <= self.after.applied_index

    def _at_same_entry(self) -> TableChecksums | None:
        """Return this member's checksums as of the other member's entry, if it has read those."""
        readings = (self.after, self.before)
        return next((e for e in readings if e.applied_index == self.other.applied_index), None)

"""Checksums of the replicated state beside the keys: users, roles, leases and quotas.

Members of different releases compare these checksums, so their computation must never change.
"""

from collections.abc import Iterable
from typing import NamedTuple

import google_crc32c

from pykvd.common.levels import Level
from pykvd.store.datadir.storage import APPLIED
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
    """The checksum of users and roles. It includes the auth revision, so no value recurs."""
    leases: int
    quotas: int
    rows: int
    """How many rows were read."""


def read_table_checksums(file: Environment) -> TableChecksums:
    """Checksum a store's tables while no commit runs. Raises CorruptStoreError, lmdb.Error."""
    meta = dict(file.table(META_TABLE))
    compacted = int(meta.get(COMPACT_KEY, b"-1"))
    auth = [*file.table(AUTH_TABLE), *file.table(USER_TABLE), *file.table(ROLE_TABLE)]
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
    )


def _checksum(rows: Iterable[tuple[bytes, bytes]]) -> int:
    crc = 0
    for key, value in rows:
        crc = google_crc32c.extend(crc, b"%d %d %b%b" % (len(key), len(value), key, value))
    return crc


def differing_parts(
    before: TableChecksums, other: TableChecksums, after: TableChecksums
) -> list[str]:
    """Return the names of the checksums in which another member's store certainly differs.

    Members commit at different entries of the log, so this member reads its file `before` and
    `after` the other member. A value that never recurs, and is the same in both, was the same at
    every entry between them. Any other value can be compared only at one and the same entry.
    """
    if not before.applied_index <= other.applied_index <= after.applied_index:
        return []
    comparable = [
        name for name in ("auth", "compacted") if getattr(before, name) == getattr(after, name)
    ]
    own = after if after.applied_index == other.applied_index else before
    if own.applied_index == other.applied_index:
        comparable.append("quotas")
        # Compare leases only from feature level 5 on. Members of 0.6.0 may differ in leases without
        # keys, and the rise to level 5 repairs that.
        if own.level >= Level.V0_7:
            comparable.append("leases")
        # Compare the members' revisions only if their running checksums of all writes began at
        # different revisions, or not at all. Otherwise those checksums find the difference too, and
        # can name the member at fault.
        if not own.origin or own.origin != other.origin:
            comparable.append("revision")
    return [name for name in comparable if getattr(own, name) != getattr(other, name)]

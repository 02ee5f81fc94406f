"""Describes the data that an initial member begins with, and keeps that in `member/initial-data`.

Raft takes the stores of the initial members for equal, and never sends one to another. So the
members compare these descriptions before their first vote (ADR 9). A member keeps its description
because another initial member may start for the first time much later.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

import google_crc32c

from pykvd.cluster.autopilot.reports import InitialData
from pykvd.cluster.maintenance.table_checksums import read_table_checksums
from pykvd.common import formats
from pykvd.common.files import durable, layout
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.datadir.founding import BOOTSTRAP_ENTRY
from pykvd.store.mvcc.hash import hash_loaded
from pykvd.store.mvcc.tables import META_TABLE, MIGRATION_ENDED, MIGRATION_KEY, QUOTA_KEY

if TYPE_CHECKING:
    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.raft import RawNode
    from pykvd.store.apply.applier import Applier


def initial_data_of(local: LocalMember, raft: RawNode, applier: Applier) -> InitialData | None:
    """Describe the store that a founding member began with; call before its start. Raises OSError.

    The result is None if the member has joined, began alone and empty, or began with a release
    before 0.12.0.
    """
    path = local.directory / layout.INITIAL_DATA
    is_compared = not local.alone or applier.store.revision > 1
    if is_compared and raft.log_state().last == BOOTSTRAP_ENTRY:
        data = _describe(applier)
        fields = {"format": formats.INITIAL_DATA, **data.to_fields()}
        durable.write_file(path, json.dumps(fields).encode())
        return data
    try:
        fields = json.loads(path.read_bytes())
        return InitialData.from_fields(fields) if fields["format"] == formats.INITIAL_DATA else None
    except (FileNotFoundError, ValueError, TypeError, KeyError):
        return None


def _describe(applier: Applier) -> InitialData:
    """Describe a store that has applied no entry.

    The checksums cover what decides a response or the effect of a write. They leave out what the
    restores of one backup may differ in, such as compacted records that an older release kept.
    """
    store = applier.store
    file = store.backend.environment
    tables = read_table_checksums(file)
    meta = dict(file.table(META_TABLE))
    is_being_filled = meta.get(MIGRATION_KEY, MIGRATION_ENDED) != MIGRATION_ENDED
    keys = (hash_loaded(file, store.index, tables.revision, tables.compacted), tables.compacted)
    limits = (
        tables.quotas,
        int(applier.cluster.level),
        any(kind == rpc.NOSPACE for _, kind in applier.alarms),
        is_being_filled,
    )
    essential = None
    if applier.lessor.leases or applier.auth.users:
        auth = (tables.auth_status, tables.users, tables.roles)
        essential = _checksum(*keys, *auth, tables.lease_ids, *limits)
    return InitialData(
        revision=tables.revision,
        keys=store.index.count(b"\0", b"\0"),
        leases=len(applier.lessor.leases),
        users=len(applier.auth.users),
        roles=len(applier.auth.roles),
        quotas=sum(key.startswith(QUOTA_KEY) for key in meta),
        checksum=_checksum(*keys, tables.auth, tables.leases, *limits),
        essential_checksum=essential,
    )


def _checksum(*values: int | None) -> int:
    return int(google_crc32c.value(json.dumps(values).encode()))

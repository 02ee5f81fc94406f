"""Finds the restores in a store's history, and words them for messages."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.core.engine import prefix_of
from pykvd.client.values import Restore
from pykvd.common.etcd import methods
from pykvd.common.etcd.keyrange import FROM_KEY
from pykvd.pb import pykvd_pb2 as pb

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.common.clocks import Duration

HISTORY: Final = methods.Method(
    methods.TIMELINE_HISTORY, pb.HistoryRequest, pb.HistoryResponse, repeatable=True
)


def restores(engine: Engine, key: bytes, timeout: Duration | None) -> Plan[list[Restore]]:
    """Return the restores since the last compaction, oldest first; none if the server lacks them.

    `key` is any key or prefix that the user may read.
    """
    request = pb.HistoryRequest(key=prefix_of(engine) + key or FROM_KEY, limit=1)
    try:
        return restores_in((yield from engine.call(HISTORY, request, timeout)))
    except (errors.Unimplemented, errors.PermissionDenied):
        return []


def restores_in(response: pb.HistoryResponse) -> list[Restore]:
    """Return the restores that a response lists."""
    return [Restore(each.backup_revision, each.revision) for each in response.restores]


def count_back(revision: int, count: int, restored: list[Restore]) -> int:
    """Return the revision `count` before `revision`, not counting those that restores skipped."""
    found = revision - count
    for each in reversed(restored):
        if found < each.revision <= revision:
            found -= each.revision - each.backup_revision
    return found


def describe_restore(restore: Restore) -> str:
    """Return one line that tells a user what a recovery has done to the history.

    The store does not record whether that was a restore or a forced recovery.
    """
    return (
        f"the store was recovered from revision {restore.backup_revision} as revision "
        f"{restore.revision}; any changes in between are lost"
    )


def check_not_skipped(
    engine: Engine, key: bytes, revision: int, timeout: Duration | None
) -> Plan[None]:
    """Raise Compacted with a text that names the restore, if a restore has skipped `revision`."""
    for each in (yield from restores(engine, key, timeout)):
        if each.backup_revision < revision < each.revision:
            text = f"revision {revision} was skipped: {describe_restore(each)}"
            error = errors.Compacted(text)
            error.compact_revision = each.revision
            raise error from None

"""Raises the revision of a restored store, so that it uses no revision of the old cluster again."""

import time
from typing import NamedTuple

from pykvd.common.formats import BUMP_REVISION
from pykvd.offline.reporting import RestoreReport
from pykvd.store.apply.recoveries import Recovery, clock_revision
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.gaps import marker_records
from pykvd.store.mvcc.integrity.running_crc import Digest
from pykvd.store.mvcc.tables import COMPACT_KEY, DIGEST_KEY, META_TABLE, RESTORED_KEY


class Bump(NamedTuple):
    """By how much a restore raises the revision, and whether all history is then compacted."""

    amount: int = 0
    compacts: bool = False
    is_final: bool = False
    """Whether the cluster starts at the raised revision, as etcd does, and raises it no further."""

    @property
    def is_floor(self) -> bool:
        """Whether the new cluster raises the revision again when it starts (`recoveries.py`)."""
        return bool(self.amount) and not self.is_final


def amount_beyond(used: int, revision: int) -> int:
    """Return an amount that raises `revision` above `used` by at least half of BUMP_REVISION.

    `used` is the old cluster's highest known revision, which may still rise while the members are
    restored one after another. They must all get the same amount, so it is rounded to a multiple of
    BUMP_REVISION, which is a billion.
    """
    return BUMP_REVISION * (1 + (max(0, used - revision) + BUMP_REVISION // 2) // BUMP_REVISION)


def raise_revision(store: Environment, revision: int, bump: Bump, report: RestoreReport) -> None:
    """Raise a restored store's revision, which is `revision` now."""
    bumped = revision + bump.amount
    report(
        "bumping latest revision",
        latest_revision=revision,
        bump_amount=bump.amount,
        new_latest_revision=bumped,
    )
    if bump.compacts:
        store.write([], [], {(META_TABLE, COMPACT_KEY): str(bumped).encode()})
        report("marking revision compacted", revision=bumped)
        return
    records = marker_records(revision, bumped)
    stored = dict(store.table(META_TABLE)).get(DIGEST_KEY)
    digest = Digest.decode(stored) if stored else Digest()
    digest.extend([record_id for record_id, _ in records], [framed for _, framed in records])
    store.write(records, [], {(META_TABLE, DIGEST_KEY): digest.encode()})


def mark_restored(store: Environment, bumped: int, bump: Bump) -> int:
    """Record in a restored store whether its cluster must raise the revision again at its start.

    `bumped` is the revision to which the restore has raised the store. Returns the revision at
    which the cluster would begin if it started now; that depends on the clock (`recoveries.py`).
    """
    store.write([], [], {(META_TABLE, RESTORED_KEY): b"%d" % bumped if bump.is_floor else None})
    if not bump.is_floor:
        return bumped
    last = Recovery.stored_in(dict(store.table(META_TABLE)))
    return last.followed_by(bumped, clock_revision(time.time_ns())).revision

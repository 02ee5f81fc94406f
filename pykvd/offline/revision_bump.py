"""Raises the revision of a restored store, so that it uses no revision of the old cluster again."""

import time
from typing import NamedTuple

from pykvd.common.clock_revisions import clock_revision
from pykvd.common.formats import BUMP_REVISION
from pykvd.common.levels import Level
from pykvd.offline.reporting import RestoreReport
from pykvd.store.apply.recoveries import Recovery
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.gaps import marker_records
from pykvd.store.mvcc.integrity.running_crc import Digest
from pykvd.store.mvcc.tables import (
    COMPACT_KEY,
    DIGEST_KEY,
    FORMAT_KEY,
    META_TABLE,
    RECOVERY_KEY,
    RESTORED_KEY,
)

#: The amount by which a restore raises the revision if it leaves the rest to the clock.
SHORT_BUMP = 1000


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


def usual_amount(store: Environment, revision: int, used: int, *, alone: bool) -> int:
    """Return the default amount for a restored store at `revision`; see `amount_beyond` for `used`.

    After an earlier recovery, revisions lie just behind the clock. Another billion would put the
    cluster hours ahead of the clock, and a later restore of older data would begin below it. So
    the amount is then short, and the cluster's first start skips the rest. A member that is
    `alone` need not agree with others, and so can pass `used` exactly.
    """
    used = max(used, revision)
    skips_at_start = int(dict(store.table(META_TABLE)).get(FORMAT_KEY, b"1")) >= Level.V0_16
    if skips_at_start and BUMP_REVISION < used < clock_revision(time.time_ns()):
        return SHORT_BUMP + (used - revision if alone else 0)
    return amount_beyond(used, revision)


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


def mark_restored(store: Environment, bumped: int, bump: Bump, *, alone: bool) -> int:
    """Record in a restored store whether its cluster must raise the revision again at its start.

    `bumped` is the revision to which the restore has raised the store. Returns the revision at
    which the cluster would begin if it started now; that depends on the clock (`recoveries.py`).
    """
    store.write([], [], {(META_TABLE, RESTORED_KEY): b"%d" % bumped if bump.is_floor else None})
    if not bump.is_floor:
        return bumped
    last = Recovery.stored_in(dict(store.table(META_TABLE)))
    clock = clock_revision(time.time_ns())
    # Several members must store the same, so their clocks have no say here.
    if last.revision and (bumped < clock if alone else bump.amount == SHORT_BUMP):
        last = last._replace(revision=0)
        store.write([], [], {(META_TABLE, RECOVERY_KEY): last.encode()})
    return last.followed_by(bumped, clock).revision

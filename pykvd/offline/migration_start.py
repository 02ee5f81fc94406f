"""Restores the snapshot that `migrate-from` starts from."""

from pathlib import Path

from pykvd.offline.reporting import Progress, RestoreReport
from pykvd.offline.restore import Target, Warn, make_member
from pykvd.offline.revision_bump import Bump
from pykvd.offline.snapshot_file import opened_after_check, revision_of
from pykvd.offline.snapshot_import import fill_from_snapshot
from pykvd.store.mvcc.tables import META_TABLE, MIGRATION_FORMAT, MIGRATION_KEY


def restore_for_migration(
    snapshot: Path,
    target: Target,
    report: RestoreReport,
    progress: Progress,
    warn: Warn = lambda _: None,
) -> None:
    """Restore a snapshot for a live migration: the member's leases do not expire until it ends."""

    def fill(store: Path) -> Bump:
        fill_from_snapshot(snapshot, store, progress, skip_hash_check=False)
        with opened_after_check(store) as environment:
            state = MIGRATION_FORMAT.pack(0, revision_of(environment))
            environment.write([], [], {(META_TABLE, MIGRATION_KEY): state})
        return Bump()

    make_member(target, fill, source=str(snapshot), report=report, warn=warn)

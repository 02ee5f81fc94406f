"""Metrics of the archiver."""

from collections.abc import Iterator

from pykvd.cluster.archiver.archive_state import ArchiveState
from pykvd.common.exposition import Family, counter, gauge


def families(state: ArchiveState, interval: float) -> Iterator[Family]:
    """Yield this member's backup metrics; only the member that archives reports the ages."""
    if state.archives:
        yield gauge(
            "pykvd_backup_restorable_age_seconds",
            "Age of the newest moment that can be restored.",
            state.restorable_age,
        )
        yield gauge(
            "pykvd_backup_snapshot_age_seconds",
            "Time since the last snapshot was archived.",
            state.snapshot_age,
        )
        yield gauge("pykvd_backup_lag_seconds", "Time since every change was archived.", state.lag)
        yield gauge(
            "pykvd_backup_key_missing",
            "Whether the key file cannot read older backups of this cluster.",
            int(state.lacks_key),
        )
        yield gauge(
            "pykvd_backup_store_behind",
            "Whether the store has started empty or behind its archive, and lacks data of it.",
            int(bool(state.behind)),
        )
    yield gauge("pykvd_backup_interval_seconds", "What --backup-every asks for.", interval)
    yield gauge(
        "pykvd_backup_allowed_age_seconds",
        "What --backup-lag asks for, or --backup-every if only snapshots are archived.",
        state.allowed_age,
    )
    yield counter("pykvd_backup_bytes_total", "Bytes that were archived.", state.bytes)
    yield counter("pykvd_backup_objects_total", "Objects that were archived.", state.objects)
    yield counter("pykvd_backup_failures_total", "Attempts that failed.", state.failures)
    yield gauge(
        "pykvd_backup_failing",
        "Whether it fails to write the archive, or as a follower does not find the leader's.",
        int(bool(state.error)),
    )

"""What the log, the doctor and `backup verify` say about timelines and their retention."""

import shlex
from collections.abc import Sequence
from typing import NamedTuple

from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.timeline import RestorableTimeline

#: A warning about unpruned timelines names at most this many of them, the newest.
KEPT_MAX = 10
_COPY = (
    "`--into ENDPOINT --prefix PREFIX --only-missing` copies the missing keys "
    "(try --dry-run first: deleted keys return too)"
)


class Notice(NamedTuple):
    """A warning about an archive, with the commands that resolve it."""

    text: str
    advice: str
    blocks_start: bool = False
    """Whether the next restore with --if-missing will fail."""


def of_held_pruning(objection: str) -> Notice:
    """Warn that expired backups stay; `objection` is what a snapshot's check has found."""
    return Notice(
        f"pruning is held back, because a snapshot has not passed its check: {objection}",
        "check the storage with `pykvctl backup verify`; the archive grows until a snapshot that "
        "can be read is older than --backup-keep",
    )


def of_loss(
    catalog: Catalog,
    timeline: RestorableTimeline,
    lost: Sequence[RestorableTimeline],
    place: str,
    *,
    has_keys: bool,
) -> Notice | None:
    """Build the warning that a store lacks data that the backups in `lost` have, if any."""
    if not lost:
        return None
    key_flag = " --key-file FILE" if has_keys else ""
    restores = " or ".join(
        f"`pykvctl backup restore {shlex.quote(place)} --latest --timeline {each.id.short} "
        f"--replace --data-dir DIR{key_flag}`"
        for each in lost
    )
    # Another store was restored from the backups whose data this store lacks. It may have replaced
    # this store, or be only a test of the backup. So advise retiring this store's backups only on
    # the condition that this store is gone.
    restored = (e for e in catalog.succession.successors(lost) if e not in (*lost, timeline))
    if_gone = "".join(
        f"; if the store of {timeline.id.short} is gone, run {_retire(each, [timeline], place)}"
        for each in restored
    )
    origin = catalog.succession.origin(timeline).replace("restored", "was restored")
    return Notice(
        f"the store of timeline {timeline.id.short} {origin}, and lacks "
        f"the data of timeline {' and '.join(map(catalog.describe, lost))}",
        "if the store that wrote the data still runs, this report ends at its next check; "
        "if it was a clone or a rehearsal, restore nothing and accept the loss; "
        "to restore them, stop the server and run (in a cluster on all members, each with its "
        f"--name, --initial-cluster and --initial-advertise-peer-urls) {restores}, "
        "which sets the present data aside, with all writes since the start; in place of "
        f"--replace and --data-dir, {_COPY}; to accept the loss, run "
        f"{_retire(timeline, lost, place)}{if_gone}",
    )


def of_kept(catalog: Catalog, timeline: RestorableTimeline, place: str) -> Notice | None:
    """Build the warning that retention skips related stores' backups, which may be in use."""
    succession = catalog.succession
    kept = succession.kept(timeline)
    current = succession.current()
    rivals = [each for each in current if each in kept]
    if rivals and timeline in current and succession.is_deployment(timeline):
        return _of_overlap(catalog, timeline, rivals, place)
    if not kept:
        return None
    shown = kept[-KEPT_MAX:]
    more = f" and {len(kept) - len(shown)} older ones" if shown != kept else ""
    return Notice(
        f"the retention policy of timeline {timeline.id.short} skips timelines that may be in use: "
        f"{' and '.join(map(catalog.describe, shown))}{more}",
        f"if their store is permanently gone, run {_retire(timeline, shown, place)}",
    )


def _of_overlap(
    catalog: Catalog, timeline: RestorableTimeline, rivals: Sequence[RestorableTimeline], place: str
) -> Notice:
    return Notice(
        "the next restore with --if-missing will fail, because another store has run beside that "
        f"of timeline {timeline.id.short}: {' and '.join(map(catalog.describe, rivals))}",
        "this store lacks whatever the other wrote meanwhile: `pykvctl backup restore` with "
        f"--latest, --timeline and {_COPY}; once the other store is permanently gone, run "
        f"{_retire(timeline, rivals, place)}; always stop the old server before the restore",
        blocks_start=True,
    )


def _retire(successor: RestorableTimeline, others: Sequence[RestorableTimeline], place: str) -> str:
    return " and ".join(
        f"`pykvctl backup retire {shlex.quote(place)} --timeline {each.id.short} "
        f"--successor {successor.id.short}`"
        for each in others
    )

"""Prunes an archive, after reading the snapshots that restores will then rely on."""

import time
from collections.abc import Sequence
from typing import NamedTuple

from pykvd.config.backup import Keep
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.judge import Judge, SnapshotReads
from pykvd.store.archive.objects import Archive
from pykvd.store.archive.retention import IsSound, assume_sound, to_remove
from pykvd.store.archive.timeline import Archived, Lineage


class Pruned(NamedTuple):
    """The result of a pruning, or of its dry run."""

    removed: Sequence[Archived]
    locked: int
    """The number of objects that the store has refused to remove."""
    held: str
    """Why expired objects were kept; empty if none was."""
    unchecked: str
    """Why a snapshot was relied on without a check; empty if none was."""


def prune_archive(
    archive: Archive, catalog: Catalog, keep: Keep, *, timeline: str, dry_run: bool
) -> Pruned:
    """Remove the expired objects that a sound snapshot makes needless. Raises ArchiveError.

    If a `timeline` is named, all others are left alone.
    """
    now_ns = time.time_ns()
    absorbed = catalog.succession.absorbed()

    def expired(lineage: Lineage, is_sound: IsSound = assume_sound) -> list[Archived]:
        return to_remove(lineage, keep, now_ns, absorbed=absorbed, is_sound=is_sound)

    judge = Judge(SnapshotReads(archive), catalog)
    due: set[Archived] = set()
    needless: dict[Archived, None] = {}
    for lineage in _lineages(catalog, timeline):
        if found := expired(lineage):
            due.update(found)
            needless |= dict.fromkeys(expired(lineage, judge.is_sound))
    if judge.failures and not needless:
        raise next(iter(judge.failures.values()))
    removed = [*needless] if dry_run else archive.remove([*needless])
    kept = due - needless.keys()
    if kept or len(removed) < len(needless):
        # Only a listing shows what is left. A batch that fails may still remove objects, and a
        # leader may have pruned the snapshot that could not be read.
        present = {e for each in archive.catalog().timelines for e in each.objects}
        kept &= present
        removed = [each for each in needless if dry_run or each not in present]
    held = unchecked = ""
    if kept:
        problem = judge.objection
        held = f"{len(kept)} expired objects are kept, because a snapshot cannot be read: {problem}"
    if judge.denial:
        unchecked = f"the snapshot that restores will need was not checked: {judge.denial}"
    return Pruned(removed, len(needless) - len(removed), held, unchecked)


def _lineages(catalog: Catalog, timeline: str) -> list[Lineage]:
    """Return the series of timelines to each of which the retention applies as a whole."""
    chosen = catalog.only(timeline) if timeline else catalog
    heads = chosen.timelines if timeline else catalog.succession.heads()
    return [*map(chosen.lineage, heads), *map(chosen.succession.prunable, heads)]

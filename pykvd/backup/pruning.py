"""Prunes an archive, after reading the snapshots that restores will then rely on."""

import time
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from pykvd.config.backup import Keep
from pykvd.store.archive import DeniedError, StoreError
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.names import Name, Timeline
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


class _Checks:
    """Reads each snapshot at most once, and collects what was wrong."""

    def __init__(self, archive: Archive) -> None:
        self._archive = archive
        #: The problem of each snapshot that was checked; empty if it has passed.
        self.problems: dict[Name, str] = {}
        #: The timelines of which the store has failed to deliver a snapshot.
        self.failures: dict[Timeline, StoreError] = {}
        self.denial = ""

    def is_sound(self, snapshot: Archived, _later: Iterable[Archived]) -> bool:
        name = snapshot.name
        if name.timeline in self.failures:
            return False
        if name not in self.problems:
            self.problems[name] = self._problem(name)
        return not self.problems[name]

    def _problem(self, name: Name) -> str:
        try:
            finding = self._archive.check(name)
            if finding.lacks_key and not self._archive.has_keys:
                finding = self._archive.check_encrypted(name)
        except DeniedError as error:
            self.denial = str(error)
            return ""
        except StoreError as error:
            self.failures[name.timeline] = error
            return str(error)
        return finding.problem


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

    checks = _Checks(archive)
    due: set[Archived] = set()
    needless: dict[Archived, None] = {}
    for lineage in _lineages(catalog, timeline):
        if found := expired(lineage):
            due.update(found)
            needless |= dict.fromkeys(expired(lineage, checks.is_sound))
    if checks.failures and not needless:
        raise next(iter(checks.failures.values()))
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
        problem = next(filter(None, checks.problems.values()))
        held = f"{len(kept)} expired objects are kept, because a snapshot cannot be read: {problem}"
    if checks.denial:
        unchecked = f"the snapshot that restores will need was not checked: {checks.denial}"
    return Pruned(removed, len(needless) - len(removed), held, unchecked)


def _lineages(catalog: Catalog, timeline: str) -> list[Lineage]:
    """Return the series of timelines to each of which the retention applies as a whole."""
    chosen = catalog.only(timeline) if timeline else catalog
    heads = chosen.timelines if timeline else catalog.succession.heads()
    return [*map(chosen.lineage, heads), *map(chosen.succession.prunable, heads)]

"""Reads an archive back, and says what is wrong with it."""

import shlex
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from pykvd.backup.read_ahead import read_ahead
from pykvd.backup.rebuilding import Progress, read_through, rebuild
from pykvd.backup.restore_point import Restored, no_progress
from pykvd.offline.store_check import check_store
from pykvd.store.archive import notices
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.objects import Archive, BadObjectError
from pykvd.store.archive.timeline import RestorableTimeline, Stretch

if TYPE_CHECKING:
    from pykvd.store.archive.names import Name


@dataclass(frozen=True)
class Verified:
    """The result of `verify`: objects and bytes read, and the newest revision restored.

    `stretches` is as `list` returns it, but without what the problems have made unrestorable.
    """

    objects: int
    """The number of objects that were read."""
    size: int
    """The total size of those objects, in bytes."""
    revision: int
    """The newest revision that was restored."""
    problems: tuple[str, ...]
    """What is wrong; empty for a sound archive."""
    stretches: tuple[Stretch, ...] = ()
    restored: tuple[Restored, ...] = ()
    """The newest state of each timeline; `revision` is that of the last."""


def verify_archive(archive: Archive, catalog: Catalog, place: str, progress: Progress) -> Verified:
    """Read all objects and restore each timeline's newest state, for `pykvd.backup.verify`."""
    catalog, problems = survey(archive, catalog, progress)
    key_advice = [*_key_advice(archive, catalog, place)] if problems else []
    restored: list[Restored] = []
    revision = 0
    for timeline in dict.fromkeys(each for lineage in catalog.lineages() for each in lineage):
        done, found = _try_newest(archive, timeline)
        revision = done.revision if done else 0
        if done:
            restored.append(done)
        problems += [f"timeline {timeline.id.short}: {each}" for each in found]
    problems += [*key_advice, *_losses(archive, catalog, place)]
    sizes = [each.size for timeline in catalog.timelines for each in timeline.objects]
    stretches = catalog.stretches(past=False)
    return Verified(len(sizes), sum(sizes), revision, (*problems,), (*stretches,), (*restored,))


def survey(
    archive: Archive, catalog: Catalog, progress: Progress = no_progress
) -> tuple[Catalog, list[str]]:
    """Read every archived object; return the listing without unreadable ones, and the problems."""
    names = [each.name for timeline in catalog.timelines for each in timeline.objects]
    bad: dict[Name, str] = {}
    for number, (name, content) in enumerate(read_ahead(archive, names), 1):
        try:
            read_through(name, content)
        except BadObjectError as error:
            bad[name] = str(error)
        progress(number, len(names))
    if bad:
        # List the archive again: the leader may have pruned the unreadable objects meanwhile.
        catalog = archive.catalog().within(set(names))
        bad = {n: bad[n] for timeline in catalog.timelines for n, _ in timeline.objects if n in bad}
    holes = (each for timeline in catalog.timelines for each in timeline.orphans())
    problems = [*bad.values(), *(f"the object before {each} is missing" for each in holes)]
    return catalog.without(bad), problems


def _try_newest(
    archive: Archive, timeline: RestorableTimeline
) -> tuple[Restored | None, Sequence[str]]:
    """Restore a timeline's newest state and check its records; returns it and the problems."""
    plan = timeline.plan_newest()
    if plan is None:
        return None, [f"its newest state, revision {timeline.newest.last}, cannot be restored"]
    with tempfile.TemporaryDirectory(prefix="pykvd-verify-") as scratch:
        try:
            found = rebuild(archive, plan, Path(scratch))
        except BadObjectError as error:
            return None, [str(error)]
        done = Restored(
            found.revision, found.time_ns, found.revision, timeline.id, (), found.label_ns
        )
        return done, [each.text for each in check_store(Path(scratch) / "data.mdb")[1]]


def _losses(archive: Archive, catalog: Catalog, place: str) -> Iterator[str]:
    for timeline in catalog.succession.current():
        lost = catalog.succession.lost(timeline)
        if notice := notices.of_loss(catalog, timeline, lost, place, has_keys=archive.has_keys):
            yield f"{notice.text}: {notice.advice}"


def _key_advice(archive: Archive, catalog: Catalog, place: str) -> Iterator[str]:
    """Yield advice for each timeline with objects that the given keys cannot decrypt."""
    has_usable_key = any(each.plan_newest() for each in catalog.succession.current())
    for timeline in catalog.timelines:
        lacks_key = [archive.lacks_key(each) for each in (timeline.oldest, timeline.newest)]
        if not any(lacks_key):
            continue
        short = timeline.id.short
        text = f"timeline {short} needs another key: add it as a further line of --key-file"
        if timeline.plan_newest():
            text += (
                f", or give up its older backups with `pykvctl backup prune {shlex.quote(place)} "
                f"--timeline {short} --keep AGE`, where AGE is below the age of the new key"
            )
        elif has_usable_key:
            text += f", or delete {place}/{timeline.id} if you no longer need that timeline"
        yield text

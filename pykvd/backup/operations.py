"""List, verify, restore and prune an archive, and retire its timelines."""

import builtins
import os
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any, Literal, overload

from pykvd.backup.later_auth import undone_auth
from pykvd.backup.pruning import Pruned, prune_archive
from pykvd.backup.rebuilding import Progress
from pykvd.backup.restore_point import INEXACT, Moment, Restored, no_progress, rebuild_moment
from pykvd.backup.selection import Selection, selected
from pykvd.backup.verifying import Verified, verify_archive
from pykvd.client.inputs.requests import span
from pykvd.common.caller_warnings import warn_caller
from pykvd.common.formats import BUMP_REVISION
from pykvd.common.gotext.durations import from_timedelta
from pykvd.config.backup import Keep, check_minutes
from pykvd.config.urls import parse_members
from pykvd.config.values import format_timedelta
from pykvd.offline.restore import (
    RestoreError,
    Target,
    has_store,
    make_member,
    restored_cluster_id,
    usual_bump,
)
from pykvd.offline.revision_bump import Bump, usual_amount
from pykvd.pb.kv_pb2 import KeyValue
from pykvd.server.forming.initial_cluster import new_cluster
from pykvd.store.archive import (
    DEPLOYED_KEY,
    FORMAT,
    PARENT_END_KEY,
    PARENT_KEY,
    ArchiveError,
    NewerArchiveError,
)
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.links import Link, LinkKind
from pykvd.store.archive.names import Timeline
from pykvd.store.archive.objects import Archive
from pykvd.store.archive.timeline import RestorableTimeline, Stretch
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.gaps import SMALLEST_BUMP
from pykvd.store.mvcc.tables import META_TABLE


def _silent(_message: str, **_fields: object) -> None:
    pass


def list(place: str | Path, *, past: bool = False) -> builtins.list[Stretch]:  # noqa: A001 - the verb
    """List each cluster's restorable ranges of revisions in an archive, and the gaps between them.

    `past` adds the revisions before a cluster's oldest snapshot, of which only the keys are known.
    Raises ArchiveError.
    """
    return _catalog(Archive.open(place), place).stretches(past=past)


def _catalog(archive: Archive, place: str | Path, timeline: str = "") -> Catalog:
    return _checked(archive.catalog(), place, timeline)


def _checked(catalog: Catalog, place: str | Path, timeline: str) -> Catalog:
    """Return an archive's listing; raise ArchiveError if it is empty, as the URL is probably wrong.

    It also raises if a directory of the archive cannot be read, because the newest state may be
    there.
    """
    if catalog.format > FORMAT:
        raise NewerArchiveError(os.fspath(place), catalog.format)
    if catalog.unreadable and not timeline:
        raise ArchiveError(f"list {place}/{catalog.unreadable[0]}: permission denied")
    if not catalog.timelines:
        raise ArchiveError(f"there are no backups at {place}")
    return catalog


def _time_of(at: datetime | timedelta | int | None) -> datetime | int | None:
    return time.time_ns() - from_timedelta(at) if isinstance(at, timedelta) else at


@overload
def restore(
    place: str | Path,
    target: Target,
    *,
    revision: int | None = None,
    at: datetime | timedelta | int | None = None,
    timeline: str = "",
    exact: bool = False,
    later_auth: bool = False,
    bump_revision: int = 0,
    key_file: str | Path = "",
    progress: Progress = no_progress,
    report: Callable[..., Any] = _silent,
    if_missing: Literal[False] = False,
) -> Restored: ...
@overload
def restore(
    place: str | Path,
    target: Target,
    *,
    revision: int | None = None,
    at: datetime | timedelta | int | None = None,
    timeline: str = "",
    exact: bool = False,
    later_auth: bool = False,
    bump_revision: int = 0,
    key_file: str | Path = "",
    progress: Progress = no_progress,
    report: Callable[..., Any] = _silent,
    if_missing: bool,
) -> Restored | None: ...
def restore(
    place: str | Path,
    target: Target,
    *,
    revision: int | None = None,
    at: datetime | timedelta | int | None = None,
    timeline: str = "",
    exact: bool = False,
    later_auth: bool = False,
    bump_revision: int = 0,
    key_file: str | Path = "",
    progress: Progress = no_progress,
    report: Callable[..., Any] = _silent,
    if_missing: bool = False,
) -> Restored | None:
    """Restore an archived state into the data directory of one member of a new cluster.

    Give every member the same `revision` or time `at`; a `timedelta` means that long ago. If the
    archive lacks that moment's users, roles and leases, `later_auth` accepts later ones. The
    history stays. The new cluster starts above every archived revision, or at least
    `bump_revision` above the restored one; with `exact`, at the restored one. Raises ArchiveError,
    RestoreError, OSError.

    With `if_missing` it does nothing and returns None if the directory has a store or the archive
    is empty. Use that before each start of a single server, not for a cluster's member.
    """
    return restore_moment(
        os.fspath(place),
        target,
        Moment(revision, _time_of(at), timeline),
        exact=exact,
        later_auth=later_auth,
        bump_revision=bump_revision,
        key_file=key_file,
        progress=progress,
        report=report,
        how_to_bump="bump_revision={}" + (", not exact=True" if exact else ""),
        if_missing=if_missing,
    )


def restore_moment(
    place: str,
    target: Target,
    moment: Moment,
    *,
    exact: bool,
    later_auth: bool,
    bump_revision: int,
    key_file: str | Path,
    progress: Progress,
    report: Callable[..., Any],
    how_to_bump: str,
    if_missing: bool,
) -> Restored | None:
    """Make a new member's data directory from an archived revision, time or newest state.

    This works as `restore` does; `make_member` explains `how_to_bump`.
    """
    if exact and bump_revision:
        raise ArchiveError("an exact restore keeps the revision: give no bump")
    if if_missing and target.replaces:
        raise ArchiveError("restore only if the store is missing, or replace it: not both")
    if if_missing and has_store(target):
        return None
    archive = Archive.open(place, key_file)
    catalog = archive.catalog()
    if if_missing and not (catalog.timelines or catalog.unreadable or catalog.format > FORMAT):
        archive.check_parent()
        archive.check_writable()
        return None
    _checked(catalog, place, moment.timeline)
    found: builtins.list[Restored] = []

    def fill(store: Path) -> Bump:
        done = rebuild_moment(
            archive, catalog, moment, store, whole=not later_auth, progress=progress
        )
        with closing(Environment(store)) as environment:
            if not (exact or bump_revision):
                _check_not_started(catalog, target, environment, done.revision)
            parent = _parent(catalog, done.timeline)
            is_newest = moment.includes is None and parent.id == done.timeline
            origin = {
                PARENT_KEY: parent.id.short.encode(),
                PARENT_END_KEY: str(parent.newest).encode() if is_newest else None,
                DEPLOYED_KEY: b"1" if is_newest and if_missing else None,
            }
            environment.write([], [], {(META_TABLE, key): value for key, value in origin.items()})
            if not is_newest:
                undone = undone_auth(archive, catalog, parent, done, environment, near=store)
                done = replace(done, warnings=(*done.warnings, *undone))
            archived = max(timeline.newest.last for timeline in catalog.timelines)
            amount = bump_revision
            if not (exact or bump_revision):
                amount = usual_bump(target, environment, done.revision, archived)
        found.append(replace(done, bumped_to=done.revision + amount))
        return Bump(amount, compacts=amount < SMALLEST_BUMP)

    def warn(text: str) -> None:
        found[0] = replace(found[0], warnings=(*found[0].warnings, text))

    try:
        make_member(
            target,
            fill,
            source=place,
            report=report,
            warn=warn,
            how_to_bump=how_to_bump,
            if_missing=if_missing,
        )
    except (RestoreError, OSError):
        # With `if_missing`, the failure is no error if another process has restored the store
        # meanwhile.
        if if_missing and has_store(target):
            return None
        raise
    return found[0]


def _parent(catalog: Catalog, source_id: Timeline | None) -> RestorableTimeline:
    """Choose the archived timeline that a cluster restored from `source_id` will be the child of.

    That is the last timeline of the source's lineage. If that timeline has lost data of the source,
    the restore brings them back and follows the source.
    """
    source = next(each for each in catalog.timelines if each.id == source_id)
    heads = [each[-1] for each in catalog.lineages() if source in each]
    is_past = len(heads) == 1 and source not in catalog.succession.lost(heads[0])
    return heads[0] if is_past else source


def _check_not_started(catalog: Catalog, target: Target, store: Environment, revision: int) -> None:
    """Refuse to restore one more member of a restored cluster that has already run.

    Such a late member would get a higher revision than the others.
    """
    members = parse_members(target.initial_cluster)
    bootstrap = new_cluster(target.name, members, target.initial_cluster_token)
    for timeline in catalog.timelines if len(members) > 1 else ():
        first = timeline.oldest.first
        bump = first - revision
        if bump % BUMP_REVISION:
            # The timeline's cluster has skipped further revisions at its first start. A late member
            # needs the amount that the restore itself skipped, so compute that amount again.
            earlier = (each.newest.last for each in catalog.timelines if each.newest.last < first)
            bump = usual_amount(store, revision, max(earlier, default=0), alone=False)
        cluster_id = restored_cluster_id(bootstrap, store, revision + bump)
        if timeline.id.cluster_id == cluster_id and revision < revision + bump <= first:
            raise ArchiveError(
                f"a cluster with these members and this token was restored from revision "
                f"{revision} and has run (timeline {timeline.id.short}): for a late member of it "
                f"add --bump-revision {bump}, for a new cluster use another --initial-cluster-token"
            )


@contextmanager
def reading(
    place: str | Path,
    selection: Selection,
    moment: Moment,
    *,
    key_file: str | Path = "",
    progress: Progress = no_progress,
) -> Iterator[tuple[Restored, Iterable[KeyValue]]]:
    """Yield the selected key-value pairs of an archived revision or time, without a server.

    Unlike `read`, it takes the pairs from a file below TMPDIR instead of keeping them in memory.
    """
    archive = Archive.open(place, key_file)
    catalog = _catalog(archive, place, moment.timeline)
    with tempfile.TemporaryDirectory(prefix="pykvd-read-") as name:
        scratch = Path(name)
        done = rebuild_moment(archive, catalog, moment, scratch, whole=False, progress=progress)
        warnings = tuple(each for each in done.warnings if each != INEXACT)
        with selected(scratch / "data.mdb", selection) as pairs:
            yield replace(done, warnings=warnings), pairs


def read(
    place: str | Path,
    prefix: bytes = b"",
    *,
    revision: int | None = None,
    at: datetime | timedelta | int | None = None,
    timeline: str = "",
    key_file: str | Path = "",
    progress: Progress = no_progress,
) -> tuple[Restored, Sequence[KeyValue]]:
    """Read the keys and values under a prefix from an archive, at a revision or time, in key order.

    A `timedelta` for `at` is an age. Raises ArchiveError, RestoreError, OSError.
    """
    selection = Selection([span(prefix, None, prefix=True)[0]] if prefix else ())
    moment = Moment(revision, _time_of(at), timeline)
    with reading(place, selection, moment, key_file=key_file, progress=progress) as (done, pairs):
        return done, [*pairs]


def verify(
    place: str | Path, *, key_file: str | Path = "", progress: Progress = no_progress
) -> Verified:
    """Read every object, and restore the newest state of each timeline to a temporary directory.

    A store that has started empty or behind its archive is a problem too. Raises ArchiveError if
    the archive cannot be read at all.
    """
    archive = Archive.open(place, key_file)
    return verify_archive(archive, _catalog(archive, place), os.fspath(place), progress)


def retire(place: str | Path, timeline: str, *, successor: str = "") -> None:
    """Mark the archived `timeline` as ended, and as replaced by the timeline `successor`, if given.

    No loss of its data is reported then, and its server may start empty. Restores prefer any other
    timeline, and the successor's retention applies to it. If its store archives again, it is no
    longer retired. Raises ArchiveError.
    """
    archive = Archive.open(place)
    catalog = _catalog(archive, place, timeline)
    old = _single(catalog, timeline)
    new = _single(catalog, successor) if successor else None
    if new and (new is old or catalog.succession.has_retired(old, new)):
        reason = "itself" if new is old else f"{new.id.short}, which it has retired"
        raise ArchiveError(f"the successor of timeline {old.id.short} cannot be {reason}")
    later = new.id.number if new else 0
    link = Link(LinkKind.RETIRED, old.id.number, later, old.newest.order, time.time_ns())
    for each in filter(None, (old, new)):
        archive.write_link(link, each.id)


def _single(catalog: Catalog, timeline: str) -> RestorableTimeline:
    found = catalog.only(timeline).timelines
    if len(found) > 1 or not timeline:
        raise ArchiveError(f"name one timeline: {' or '.join(map(catalog.describe, found))}")
    return found[0]


def prune(
    place: str | Path,
    keep: str | timedelta,
    *,
    timeline: str = "",
    dry_run: bool = False,
    locked: Callable[[int], object] = lambda _count: None,
    key_file: str | Path = "",
) -> builtins.list[tuple[str, int]]:
    """Delete backups beyond the retention `keep` (as `--backup-keep`); return paths and sizes.

    It applies to every timeline in the archive, or only to `timeline`. It first reads the snapshot
    that restores will then need; without `key_file`, only an encrypted one's structure is checked.
    Gives a RuntimeWarning if it keeps more because that snapshot is damaged, or if it may not read
    it. `locked` is called with the number of objects that the store refuses to remove. Raises
    ArchiveError.
    """
    done = prune_place(place, keep, timeline=timeline, dry_run=dry_run, key_file=key_file)
    if done.locked:
        locked(done.locked)
    for text in filter(None, (done.held, done.unchecked)):
        warn_caller(text, may_raise=False)
    return [(str(name), size) for name, size in done.removed]


def prune_place(
    place: str | Path, keep: str | timedelta, *, timeline: str, dry_run: bool, key_file: str | Path
) -> Pruned:
    """Prune as `prune` does, and return all that happened instead of warning."""
    try:
        rule = Keep.parse(format_timedelta(keep) if isinstance(keep, timedelta) else keep)
        if isinstance(keep, str):
            check_minutes(keep, 3600, "an hour")
    except ValueError as error:
        raise ArchiveError(str(error)) from None
    archive = Archive.open(place, key_file)
    catalog = _catalog(archive, place, timeline)
    return prune_archive(archive, catalog, rule, timeline=timeline, dry_run=dry_run)

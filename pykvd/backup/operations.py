"""List, verify, restore and prune an archive."""

import builtins
import os
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

from pykvd.backup.rebuilding import Progress, read_through, rebuild
from pykvd.backup.restore_point import INEXACT, Moment, Restored, no_progress, rebuild_moment
from pykvd.backup.selection import Selection, selected
from pykvd.client.inputs.requests import span
from pykvd.common.formats import BUMP_REVISION
from pykvd.common.gotext.durations import from_timedelta
from pykvd.config.backup import Keep
from pykvd.config.urls import parse_members
from pykvd.config.values import format_timedelta
from pykvd.offline.restore import Target, make_member, restored_cluster_id
from pykvd.offline.store_check import check_store
from pykvd.pb.kv_pb2 import KeyValue
from pykvd.server.bootstrap import new_cluster
from pykvd.store.archive import FORMAT, PARENT_KEY, ArchiveError, NewerArchiveError
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.history import RestorableHistory, Stretch
from pykvd.store.archive.names import History, Name
from pykvd.store.archive.objects import Archive, BadObjectError
from pykvd.store.archive.retention import to_remove
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.tables import META_TABLE


def _silent(_message: str, **_fields: object) -> None:
    pass


@dataclass(frozen=True)
class Verified:
    """The result of `verify`: objects and bytes read, and the newest revision restored.

    `stretches` is as `list` returns it, but without what the problems have made unrestorable.
    """

    objects: int
    """The number of objects that were read."""
    size: int
    """Their bytes."""
    revision: int
    """The newest revision that was restored."""
    problems: tuple[str, ...]
    """What is wrong; empty for a sound archive."""
    stretches: tuple[Stretch, ...] = ()


def list(place: str | Path, *, past: bool = False) -> builtins.list[Stretch]:  # noqa: A001 - the verb
    """List what can be restored, and the gaps: cluster by cluster, in order.

    `past` adds the revisions before a cluster's oldest snapshot, of which only the keys are known.
    Raises ArchiveError.
    """
    return _catalog(Archive.open(place), place).stretches(past=past)


def _catalog(archive: Archive, place: str | Path, history: str = "") -> Catalog:
    """Read the catalog; raises ArchiveError if it is empty, as the URL is probably wrong.

    Also if a part of it cannot be read, because the newest state may be there.
    """
    catalog = archive.catalog()
    if catalog.format > FORMAT:
        raise NewerArchiveError(os.fspath(place), catalog.format)
    if catalog.unreadable and not history:
        raise ArchiveError(f"list {place}/{catalog.unreadable[0]}: permission denied")
    if not catalog.histories:
        raise ArchiveError(f"there are no backups at {place}")
    return catalog


def _time_of(at: datetime | timedelta | int | None) -> datetime | int | None:
    return time.time_ns() - from_timedelta(at) if isinstance(at, timedelta) else at


def restore(
    place: str | Path,
    target: Target,
    *,
    revision: int | None = None,
    at: datetime | timedelta | int | None = None,
    history: str = "",
    exact: bool = False,
    later_auth: bool = False,
    bump_revision: int = 0,
    key_file: str | Path = "",
    progress: Progress = no_progress,
    report: Callable[..., Any] = _silent,
) -> Restored:
    """Make the data directory of one member of a new cluster.

    Each member is restored in the same way, with the same revision or time. Unless `exact` is set,
    the revision is raised above all in the archive, or by `bump_revision`, and the history counts
    as compacted. With `later_auth` a moment of which only the keys are known gets the users, roles
    and leases of a later one. A `timedelta` for `at` is an age. Raises ArchiveError, RestoreError,
    OSError.
    """
    return restore_moment(
        os.fspath(place),
        target,
        Moment(revision, _time_of(at), history),
        exact=exact,
        later_auth=later_auth,
        bump_revision=bump_revision,
        key_file=key_file,
        progress=progress,
        report=report,
        how_to_bump="bump_revision={}" + (", not exact=True" if exact else ""),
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
) -> Restored:
    """As `restore`; for `how_to_bump` see `make_member`."""
    if exact and bump_revision:
        raise ArchiveError("an exact restore keeps the revision: give no bump")
    archive = Archive.open(place, key_file)
    catalog = _catalog(archive, place, moment.history)
    found: builtins.list[Restored] = []

    def fill(store: Path) -> int:
        done = rebuild_moment(
            archive, catalog, moment, store, whole=not later_auth, progress=progress
        )
        with closing(Environment(store)) as environment:
            if not (exact or bump_revision):
                _check_not_started(catalog, target, environment, done.revision)
            parent = _replaced(catalog, done.history).short.encode()
            environment.write([], [], {(META_TABLE, PARENT_KEY): parent})
        bump = 0 if exact else bump_revision or _bump(catalog, done.revision)
        found.append(replace(done, bumped_to=done.revision + bump))
        return bump

    def warn(text: str) -> None:
        found[0] = replace(found[0], warnings=(*found[0].warnings, text))

    make_member(target, fill, source=place, report=report, warn=warn, how_to_bump=how_to_bump)
    return found[0]


def _bump(catalog: Catalog, revision: int) -> int:
    """How far to raise the revision to exceed every archived one by at least half a bump.

    It is a round number, so that all members get the same one while the archive grows.
    """
    lost = max(history.newest.last for history in catalog.histories) - revision
    return BUMP_REVISION * (1 + (max(0, lost) + BUMP_REVISION // 2) // BUMP_REVISION)


def _replaced(catalog: Catalog, source: History | None) -> History:
    """The newest history of the cluster that is restored."""
    lineages = (each for each in catalog.lineages()[::-1] if any(e.id == source for e in each))
    return next(lineages)[-1].id


def _check_not_started(catalog: Catalog, target: Target, store: Environment, revision: int) -> None:
    """Refuse what may be a late member of a restored cluster: it would get a higher revision."""
    members = parse_members(target.initial_cluster)
    bootstrap = new_cluster(target.name, members, target.initial_cluster_token)
    for history in catalog.histories if len(members) > 1 else ():
        bump = history.oldest.first - revision
        cluster_id = restored_cluster_id(bootstrap, store, history.oldest.first)
        if history.id.cluster_id == cluster_id and bump > 0 and bump % BUMP_REVISION == 0:
            raise ArchiveError(
                f"a cluster with these members and this token was restored from revision "
                f"{revision} and has run (history {history.id.short}): for a late member of it "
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
) -> Iterator[tuple[Restored, Iterator[KeyValue]]]:
    """Like `read`, but with an iterator over the pairs, which are kept in a file below TMPDIR."""
    archive = Archive.open(place, key_file)
    catalog = _catalog(archive, place, moment.history)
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
    history: str = "",
    key_file: str | Path = "",
    progress: Progress = no_progress,
) -> tuple[Restored, Sequence[KeyValue]]:
    """Read the pairs below a prefix as of a moment, in the order of keys, without a server.

    A `timedelta` for `at` is an age. Raises ArchiveError, RestoreError, OSError.
    """
    selection = Selection([span(prefix, None, prefix=True)[0]] if prefix else ())
    moment = Moment(revision, _time_of(at), history)
    with reading(place, selection, moment, key_file=key_file, progress=progress) as (done, pairs):
        return done, [*pairs]


def verify(
    place: str | Path, *, key_file: str | Path = "", progress: Progress = no_progress
) -> Verified:
    """Read every object, and restore the newest state of each history to a temporary directory.

    Raises ArchiveError if the archive cannot be read at all.
    """
    archive = Archive.open(place, key_file)
    catalog, problems = survey(archive, _catalog(archive, place), progress)
    revision = 0
    for history in dict.fromkeys(each for lineage in catalog.lineages() for each in lineage):
        revision, found = _try_newest(archive, history)
        problems += [f"history {history.id.short}: {each}" for each in found]
    sizes = [each.size for history in catalog.histories for each in history.objects]
    return Verified(
        len(sizes), sum(sizes), revision, (*problems,), (*catalog.stretches(past=False),)
    )


def survey(
    archive: Archive, catalog: Catalog, progress: Progress = no_progress
) -> tuple[Catalog, builtins.list[str]]:
    """Read every object; returns the catalog without the bad ones, and the problems."""
    names = [each.name for history in catalog.histories for each in history.objects]
    bad: dict[Name, str] = {}
    for number, name in enumerate(names, 1):
        try:
            read_through(archive, name)
        except BadObjectError as error:
            bad[name] = str(error)
        progress(number, len(names))
    if bad:
        # The leader may have pruned them meanwhile.
        read = set(names)
        listed = (each for history in archive.catalog().histories for each in history.objects)
        catalog = Catalog(((str(n), size) for n, size in listed if n in read), catalog.now_ns)
        bad = {n: bad[n] for history in catalog.histories for n, _ in history.objects if n in bad}
    holes = (each for history in catalog.histories for each in history.orphans())
    problems = [*bad.values(), *(f"the object before {each} is missing" for each in holes)]
    return catalog.without(bad), problems


def _try_newest(archive: Archive, history: RestorableHistory) -> tuple[int, Sequence[str]]:
    """Restore a history's newest state and check its records; returns revision and problems."""
    plan = history.plan_newest()
    if plan is None:
        return 0, [f"its newest state, revision {history.newest.last}, cannot be restored"]
    with tempfile.TemporaryDirectory(prefix="pykvd-verify-") as scratch:
        try:
            revision = rebuild(archive, plan, Path(scratch)).revision
        except BadObjectError as error:
            return 0, [str(error)]
        return revision, [each.text for each in check_store(Path(scratch) / "data.mdb")[1]]


def prune(
    place: str | Path,
    keep: str | timedelta,
    *,
    history: str = "",
    dry_run: bool = False,
    locked: Callable[[int], object] = lambda _count: None,
) -> builtins.list[tuple[str, int]]:
    """Remove what `keep` (as `--backup-keep`) does not keep; returns paths and sizes.

    It applies to every cluster in the archive, or to the one with `history`. `locked` is called
    with the number of objects that the store refuses to remove. Raises ArchiveError.
    """
    try:
        rule = Keep.parse(format_timedelta(keep) if isinstance(keep, timedelta) else keep)
    except ValueError as error:
        raise ArchiveError(str(error)) from None
    archive = Archive.open(place)
    catalog = _catalog(archive, place, history)
    chosen = (
        map(catalog.lineage, catalog.only(history).histories) if history else catalog.lineages()
    )
    old = [*dict.fromkeys(e for each in chosen for e in to_remove(each, rule, time.time_ns()))]
    removed = old if dry_run else archive.remove(old)
    if len(removed) < len(old):
        locked(len(old) - len(removed))
    return [(str(name), size) for name, size in removed]

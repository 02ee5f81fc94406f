"""Describes the moment to restore, and rebuilds it from the objects that can be read."""

from dataclasses import dataclass
from datetime import datetime
from functools import partial
from pathlib import Path

from pykvd.backup.read_ahead import read_ahead
from pykvd.backup.rebuilding import (
    Progress,
    Rebuilt,
    discard,
    read_through,
    rebuild,
    times_of,
)
from pykvd.backup.time_lookup import Locator
from pykvd.store.archive import ArchiveError, RefusedError
from pykvd.store.archive.catalog import Catalog, Includes, has_revision, has_time, nearest
from pykvd.store.archive.names import Name, Timeline, show_time
from pykvd.store.archive.objects import Archive, BadObjectError
from pykvd.store.archive.timeline import RestorePlan
from pykvd.store.mvcc.tables import SHORT_TTL

_NS = 10**9
INEXACT = (
    "users, roles and leases may be those of a later moment; a lease that is unknown has a TTL of "
    f"{SHORT_TTL} seconds"
)
WAS_CORRUPT = (
    "the alarm CORRUPT was raised at that moment, and the member that archived may be the one that "
    "differed: check the data, or restore an earlier moment; the new cluster has no alarm"
)


def no_progress(_done: int, _total: int) -> None:
    """Ignore the progress of a restore; the default `Progress` callback."""


@dataclass(frozen=True)
class Restored:
    """The result of a restore.

    `revision` and `time_ns` are those of the newest restored change. `time_ns` is 0 if there is no
    change or a server's clock was wrong; `label_ns` is a time to display, even in those cases. The
    new cluster starts at revision `bumped_to` or higher; with `exact`, at `revision`. `warnings`
    name unusable backup files, data that may differ from the requested moment, and revisions that
    the new cluster will give out a second time.
    """

    revision: int
    time_ns: int
    bumped_to: int
    timeline: Timeline | None = None
    """The cluster whose changes were restored."""
    warnings: tuple[str, ...] = ()
    label_ns: int = 0


@dataclass(frozen=True)
class Moment:
    """The point to restore: a revision, a time, or else the newest state.

    A time is a datetime or nanoseconds since the epoch. Among several clusters `timeline` chooses,
    or else `cluster_id`.
    """

    revision: int | None = None
    at: datetime | int | None = None
    timeline: str = ""
    cluster_id: int = 0

    def __post_init__(self) -> None:
        if self.revision is not None and self.at is not None:
            raise ArchiveError("give a revision or a time, not both")
        try:
            show_time(self.time_ns or 0)
        except OverflowError:
            raise ArchiveError("that time is outside the years 1 to 9999") from None

    @property
    def time_ns(self) -> int | None:
        """`at` in nanoseconds since the epoch."""
        return int(self.at.timestamp() * _NS) if isinstance(self.at, datetime) else self.at

    @property
    def includes(self) -> Includes | None:
        """A predicate that tells whether an archived range covers the wanted revision or time.

        None if the newest state is wanted.
        """
        if self.time_ns is not None:
            return has_time(self.time_ns)
        return None if self.revision is None else has_revision(self.revision)

    def among(self, catalog: Catalog) -> Catalog:
        """Narrow an archive listing to the requested timeline, if any. Raises ArchiveError."""
        return catalog.only(self.timeline) if self.timeline else catalog


def rebuild_moment(
    archive: Archive,
    catalog: Catalog,
    moment: Moment,
    directory: Path,
    *,
    whole: bool = True,
    progress: Progress = no_progress,
) -> Restored:
    """Build the data file for a revision or time from an archive, avoiding unreadable objects.

    Unless it must be `whole`, users, roles and leases may be those of a later moment. Raises
    ArchiveError, RestoreError, OSError.
    """
    bad: dict[Name, str] = {}
    while True:
        usable = moment.among(catalog.without(bad) if bad else catalog)
        try:
            plan, found = _attempt(archive, usable, moment, directory, progress, whole=whole)
        except BadObjectError as error:
            bad[error.name] = str(error)
            discard(directory)
        except ArchiveError as error:
            if not bad:
                raise
            # Where one object is damaged, others may be. Check that the revision which the error
            # advises can really be restored.
            more = _damage_in_advice(archive, usable, moment, error)
            if more:
                bad[more.name] = str(more)
                discard(directory)
                continue
            raise ArchiveError(f"{next(iter(bad.values()))}; without it, {error}") from None
        else:
            warnings = [f"{text}; other objects were used instead" for text in bad.values()]
            if found.inexact:
                warnings.append(INEXACT)
            if found.corrupt:
                warnings.append(WAS_CORRUPT)
            revision = found.revision
            timeline = plan.snapshot.timeline
            return Restored(
                revision, found.time_ns, revision, timeline, (*warnings,), found.label_ns
            )


def _damage_in_advice(
    archive: Archive, catalog: Catalog, moment: Moment, error: ArchiveError
) -> BadObjectError | None:
    """Check that the revision which an error suggests instead can be read; return any damage."""
    if isinstance(error, RefusedError) and error.nearest:
        plan = catalog.plan(error.nearest, moment.cluster_id)
        try:
            for name, content in read_ahead(archive, (plan.snapshot, *plan.logs)):
                read_through(name, content)
        except BadObjectError as found:
            return found
    return None


def _attempt(
    archive: Archive,
    catalog: Catalog,
    moment: Moment,
    directory: Path,
    progress: Progress,
    *,
    whole: bool,
) -> tuple[RestorePlan, Rebuilt]:
    """Plan and rebuild the state at a revision or time, assuming that all objects can be read."""
    lineage = catalog.choose(moment.cluster_id, moment.includes)
    time_ns = moment.time_ns
    locator = None
    if time_ns is not None:
        times = partial(times_of, archive, directory=directory)
        locator = Locator(archive, catalog, lineage, time_ns, times)
    plan = locator.locate() if locator else catalog.plan(moment.revision, moment.cluster_id)
    # If the store was once rolled back, the history in its snapshots lacks the writes that the
    # rollback lost. So if the timeline that the store left also covers the requested revision or
    # time, make the user choose between the two timelines.
    includes = moment.includes
    if plan.keys_only and includes and (others := catalog.retired_with(lineage, includes)):
        raise ArchiveError(
            f"several timelines have that moment: choose with --timeline {others} or "
            f"{plan.snapshot.timeline.short} (keys only)"
        )
    if plan.keys_only and whole:
        raise _inexact(moment, nearest(lineage, plan.revision or 0))
    found = rebuild(archive, plan, directory, progress)
    if locator:
        locator.confirm(plan, found)
    if found.inexact and whole:
        raise _inexact(moment, found.known or found.revision)
    return plan, found


def _inexact(moment: Moment, known: int | None) -> ArchiveError:
    """Build the error for a restore point whose keys are archived, but not its users and leases.

    It advises revision `known`, whose users, roles and leases are known too.
    """
    what = f"revision {moment.revision}" if moment.time_ns is None else show_time(moment.time_ns)
    return RefusedError(
        f"the archive has the keys of {what}, but not the users, roles and leases of that moment: "
        f"restore --revision {known}, write keys back with --into, or accept those of a later "
        "moment with --later-auth",
        known,
    )

"""Names a moment, and rebuilds it from the objects that can be read."""

from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from pykvd.backup.rebuilding import SHORT_TTL, Progress, Rebuilt, rebuild
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.history import Plan
from pykvd.store.archive.names import History, Name, show_time
from pykvd.store.archive.objects import Archive, BadObjectError

_NS = 10**9
INEXACT = (
    "users, roles and leases may be those of a later moment; a lease that is unknown has a TTL of "
    f"{SHORT_TTL} seconds"
)


def no_progress(_done: int, _total: int) -> None:
    """The default for a `Progress`."""


@dataclass(frozen=True)
class Restored:
    """The result of a restore.

    `revision` and `time_ns` are those of the newest restored change; `bumped_to` is the revision
    from which the new cluster starts, equal to `revision` with `exact`. `warnings` name objects
    that could not be used, and anything that is not as it was at that moment.
    """

    revision: int
    time_ns: int
    bumped_to: int
    history: History | None = None
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True)
class Moment:
    """The point to restore: a revision, a time, or else the newest state.

    A time is a datetime or nanoseconds since the epoch. Among several clusters `history` chooses,
    or else `cluster_id`.
    """

    revision: int | None = None
    at: datetime | int | None = None
    history: str = ""
    cluster_id: int = 0

    def plan(self, catalog: Catalog) -> Plan:
        """Choose the objects to read. Raises ArchiveError."""
        if self.revision is not None and self.at is not None:
            raise ArchiveError("give a revision or a time, not both")
        time_ns = int(self.at.timestamp() * _NS) if isinstance(self.at, datetime) else self.at
        if time_ns is not None and time_ns > catalog.now_ns:
            raise ArchiveError(f"{show_time(time_ns)} is in the future")
        chosen = catalog.only(self.history) if self.history else catalog
        return chosen.plan(self.revision, time_ns, self.cluster_id)


def rebuild_moment(
    archive: Archive,
    catalog: Catalog,
    moment: Moment,
    directory: Path,
    *,
    whole: bool = True,
    progress: Progress = no_progress,
) -> Restored:
    """Make the data file of a moment in `directory`, avoiding objects that cannot be read.

    Unless it must be `whole`, users, roles and leases may be those of a later moment. Raises
    ArchiveError, RestoreError, OSError.
    """
    bad: dict[Name, str] = {}
    while True:
        try:
            plan = moment.plan(catalog.without(bad) if bad else catalog)
            if plan.keys_only and whole:
                raise _inexact(plan, None)
            found = rebuild(archive, plan, directory, progress)
            if found.inexact and whole:
                raise _inexact(plan, found)
        except BadObjectError as error:
            bad[error.name] = str(error)
            for file in directory.iterdir():
                file.unlink()
        except ArchiveError as error:
            if not bad:
                raise
            raise ArchiveError(f"{next(iter(bad.values()))}; without it, {error}") from None
        else:
            warnings = [f"{text}; other objects were used instead" for text in bad.values()]
            warnings += [INEXACT] if found.inexact else []
            history = plan.snapshot.history
            return Restored(found.revision, found.time_ns, found.revision, history, (*warnings,))


def _inexact(plan: Plan, found: Rebuilt | None) -> ArchiveError:
    """The error for a moment of which only the keys are known."""
    what = f"revision {plan.revision}" if plan.time_ns is None else show_time(plan.time_ns)
    known = max(each.last for each in (plan.snapshot, *plan.logs))
    if found and plan.time_ns is not None:
        known = max(found.revision, plan.snapshot.last)
    return ArchiveError(
        f"the archive has the keys of {what}, but not the users, roles and leases of that moment: "
        f"restore --revision {known}, write keys back with --into, or accept those of a later "
        "moment with --later-auth"
    )

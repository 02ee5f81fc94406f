"""Finds the later changes of users, roles and passwords that a restore undoes.

Those are the changes in the rest of the restored timeline, and within each later one. What an
earlier restore has undone is no change. The result is advice: nothing here fails the restore.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from copy import deepcopy
from functools import lru_cache, partial
from itertools import dropwhile, pairwise
from pathlib import Path
from shutil import disk_usage
from tempfile import TemporaryDirectory
from typing import NamedTuple

from pykvd.backup.read_ahead import read_ahead
from pykvd.backup.rebuilding import DATA_FILE
from pykvd.backup.restore_point import Restored
from pykvd.common.gotext.quoting import quote
from pykvd.offline.restore import RestoreError
from pykvd.offline.snapshot_file import opened
from pykvd.pb.auth_pb2 import Role, User
from pykvd.store.archive import PARENT_END_KEY, ArchiveError
from pykvd.store.archive.catalog import Catalog, is_one_store
from pykvd.store.archive.changes import Changes
from pykvd.store.archive.names import Name
from pykvd.store.archive.objects import Archive, decode_log
from pykvd.store.archive.timeline import Lineage, RestorableTimeline
from pykvd.store.auth.store import ENABLED, REVISION
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.tables import AUTH_TABLE, META_TABLE, ROLE_TABLE, USER_TABLE

#: The most users or roles that are named for one kind of change.
_NAMED = 20
_AUTH_OFF = "auth is off, so every client has full access"
_AUTH_ON = "auth is on again"
_UNREADABLE = (ArchiveError, RestoreError, OSError)


class AuthTables:
    """A copy of a store's users, roles and auth status, which can follow archived changes."""

    def __init__(self, store: Environment) -> None:
        self._rows = {
            table: dict(store.table(table)) for table in (AUTH_TABLE, USER_TABLE, ROLE_TABLE)
        }
        #: If the store was restored from a timeline's newest state: that timeline's last object.
        self.parent_end = dict(store.table(META_TABLE)).get(PARENT_END_KEY, b"").decode()

    def apply(self, changes: Changes) -> None:
        """Apply a log's changes. Each replaces a whole row, so logs may overlap."""
        if changes.complete:
            self._rows = {table: {} for table in self._rows}
        for change in changes.tables:
            rows = self._rows.get(change.table)
            if rows is None:
                continue
            if change.value is None:
                rows.pop(change.key, None)
            else:
                rows[change.key] = change.value

    @property
    def is_enabled(self) -> bool:
        """Whether auth is on."""
        return self._rows[AUTH_TABLE].get(ENABLED) == b"1"

    @property
    def revision(self) -> int:
        """The auth revision, which each change of a user or role raises."""
        return int(self._rows[AUTH_TABLE].get(REVISION, b"1"))

    def users(self) -> dict[bytes, User]:
        """The users by name."""
        return {each.name: each for each in map(User.FromString, self._rows[USER_TABLE].values())}

    def roles(self) -> dict[bytes, Role]:
        """The roles by name."""
        return {each.name: each for each in map(Role.FromString, self._rows[ROLE_TABLE].values())}


#: The auth at the start and at the end of each series of timelines.
_Periods = list[tuple[AuthTables, AuthTables]]
#: The names of users or roles for each kind of change that a restore undoes.
_Undone = defaultdict[str, set[bytes]]


class _Start(NamedTuple):
    """The auth with which a series of timelines began."""

    auth: AuthTables | None
    """None if the snapshot that had it is gone or cannot be read."""
    error: Exception | None = None
    """Why that snapshot cannot be read."""


def undone_auth(
    archive: Archive,
    catalog: Catalog,
    head: RestorableTimeline,
    done: Restored,
    store: Environment,
    *,
    near: Path,
) -> list[str]:
    """Return warnings of the changes of auth, up to the end of `head`, that `store` lacks.

    The snapshots that are needed for that are downloaded to a temporary directory in `near`.
    """
    restored = AuthTables(store)
    timelines = [*dropwhile(lambda each: each.id != done.timeline, catalog.lineage(head))]
    download = lru_cache(maxsize=1)(partial(_auth_of_snapshot, archive, near=near))
    periods = []
    errors: list[Exception] = []
    has_gap = False
    for (start, start_error), timeline in _series(catalog, timelines, restored, download):
        has_gap = has_gap or start is None
        # The newest state makes up for the unknown start of its own series, but of no other.
        if start_error and timeline is not timelines[-1]:
            errors.append(start_error)
        try:
            snapshot = _snapshots(timeline)[-1]
            logs = [each.name for each in timeline.logs if each.name.order > snapshot.order]
            if timeline.id == done.timeline and snapshot.last < done.revision:
                # The restored store already has this snapshot and the first logs.
                logs = [each for each in logs if each.last >= done.revision]
                end = deepcopy(restored)
            else:
                end = deepcopy(download(snapshot))
            if has_gap and timeline is timelines[-1]:
                # Any difference in the newest state may date from a period that is unknown.
                periods.append((restored, end))
            else:
                periods.append((start or deepcopy(end), end))
            for name, content in read_ahead(archive, logs):
                end.apply(decode_log(name, content))
        except _UNREADABLE as error:
            has_gap = True
            errors.append(error)
    unchecked = [
        "could not check the archive for later changes of auth, which a restore undoes "
        f"({error}): check `pykvctl auth status` and `pykvctl user list` before clients connect"
        for error in errors[:1]
    ]
    known = _undone(restored, periods)
    findings = ". Also, ".join([*_tell_changes(known), *_tell_doubts(restored, periods, known)])
    return [findings, *unchecked] if findings else unchecked


def _series(
    catalog: Catalog,
    timelines: Lineage,
    restored: AuthTables,
    download: Callable[[Name], AuthTables],
) -> Iterator[tuple[_Start, RestorableTimeline]]:
    """Split timelines where a restore went back; yield each series' start and last timeline."""
    absorbed = catalog.succession.absorbed()
    start = _Start(restored)
    for earlier, later in pairwise(timelines):
        is_deployed = earlier in absorbed and catalog.succession.is_deployment(later)
        if is_deployed or is_one_store(earlier.id, later.id):
            continue
        try:
            oldest = download(_snapshots(later)[0])
        except _UNREADABLE as error:
            yield start, earlier
            start = _Start(None, error)
            continue
        if oldest.parent_end != str(earlier.newest):
            yield start, earlier
            start = _Start(oldest if _has_first_snapshot(catalog, later) else None)
    yield start, timelines[-1]


def _has_first_snapshot(catalog: Catalog, timeline: RestorableTimeline) -> bool:
    """Return whether a timeline still has the snapshot that was begun before its first link."""
    times = (each.time_ns for each in catalog.links if each.later == timeline.id.number)
    return _snapshots(timeline)[0].until <= min(times, default=0)


def _snapshots(timeline: RestorableTimeline) -> list[Name]:
    if not timeline.snapshots:
        raise ArchiveError(f"timeline {timeline.id.short} has no snapshot")
    return [each.name for each in timeline.snapshots]


def _auth_of_snapshot(archive: Archive, snapshot: Name, near: Path) -> AuthTables:
    """Download a snapshot and read its auth. Raises ArchiveError, RestoreError, OSError."""
    # Leave half of the free space: a member may still be running on this disk.
    allowed = disk_usage(near).free // 2
    with TemporaryDirectory(prefix="later-", dir=near) as scratch:
        file = Path(scratch, DATA_FILE)
        with file.open("xb") as copy:
            for block in archive.read(snapshot):
                if copy.tell() + len(block) > allowed:
                    raise ArchiveError("too little disk space for a later snapshot")
                copy.write(block)
        with opened(file, file.stat().st_size, readonly=True) as environment:
            return AuthTables(environment)


def _tell_changes(known: _Undone) -> Iterator[str]:
    """Describe the changes that the archive proves."""
    changes = [
        change if change in (_AUTH_OFF, _AUTH_ON) else f"{change}: {_listed(sorted(names))}"
        for change, names in known.items()
        if names
    ]
    if changes:
        yield (
            "the archive has later changes of auth, which this restore undoes: "
            f"{'; '.join(changes)}. Before clients connect, repeat these changes with "
            "`pykvctl user`, `pykvctl role` and `pykvctl auth`"
        )


def _tell_doubts(restored: AuthTables, periods: _Periods, known: _Undone) -> Iterator[str]:
    """Describe the differences from a later series that no known change explains.

    They may be changes that were made while backups were off. They may as well come from another
    branch of the archive, so this text does not advise to repeat them.
    """
    signs = set[str]()
    names = set[bytes]()
    for start, end in periods:
        found = _differences(restored, end)
        doubts = {change: found[change] - known[change] for change in found}
        if doubts.pop(_AUTH_OFF):
            signs.add("auth was on")
        if start.revision < restored.revision:
            # This series may lack users who were never deleted, so it names nobody.
            if any(doubts.values()):
                signs.add("a lower auth revision")
            continue
        # Enabling auth raises no revision, so at an equal one auth may never have been on.
        if doubts.pop(_AUTH_ON) and start.revision > restored.revision:
            signs.add("auth was off")
        names.update(*doubts.values())
    details = sorted(signs)
    if names:
        details.append(f"other users or roles: {_listed(sorted(names))}")
    if details:
        yield (
            f"a later timeline had other auth than this restore has ({'; '.join(details)}). "
            "It may come from another moment, or have changed while backups were off. Before "
            "clients connect, check auth with `pykvctl user`, `pykvctl role` and `pykvctl auth`"
        )


def _undone(restored: AuthTables, periods: _Periods) -> _Undone:
    """Return what has changed from the start to the end of a period, and `restored` lacks."""
    undone = _Undone(set)
    for start, end in periods:
        lacking = _differences(restored, end)
        for change, names in _differences(start, end).items():
            undone[change] |= names & lacking[change]
    return undone


def _differences(restored: AuthTables, newest: AuthTables) -> dict[str, set[bytes]]:
    """Return the names of the rows that differ, for each kind of difference."""
    old_users = restored.users()
    new_users = newest.users()
    old_roles = restored.roles()
    new_roles = newest.roles()
    users = old_users.keys() & new_users.keys()
    roles = old_roles.keys() & new_roles.keys()
    return {
        _AUTH_OFF: {ENABLED} if newest.is_enabled and not restored.is_enabled else set(),
        _AUTH_ON: {ENABLED} if restored.is_enabled and not newest.is_enabled else set(),
        "deleted users are back": old_users.keys() - users,
        "users have their old passwords": {
            each for each in users if old_users[each].password != new_users[each].password
        },
        "users have their old roles": {
            each for each in users if old_users[each].roles != new_users[each].roles
        },
        "newer users are missing": new_users.keys() - users,
        "deleted roles are back": old_roles.keys() - roles,
        "roles have their old permissions": {
            each for each in roles if old_roles[each] != new_roles[each]
        },
        "newer roles are missing": new_roles.keys() - roles,
    }


def _listed(names: Sequence[bytes]) -> str:
    others = f" and {len(names) - _NAMED} more" if len(names) > _NAMED else ""
    return ", ".join(map(quote, names[:_NAMED])) + others

"""Warns of the users, roles and passwords that a restore of an earlier moment brings back.

It compares the restored auth with the last auth that the archive has of the same store, and of each
store that was restored since. The result is advice: nothing here fails the restore.
"""

from collections.abc import Iterator, Sequence
from copy import deepcopy
from itertools import dropwhile, pairwise
from pathlib import Path
from shutil import disk_usage
from tempfile import TemporaryDirectory

from pykvd.backup.read_ahead import read_ahead
from pykvd.backup.rebuilding import DATA_FILE
from pykvd.backup.restore_point import Restored
from pykvd.common.gotext.quoting import quote
from pykvd.offline.restore import RestoreError
from pykvd.offline.snapshot_file import opened
from pykvd.pb.auth_pb2 import Role, User
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.catalog import Catalog, is_one_store
from pykvd.store.archive.changes import Changes
from pykvd.store.archive.names import Name
from pykvd.store.archive.objects import Archive, decode_log
from pykvd.store.archive.timeline import Lineage, RestorableTimeline
from pykvd.store.auth.store import ENABLED
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.tables import AUTH_TABLE, ROLE_TABLE, USER_TABLE

#: The most users or roles that are named for one kind of change.
_NAMED = 20
_AUTH_OFF = "auth is off, so every client has full access"
_AUTH_ON = "auth is on again"
_COMMANDS = "`pykvctl user`, `pykvctl role` and `pykvctl auth`"


class AuthTables:
    """A copy of a store's users, roles and auth status, which can follow archived changes."""

    def __init__(self, store: Environment) -> None:
        self._rows = {
            table: dict(store.table(table)) for table in (AUTH_TABLE, USER_TABLE, ROLE_TABLE)
        }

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

    def users(self) -> dict[bytes, User]:
        """The users by name."""
        return {each.name: each for each in map(User.FromString, self._rows[USER_TABLE].values())}

    def roles(self) -> dict[bytes, Role]:
        """The roles by name."""
        return {each.name: each for each in map(Role.FromString, self._rows[ROLE_TABLE].values())}


#: For each kind of difference between two states of auth, the users or roles that it concerns.
_Differences = dict[str, set[bytes]]


def undone_auth(
    archive: Archive,
    catalog: Catalog,
    head: RestorableTimeline,
    done: Restored,
    store: Environment,
    *,
    near: Path,
) -> list[str]:
    """Return warnings of how auth in the restored `store` differs from later states up to `head`.

    The snapshots that are needed for that are downloaded to a temporary directory in `near`.
    """
    restored = AuthTables(store)
    lineage = [*dropwhile(lambda each: each.id != done.timeline, catalog.lineage(head))]
    found: list[_Differences] = []
    errors: list[Exception] = []
    for timeline in _last_of_each_store(catalog, lineage):
        last = deepcopy(restored)
        try:
            snapshot = _last_snapshot(timeline)
            logs = [each.name for each in timeline.logs if each.name.order > snapshot.order]
            if timeline.id == done.timeline and snapshot.last < done.revision:
                # The restored store already has this snapshot and the first logs.
                logs = [each for each in logs if each.last >= done.revision]
            else:
                last = _auth_of_snapshot(archive, snapshot, near)
            for name, content in read_ahead(archive, logs):
                last.apply(decode_log(name, content))
        except (ArchiveError, RestoreError, OSError) as error:
            errors.append(error)
        found.append(_differences(restored, last))
    own, *of_later_stores = found
    warnings = [_undone_changes(own), _other_auth(of_later_stores, own)]
    if errors:
        warnings.append(
            "could not check the archive for later changes of auth, which a restore undoes "
            f"({errors[0]}): check `pykvctl auth status` and `pykvctl user list` before clients "
            "connect"
        )
    return [each for each in warnings if each]


def _last_of_each_store(catalog: Catalog, lineage: Lineage) -> Iterator[RestorableTimeline]:
    """Yield the timelines of a lineage, except those that the next one simply continues.

    One store can write several timelines, and each start with `--if-missing` begins another.
    """
    succession = catalog.succession
    absorbed = succession.absorbed()
    for earlier, later in pairwise(lineage):
        is_redeployed = earlier in absorbed and succession.is_deployment(later)
        if not (is_redeployed or is_one_store(earlier.id, later.id)):
            yield earlier
    yield lineage[-1]


def _last_snapshot(timeline: RestorableTimeline) -> Name:
    if not timeline.snapshots:
        raise ArchiveError(f"timeline {timeline.id.short} has no snapshot")
    return timeline.snapshots[-1].name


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


def _undone_changes(found: _Differences) -> str:
    """Describe the changes of users, roles and auth settings that the restore undoes.

    `found` says how the restored state differs from the same store's newest archived state.
    """
    changes = [
        kind if kind in (_AUTH_OFF, _AUTH_ON) else f"{kind}: {_listed(names)}"
        for kind, names in found.items()
        if names
    ]
    if not changes:
        return ""
    return (
        "the archive has later changes of auth, which this restore undoes: "
        f"{'; '.join(changes)}. Before clients connect, repeat these changes with {_COMMANDS}"
    )


def _other_auth(found: Sequence[_Differences], reported: _Differences) -> str:
    """Describe how auth differs in stores that earlier restores have made from the same archive.

    `found` has the differences for each such store; those in `reported` are left out. Such a store
    may have been restored to an earlier moment than the one being restored now, so a difference may
    be an old setting rather than a later change.
    """
    new = {kind: set().union(*(each[kind] for each in found)) - reported[kind] for kind in reported}
    details = []
    if new.pop(_AUTH_OFF):
        details.append("auth was on")
    if new.pop(_AUTH_ON):
        details.append("auth was off")
    if names := set().union(*new.values()):
        details.append(f"other users or roles: {_listed(names)}")
    if not details:
        return ""
    return (
        f"a later timeline had other auth than this restore has ({'; '.join(details)}). That may "
        "be a later change, or date from the moment to which that timeline was restored. Before "
        f"clients connect, check auth with {_COMMANDS}"
    )


def _differences(restored: AuthTables, newest: AuthTables) -> _Differences:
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


def _listed(names: set[bytes]) -> str:
    others = f" and {len(names) - _NAMED} more" if len(names) > _NAMED else ""
    return ", ".join(map(quote, sorted(names)[:_NAMED])) + others

"""Finds the later changes of users, roles and passwords that a restore undoes.

Only the newest snapshot and the logs after it are read. The result is advice: nothing that goes
wrong here fails the restore.
"""

from collections.abc import Iterator, Sequence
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
from pykvd.store.archive.changes import Changes
from pykvd.store.archive.names import Name
from pykvd.store.archive.objects import Archive, decode_log
from pykvd.store.archive.timeline import RestorableTimeline
from pykvd.store.auth.store import ENABLED
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.tables import AUTH_TABLE, ROLE_TABLE, USER_TABLE

#: The most users or roles that are named for one kind of change.
_NAMED = 20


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


def undone_auth(
    archive: Archive, timeline: RestorableTimeline, done: Restored, store: Environment, near: Path
) -> list[str]:
    """Return warnings if auth in the restored `store` differs from the newest in `timeline`.

    A snapshot that is needed for that is downloaded to a temporary directory in `near`.
    """
    restored = AuthTables(store)
    newest = AuthTables(store)
    unchecked = []
    try:
        snapshot = _newest_snapshot(timeline)
        logs = [each.name for each in timeline.logs if each.name.order > snapshot.order]
        if timeline.id == done.history and snapshot.last < done.revision:
            # The restored store already has this snapshot and the first logs.
            logs = [each for each in logs if each.last >= done.revision]
        else:
            newest = _auth_of_snapshot(archive, snapshot, near)
        for name, content in read_ahead(archive, logs):
            newest.apply(decode_log(name, content))
    except (ArchiveError, RestoreError, OSError) as error:
        unchecked.append(
            f"could not check the archive for later changes of auth, which a restore undoes "
            f"({error}): check `pykvctl auth status` and `pykvctl user list` before clients connect"
        )
    differences = "; ".join(_differences(restored, newest))
    if not differences:
        return unchecked
    undone = (
        f"the archive has later changes of auth, which this restore undoes: {differences}. Before "
        "clients connect, repeat these changes with `pykvctl user`, `pykvctl role` and "
        "`pykvctl auth`"
    )
    return [undone, *unchecked]


def _newest_snapshot(timeline: RestorableTimeline) -> Name:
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
                    raise ArchiveError("too little disk space for the newest snapshot")
                copy.write(block)
        with opened(file, file.stat().st_size, readonly=True) as environment:
            return AuthTables(environment)


def _differences(restored: AuthTables, newest: AuthTables) -> Iterator[str]:
    """Describe how the restored auth differs, by names only."""
    if newest.is_enabled and not restored.is_enabled:
        yield "auth is off, so every client has full access"
    if restored.is_enabled and not newest.is_enabled:
        yield "auth is on again"
    old_users = restored.users()
    new_users = newest.users()
    old_roles = restored.roles()
    new_roles = newest.roles()
    users = old_users.keys() & new_users.keys()
    roles = old_roles.keys() & new_roles.keys()
    names = {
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
    for change, affected in names.items():
        if affected:
            yield f"{change}: {_listed(sorted(affected))}"


def _listed(names: Sequence[bytes]) -> str:
    others = f" and {len(names) - _NAMED} more" if len(names) > _NAMED else ""
    return ", ".join(map(quote, names[:_NAMED])) + others

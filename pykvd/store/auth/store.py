"""Users, roles, permissions, the auth revision and whether auth is on: replicated state.

Pure and deterministic: only applied commands change it, by the rules of etcd's auth store. A
refused change raises RpcError with etcd's code and text and changes nothing. `save(table, key,
value)` keeps entries in the store's small tables.
"""

from base64 import b64decode
from binascii import Error as Base64Error
from bisect import bisect_right
from hashlib import sha256
from typing import TYPE_CHECKING

from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.common.steps import STEP, Budget, Work
from pykvd.pb.auth_pb2 import Permission, Role, User
from pykvd.store.auth.identity import Identity
from pykvd.store.auth.intervals import EVERYTHING, IntervalSet, is_valid
from pykvd.store.mvcc.tables import AUTH_TABLE, ROLE_TABLE, USER_TABLE, Read, Save

if TYPE_CHECKING:
    from collections.abc import Callable

ROOT = "root"
#: The keys under which AUTH_TABLE stores whether auth is on, and the auth revision.
ENABLED = b"enabled"
REVISION = b"revision"
#: The longest key that the store's tables take (LMDB's limit).
MAX_KEY_BYTES = 511

#: The error for a password login of a user that has no password, or an invalid stored hash.
NO_PASSWORD = Code.UNKNOWN, "auth: authentication failed, password was given for no password user"


class Grants:
    """What one user may do with keys, merged from all its roles."""

    __slots__ = ("fingerprint", "is_root", "read", "roles", "write")

    def __init__(self, user: User, roles: list[Role]) -> None:
        digest = sha256(user.SerializeToString(deterministic=True))
        for role in roles:
            digest.update(sha256(role.SerializeToString(deterministic=True)).digest())
        #: A hash that changes whenever the user's password, roles or permissions change.
        self.fingerprint = digest.digest()
        self.roles = frozenset(user.roles)
        self.is_root = ROOT in self.roles
        if self.is_root:
            self.read = self.write = EVERYTHING
            return
        permissions = [each for role in roles for each in role.keyPermission]
        self.read = _union(permissions, Permission.READ)
        self.write = _union(permissions, Permission.WRITE)


def _union(permissions: list[Permission], kind: Permission.Type) -> IntervalSet:
    return IntervalSet(
        (each.key, each.range_end)
        for each in permissions
        if each.permType in (kind, Permission.READWRITE)
    )


class AuthStore:
    """The replicated users, roles and permissions, and the checks against them.

    Users and roles can exist while auth is off; `enabled` says whether requests are checked.
    """

    def __init__(self, save: Save) -> None:
        self.enabled = False
        self.revision = 1
        self.users: dict[str, User] = {}
        self.roles: dict[str, Role] = {}
        self._save = save
        #: The merged permissions of users, by name. A change of a user, or of a role that it holds,
        #: removes its entry.
        self._grants: dict[str, Grants] = {}
        #: Callbacks that run after every change of the auth state, before the next command is
        #: applied.
        self.listeners: list[Callable[[], None]] = []
        # The auth revision at which each user's password was set. It is kept in memory only and may
        # differ between members, because the tables do not record it.
        self._password_revisions: dict[str, int] = {}
        self._loaded_revision = 0

    def load(self, table: Read) -> None:
        """Replace everything with the content of the tables."""
        meta = dict(table(AUTH_TABLE))
        self.enabled = meta.get(ENABLED) == b"1"
        self.revision = int(meta.get(REVISION, b"1"))
        users = (User.FromString(value) for _, value in table(USER_TABLE))
        self.users = {user.name.decode(): user for user in users}
        roles = (Role.FromString(value) for _, value in table(ROLE_TABLE))
        self.roles = {role.name.decode(): role for role in roles}
        self._grants.clear()
        self._password_revisions.clear()
        self._loaded_revision = self.revision
        self._notify()

    def _changed(self) -> None:
        self.revision += 1
        self._save(AUTH_TABLE, REVISION, b"%d" % self.revision)
        self._notify()

    def _notify(self) -> None:
        for listener in self.listeners:
            listener()

    def _forget_grants_with(self, role: str) -> None:
        """Drop the cached permissions of the users who hold a role."""
        for name in [name for name, grants in self._grants.items() if role in grants.roles]:
            del self._grants[name]

    # The methods below check a caller's permissions.

    def password_revision(self, name: str) -> int:
        """The revision since which this member knows the user with its present password.

        Members may differ in it, so no applied command may depend on it.
        """
        return self._password_revisions.get(name, self._loaded_revision)

    def shared_secret(self) -> bytes:
        """Return bytes that all members have and no client can read: a password's salted hash.

        The password is root's, or else that of the first user who has one. Without any such user
        the result is empty.
        """
        names = sorted(self.users, key=lambda name: (name != ROOT, name))
        return next(filter(None, (self.users[name].password for name in names)), b"")

    def check_user(self, caller: Identity | None) -> None:
        """Raise unless the caller's user exists; a certificate or JWT may name a deleted user."""
        if caller is None:
            raise Failure.USER_EMPTY.error()
        if caller.user not in self.users:
            raise Failure.PERMISSION_DENIED.error()

    def check_read(self, caller: Identity | None, key: bytes, range_end: bytes = b"") -> None:
        """Raise unless the caller may read every key of the range."""
        if not self.grants_of(caller).read.covers(key, range_end):
            raise Failure.PERMISSION_DENIED.error((key, range_end))

    def check_write(self, caller: Identity | None, key: bytes, range_end: bytes = b"") -> None:
        """Raise unless the caller may write every key of the range."""
        if not self.grants_of(caller).write.covers(key, range_end):
            raise Failure.PERMISSION_DENIED.error((key, range_end))

    def grants_of(self, caller: Identity | None) -> Grants:
        """The caller's permissions; raises if its credentials are invalid or outdated."""
        if caller is None or not caller.revision:
            raise Failure.USER_EMPTY.error()
        if caller.revision < self.revision:
            raise Failure.AUTH_OLD_REVISION.error()
        grants = self._grants.get(caller.user)
        return grants if grants is not None else self._merge(caller.user)

    def _merge(self, name: str) -> Grants:
        user = self.users.get(name)
        if user is None:
            raise Failure.PERMISSION_DENIED.error()
        # Skip roles without an entry: a granted role may have been deleted, and the role root need
        # not exist.
        roles = [self.roles[role] for role in user.roles if role in self.roles]
        grants = self._grants[name] = Grants(user, roles)
        return grants

    def check_admin(self, caller: Identity | None) -> None:
        """Raise unless the caller has the root role; the revision of its token does not matter."""
        if caller is None or not caller.user:
            raise Failure.USER_EMPTY.error()
        user = self.users.get(caller.user)
        if user is None:
            raise Failure.USER_NOT_FOUND.error()
        if ROOT not in user.roles:
            raise Failure.PERMISSION_DENIED.error()

    def is_admin(self, caller: Identity | None) -> bool:
        """Return whether the caller has the root role."""
        user = self.users.get(caller.user) if caller else None
        return user is not None and ROOT in user.roles

    def has_role(self, caller: Identity | None, role: str) -> bool:
        """Whether the caller holds a role."""
        user = self.users.get(caller.user) if caller else None
        return user is not None and role in user.roles

    # The methods below turn auth on and off.

    def enable(self) -> None:
        """Turn auth on, without a new auth revision; needs a root user with the root role."""
        if self.enabled:
            return
        root = self.users.get(ROOT)
        if root is None:
            raise Failure.ROOT_USER_MISSING.error()
        if ROOT not in root.roles:
            raise Failure.ROOT_ROLE_MISSING.error()
        self.enabled = True
        self._save(AUTH_TABLE, ENABLED, b"1")
        self._notify()

    def disable(self) -> None:
        """Turn auth off."""
        if not self.enabled:
            return
        self.enabled = False
        self._save(AUTH_TABLE, ENABLED, None)
        self._changed()

    # The methods below read and change users.

    def user(self, name: str) -> User:
        """Return a user; raises if it does not exist."""
        user = self.users.get(name)
        if user is None:
            raise Failure.USER_NOT_FOUND.error()
        return user

    def _put_user(self, user: User) -> None:
        name = user.name.decode()
        self.users[name] = user
        self._grants.pop(name, None)
        self._save_user(user)

    def _save_user(self, user: User) -> None:
        self._save(USER_TABLE, entry_key(user.name), user.SerializeToString(deterministic=True))

    def add_user(self, name: str, hashed: str, *, no_password: bool) -> None:
        """Add a user without roles; `hashed` is the password's hash in base64."""
        if not name:
            raise Failure.USER_EMPTY.error()
        if name in self.users:
            raise Failure.USER_EXISTS.error()
        user = User(name=name.encode(), password=b"" if no_password else _hash_of(hashed))
        user.options.no_password = no_password
        self._put_user(user)
        self._changed()
        self._password_revisions[name] = self.revision

    def delete_user(self, name: str) -> None:
        """Remove a user; root stays while auth is on."""
        if self.enabled and name == ROOT:
            raise Failure.INVALID_AUTH_MANAGEMENT.error()
        user = self.user(name)
        del self.users[name]
        self._grants.pop(name, None)
        self._password_revisions.pop(name, None)
        self._save(USER_TABLE, entry_key(user.name), None)
        self._changed()

    def change_password(self, name: str, hashed: str) -> None:
        """Replace a user's hash (base64); a user without a password stays without."""
        user = self.user(name)
        user.password = b"" if user.options.no_password else _hash_of(hashed)
        self._put_user(user)
        self._changed()
        self._password_revisions[name] = self.revision

    def grant_role(self, name: str, role: str) -> None:
        """Grant a user a role; does nothing if it has the role."""
        user = self.user(name)
        if role != ROOT and role not in self.roles:
            raise Failure.ROLE_NOT_FOUND.error()
        if role in user.roles:
            return
        user.roles[:] = sorted((*user.roles, role))
        self._put_user(user)
        self._changed()

    def revoke_role(self, name: str, role: str) -> None:
        """Take a role from a user; the user root cannot lose the root role while auth is on."""
        if self.enabled and name == role == ROOT:
            raise Failure.INVALID_AUTH_MANAGEMENT.error()
        user = self.user(name)
        if role not in user.roles:
            raise Failure.ROLE_NOT_GRANTED.error()
        user.roles.remove(role)
        self._put_user(user)
        self._changed()

    # The methods below read and change roles.

    def role(self, name: str) -> Role:
        """Return a role; raises if it does not exist."""
        role = self.roles.get(name)
        if role is None:
            raise Failure.ROLE_NOT_FOUND.error()
        return role

    def _put_role(self, role: Role) -> None:
        name = role.name.decode()
        self.roles[name] = role
        self._forget_grants_with(name)
        self._save(ROLE_TABLE, entry_key(role.name), role.SerializeToString(deterministic=True))

    def add_role(self, name: str) -> None:
        """Add a role without permissions."""
        if not name:
            raise Failure.ROLE_EMPTY.error()
        if name in self.roles:
            raise Failure.ROLE_EXISTS.error()
        self._put_role(Role(name=name.encode()))
        self._changed()

    def delete_role(self, name: str) -> Work[None]:
        """Remove a role, also from its users; root stays while auth is on.

        The users are changed in copies, so that reads see all of it or nothing.
        """
        if self.enabled and name == ROOT:
            raise Failure.INVALID_AUTH_MANAGEMENT.error()
        role = self.role(name)
        budget = Budget(STEP)
        before = self.users
        after = {}
        for holder, user in before.items():
            after[holder] = user
            if name in user.roles:
                copy = after[holder] = User()
                copy.CopyFrom(user)
                copy.roles.remove(name)
                self._save_user(copy)
            if budget.spend(4 + len(user.roles)):
                yield
        self.users = after
        del self.roles[name]
        self._forget_grants_with(name)
        self._save(ROLE_TABLE, entry_key(role.name), None)
        self._changed()
        # Free the old copies of the users a few at a time; freeing all at once would block the
        # event loop.
        while before:
            before.popitem()
            if budget.spend(1):
                yield

    def grant_permission(self, name: str, permission: Permission | None) -> None:
        """Grant a role a permission for a range, or change the one that it has for that range."""
        if permission is None:
            raise Failure.PERMISSION_NOT_GIVEN.error()
        key = permission.key
        range_end = permission.range_end
        if not is_valid(key, range_end):
            raise Failure.INVALID_AUTH_MANAGEMENT.error()
        role = self.role(name)
        for granted in role.keyPermission:
            if (granted.key, granted.range_end) == (key, range_end):
                granted.permType = permission.permType
                break
        else:
            keys = [granted.key for granted in role.keyPermission]
            role.keyPermission.insert(bisect_right(keys, key), permission)
        self._put_role(role)
        self._changed()

    def revoke_permission(self, name: str, key: bytes, range_end: bytes) -> None:
        """Revoke the permission that was granted for exactly this range."""
        role = self.role(name)
        kept = [
            each for each in role.keyPermission if (each.key, each.range_end) != (key, range_end)
        ]
        if len(kept) == len(role.keyPermission):
            raise Failure.PERMISSION_NOT_GRANTED.error()
        del role.keyPermission[:]
        role.keyPermission.extend(kept)
        self._put_role(role)
        self._changed()


def entry_key(name: bytes) -> bytes:
    """The key of a user's or role's entry: its name; a long one ends with a hash instead.

    Shortened keys have MAX_KEY_BYTES and no others do, so they cannot equal another name.
    """
    digest = sha256(name).digest()
    kept = MAX_KEY_BYTES - len(digest)
    return name if len(name) <= kept else name[:kept] + digest


def _hash_of(text: str) -> bytes:
    try:
        return b64decode(text, validate=True)
    except (Base64Error, ValueError):
        raise RpcError(*NO_PASSWORD) from None

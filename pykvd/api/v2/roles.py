"""Users and roles of the v2 API: pure functions that check permissions and plan changes.

A user is `{"user", "password", "roles"}`, its password a bcrypt hash; a role is `{"role",
"permissions": {"kv": {"read": [...], "write": [...]}}}` with paths that may end in `*`.
"""

from __future__ import annotations

from typing import Any, Final

from pykvd.api.v2.answers import PageError

Fields = dict[str, Any]

ROOT: Final = "root"
GUEST: Final = "guest"
_EVERYTHING: Final = {"kv": {"read": ["/*"], "write": ["/*"]}}
ROOT_ROLE: Final[Fields] = {"role": ROOT, "permissions": _EVERYTHING}
GUEST_ROLE: Final[Fields] = {"role": GUEST, "permissions": {"kv": {"read": [], "write": []}}}


def allows(role: Fields, path: str, *, write: bool, recursive: bool) -> bool:
    """Whether a role covers a path; with `recursive`, all below it too."""
    if role["role"] == ROOT:
        return True
    patterns = role["permissions"]["kv"]["write" if write else "read"] or ()
    for pattern in patterns:
        if pattern.endswith("*"):
            if path.startswith(pattern[:-1]):
                return True
        elif path == pattern and not recursive:
            return True
    return False


def changed_user(old: Fields, request: Fields, password: str) -> Fields:
    """Return a user after grants, revocations or a new password hash. Raises PageError."""
    name = old["user"]
    roles = set(old["roles"] or ())
    for role in request.get("grant") or ():
        if role in roles:
            raise PageError(409, f"auth: Granting duplicate role {role} for user {name}")
        roles.add(role)
    for role in request.get("revoke") or ():
        if role not in roles:
            raise PageError(409, f"auth: Revoking ungranted role {role} for user {name}")
        roles.remove(role)
    new = {"user": name, "password": password or old["password"], "roles": sorted(roles)}
    if new == old | {"roles": sorted(old["roles"] or ())}:
        text = "auth: User not updated. Use grant/revoke/password to update the user."
        raise PageError(400, text)
    return new


def changed_role(old: Fields, request: Fields) -> Fields:
    """Return a role after grants and revocations. Raises PageError."""
    permissions = {}
    for kind in ("read", "write"):
        paths = set(old["permissions"]["kv"][kind] or ())
        for path in paths_of(request, "grant", kind):
            if path in paths:
                raise PageError(409, f"auth: Granting duplicate {kind} permission {path}")
            paths.add(path)
        permissions[kind] = sorted(paths - set(paths_of(request, "revoke", kind)))
    new = {"role": old["role"], "permissions": {"kv": permissions}}
    if new == old:
        text = "auth: Role not updated. Use grant/revoke to update the role."
        raise PageError(400, text)
    return new


def paths_of(request: Fields, field: str, kind: str) -> list[str]:
    """Return the paths that a request grants or revokes, or has as permissions."""
    permissions = (request.get(field) or {}).get("kv") or {}
    return permissions.get(kind) or []


def new_role(request: Fields) -> Fields:
    """Return the role that a request describes."""
    given = (request.get("permissions") or {}).get("kv") or {}
    return {
        "role": request["role"],
        "permissions": {"kv": {kind: given.get(kind) for kind in ("read", "write")}},
    }


def check_shape(request: object) -> Fields:
    """Return a request whose fields have the right types. Raises PageError."""
    lists: list[object] = []
    good = isinstance(request, dict)
    if isinstance(request, dict):
        for name in ("permissions", "grant", "revoke", "roles"):
            value = request.get(name)
            if isinstance(value, dict):
                permissions = value.get("kv") or {}
                good = good and isinstance(permissions, dict)
                lists += [permissions.get("read"), permissions.get("write")] if good else []
            else:
                lists.append(value)
        texts = (request.get(name, "") for name in ("user", "role", "password"))
        good = good and all(isinstance(text, str) for text in texts)
    if not good or not all(map(_is_list_of_texts, lists)):
        raise PageError(400, "Invalid JSON in request body.")
    assert isinstance(request, dict)
    return request


def _is_list_of_texts(value: object) -> bool:
    return value is None or (
        isinstance(value, list) and all(isinstance(each, str) for each in value)
    )

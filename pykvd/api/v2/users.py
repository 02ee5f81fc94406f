"""`/v2/auth`: identifies callers, and reads and changes users and roles."""

from __future__ import annotations

import base64
import json
from typing import TYPE_CHECKING, NamedTuple

from pykvd.api.v2 import roles
from pykvd.api.v2.answers import PageError, cluster_header, json_response, refusal, wrong_method
from pykvd.api.v2.errors import UNAUTHORIZED, V2Error
from pykvd.api.v2.records import AUTH
from pykvd.api.v2.roles import (
    GUEST,
    GUEST_ROLE,
    ROOT,
    ROOT_ROLE,
    Fields,
    changed_role,
    changed_user,
    check_shape,
    new_role,
    paths_of,
)
from pykvd.api.v3.local import call_handler
from pykvd.common.etcd.errors import RpcError
from pykvd.common.etcd.methods import AUTHENTICATE
from pykvd.net.http import Response
from pykvd.net.http.tasks import async_handler
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from pykvd.api.v2.changes import KeyRequest
    from pykvd.api.v2.store import V2Store
    from pykvd.api.v3.services import Services
    from pykvd.net.http import Exchange, Handler

    #: The handler of one `/v2/auth` page. It gets the user or role name from the path, and returns
    #: a status and JSON.
    Page = Callable[[Exchange, str], Awaitable[tuple[int, object]]]

REFUSED = PageError(401, "Insufficient credentials")
NEEDS_V3_AUTH = (
    "auth: without v3 auth, any v3 client could read and change the v2 keys; run `pykvctl auth "
    "init` first, and repeat this request with the login of v3's root"
)
NOT_V3_ROOT = (
    "Insufficient credentials: v3 auth is on; log in as a v3 user with the root role, who can also "
    "enable v2 auth, and then grant keys to v2 users or to the role guest"
)


class V3Caller(NamedTuple):
    """A v2 client as the caller of a v3 service, whose checks apply to it."""

    peer: str
    metadata: Mapping[str, str | bytes] = {}
    deadline: float | None = None
    common_name: str = ""


class V2Login(NamedTuple):
    """A v2 user and the hash that its password matched; both are empty after a failed login."""

    name: str = ""
    password: str = ""
    v3_password: bytes | None = None
    """Set instead of `password` if the caller has logged in as a v3 user with the root role.

    It is the hash of that user's password.
    """


class Users:
    """Checks v2 requests by HTTP basic authentication, and serves `/v2/auth/...`."""

    def __init__(self, store: V2Store, services: Services) -> None:
        self._store = store
        self._passwords = services.passwords
        self._unary = services.unary

    def routes(self) -> dict[str, Handler]:
        """Return the handlers by path."""
        pages = {"enable": self._enable, "users": self._users, "roles": self._roles}
        handlers: dict[str, Handler] = {}
        for name, page in pages.items():
            handlers[f"/v2/auth/{name}"] = self._handler(page)
            if name != "enable":
                handlers[f"/v2/auth/{name}/"] = self._handler(page)
        return handlers

    @property
    def _enabled(self) -> bool:
        return self._store.state.auth_enabled

    def _role(self, name: str) -> Fields | None:
        role = ROOT_ROLE if name == ROOT else self._store.state.auth.get(f"roles/{name}")
        return role if isinstance(role, dict) else None

    def _user(self, name: str) -> Fields | None:
        user = self._store.state.auth.get(f"users/{name}")
        return user if isinstance(user, dict) else None

    async def log_in(self, exchange: Exchange) -> V2Login | None:
        """Check the caller's password, if auth is on; None for a guest."""
        if not exchange.head.headers.get("authorization"):
            return None
        if self._store.needs_v3_root:
            return await self._verify_v3_root(exchange)
        return await self._verify(exchange) if self._enabled else V2Login()

    def check(self, login: V2Login | None, request: KeyRequest) -> None:
        """Raise V2Error unless the caller may make the request now."""
        if self._store.needs_v3_root and not (login and self._is_v3_root(login)):
            raise V2Error(UNAUTHORIZED, NOT_V3_ROOT)
        if not self._enabled:
            return
        names = [GUEST] if login is None else self._roles_of(login)
        path = request.path
        write = request.action != "get"
        recursive = request.recursive
        known = (role for name in names if (role := self._role(name)))
        if not any(roles.allows(each, path, write=write, recursive=recursive) for each in known):
            raise V2Error(UNAUTHORIZED, "Insufficient credentials")

    async def is_root(self, exchange: Exchange) -> bool:
        """Whether the caller has the root role, or needs none."""
        return not self._enabled or ROOT in self._roles_of(await self._verify(exchange))

    async def _verify_v3_root(self, exchange: Exchange) -> V2Login:
        """Log the caller in as a v3 user with the root role."""
        if not (credentials := _credentials(exchange)):
            return V2Login()
        name, password = credentials
        stored = self._store.v3_root_password(name)
        login = rpc.AuthenticateRequest(name=name, password=password)
        try:
            handler = self._unary[AUTHENTICATE.path]
            await call_handler(handler, V3Caller(exchange.peer), login, rpc.AuthenticateResponse)
        except RpcError:
            return V2Login()
        return V2Login(name, v3_password=stored)

    def _is_v3_root(self, login: V2Login) -> bool:
        """Whether the caller logged in as a v3 user that still has the root role and password."""
        stored = self._store.v3_root_password(login.name)
        return stored is not None and stored == login.v3_password

    def _roles_of(self, login: V2Login) -> list[str]:
        """Return the user's present roles; none if its password has changed since the login."""
        user = self._user(login.name)
        return list(user["roles"] or ()) if user and user["password"] == login.password else []

    async def _verify(self, exchange: Exchange) -> V2Login:
        if not (credentials := _credentials(exchange)):
            return V2Login()
        name, password = credentials
        user = self._user(name)
        stored = user["password"].encode() if user else None
        revision = self._store.state.revisions.get(AUTH + f"users/{name}".encode(), 0)
        # v2 and v3 logins share a cache of verified passwords, whose entries carry a revision. Pass
        # a negative one for v2, so that the cached password of a v3 user with the same name cannot
        # match.
        right = await self._passwords.check(name, password, stored, -1 - revision)
        return V2Login(name, user["password"]) if user and right else V2Login()

    # The `/v2/auth` pages

    def _handler(self, page: Page) -> Handler:
        async def answer(exchange: Exchange) -> Response:
            cluster = cluster_header(self._store.local.cluster_id)
            head = exchange.head
            name = head.path.removeprefix("/v2/auth/").rstrip("/").partition("/")[2]
            allowed = ("GET", "PUT", "DELETE") if name or page == self._enable else ("GET",)
            if head.method not in allowed:
                return wrong_method(*allowed)
            open_to_all = page == self._enable and head.method == "GET"
            if not (open_to_all or await self.is_root(exchange)):
                return refusal(REFUSED)
            # While only v3 auth is on, require a v3 root login. Otherwise any client could make
            # itself v2's root.
            needs_login = not open_to_all and self._store.needs_v3_root
            if needs_login and not self._is_v3_root(await self._verify_v3_root(exchange)):
                return refusal(PageError(401, NOT_V3_ROOT))
            if "/" in name:
                return refusal(PageError(400, "Invalid path"), cluster)
            try:
                status, value = await page(exchange, name)
            except PageError as error:
                return refusal(error, cluster)
            if value is None:
                return Response(status, cluster)
            return json_response(value, status, cluster)

        return async_handler(answer)

    async def _save(self, name: str, value: object) -> None:
        try:
            saved = await self._store.save_auth(name, value)
        except RpcError as error:
            raise PageError(500, error.message) from None
        if not saved:
            raise PageError(409, "auth: changed by another request; try again")

    async def _enable(self, exchange: Exchange, _name: str) -> tuple[int, object]:
        wanted = exchange.head.method == "PUT"
        if exchange.head.method == "GET":
            return 200, {"enabled": self._enabled}
        if wanted == self._enabled:
            raise PageError(409, f"auth: already {'enabled' if wanted else 'disabled'}")
        if wanted:
            if not self._user(ROOT):
                raise PageError(409, "auth: No root user available, please create one")
            if not self._store.needs_v3_root:
                raise PageError(409, NEEDS_V3_AUTH)
            if not self._role(GUEST):
                await self._save(f"roles/{GUEST}", GUEST_ROLE)
        await self._save("enabled", wanted)
        return 200, None

    def _names(self, kind: str) -> list[str]:
        names = (name.partition("/") for name in self._store.state.auth)
        return sorted(name for folder, _, name in names if folder == kind)

    def _with_roles(self, user: Fields) -> Fields:
        held = [role for name in user["roles"] or () if (role := self._role(name))]
        return {"user": user["user"]} | ({"roles": held} if held else {})

    async def _users(self, exchange: Exchange, name: str) -> tuple[int, object]:
        user = self._user(name)
        if not name:
            users = [user for name in self._names("users") if (user := self._user(name))]
            return 200, {"users": [self._with_roles(user) for user in users] or None}
        if exchange.head.method == "PUT":
            request = _body(exchange, "user", name)
            return await self._put_user(name, user, request)
        if exchange.head.method == "DELETE":
            if self._enabled and name == ROOT:
                raise PageError(403, "auth: Cannot delete root user while auth is enabled.")
            if not user:
                raise PageError(404, f"auth: User {name} does not exist")
            await self._save(f"users/{name}", None)
            return 200, None
        if not user:
            raise PageError(404, f"auth: User {name} does not exist.")
        return 200, self._with_roles(user)

    async def _put_user(
        self, name: str, user: Fields | None, request: Fields
    ) -> tuple[int, object]:
        changes = request.get("grant") or request.get("revoke")
        given = request.get("roles")
        if changes and given:
            raise PageError(400, "User JSON contains both roles and grant/revoke")
        if user and given:
            raise PageError(409, f"auth: User {name} already exists.")
        if changes and not user:
            raise PageError(404, f"auth: User {name} does not exist.")
        password = request.get("password") or ""
        if not user and not password:
            raise PageError(400, f"auth: Cannot create user {name} with an empty password")
        try:
            # `Passwords.hash` returns base64, but v2 stores a hash in bcrypt's own format.
            hashed = password and base64.b64decode(await self._passwords.hash(password)).decode()
        except RpcError as error:
            raise PageError(500, error.message) from None
        if user:
            new = changed_user(user, request, hashed)
        else:
            held = sorted({*(given or ()), ROOT}) if name == ROOT else given
            new = {"user": name, "password": hashed, "roles": held}
        await self._save(f"users/{name}", new)
        status = 200 if user or given else 201
        return status, {"user": name, "roles": new["roles"]}

    async def _roles(self, exchange: Exchange, name: str) -> tuple[int, object]:
        role = self._role(name)
        if not name:
            names = sorted({*self._names("roles"), ROOT})
            return 200, {"roles": [role for name in names if (role := self._role(name))]}
        if exchange.head.method == "GET":
            if not role:
                raise PageError(404, f"auth: Role {name} does not exist.")
            return 200, role
        request = _body(exchange, "role", name) if exchange.head.method == "PUT" else None
        if name == ROOT:
            raise PageError(403, f"auth: Cannot modify role {name}: is root role.")
        if request is None:
            if not role:
                raise PageError(404, f"auth: Role {name} doesn't exist.")
            await self._save(f"roles/{name}", None)
            return 200, None
        return await self._put_role(name, role, request)

    async def _put_role(
        self, name: str, role: Fields | None, request: Fields
    ) -> tuple[int, object]:
        changes = any(
            paths_of(request, field, kind)
            for field in ("grant", "revoke")
            for kind in ("read", "write")
        )
        if not changes:
            if role:
                raise PageError(409, f"auth: Role {name} already exists.")
            new = new_role(request)
        elif any(paths_of(request, "permissions", kind) for kind in ("read", "write")):
            raise PageError(400, "Role JSON contains both permissions and grant/revoke")
        elif not role:
            raise PageError(404, f"auth: Role {name} does not exist.")
        else:
            new = changed_role(role, request)
        await self._save(f"roles/{name}", new)
        return 200 if changes else 201, new


def _credentials(exchange: Exchange) -> tuple[str, str] | None:
    """Return name and password of basic authentication, if the request has them."""
    kind, _, text = exchange.head.headers.get("authorization", "").partition(" ")
    try:
        name, colon, password = base64.b64decode(text, validate=True).decode().partition(":")
    except ValueError:
        return None
    return (name, password) if kind.lower() == "basic" and colon else None


def _body(exchange: Exchange, field: str, name: str) -> Fields:
    """Return the JSON of a request about `name`. Raises PageError."""
    try:
        request = check_shape(json.loads(exchange.body))
    except (ValueError, RecursionError):
        raise PageError(400, "Invalid JSON in request body.") from None
    if request.get(field) != name:
        text = f"{field.capitalize()} JSON name does not match the name in the URL"
        raise PageError(400, text)
    return request

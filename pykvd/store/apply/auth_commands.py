"""Applies the commands that change users, roles and auth itself."""

from collections.abc import Callable

from pykvd.common.etcd.errors import Failure
from pykvd.common.steps import Work
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command, Request
from pykvd.store.auth.identity import Identity
from pykvd.store.auth.store import AuthStore
from pykvd.store.auth.tokens import Tokens

Handler = Callable[..., bytes | Work[bytes] | None]


class AuthCommands:
    """The auth part of the state machine; only root may change it while auth is on.

    `index` is the log index of the command being applied.
    """

    def __init__(self, auth: AuthStore, tokens: Tokens) -> None:
        self._auth = auth
        self._tokens = tokens
        self.index = 0
        self._handlers: dict[Command, Handler] = {
            Command.AUTHENTICATE: self._authenticate,
            Command.AUTH_ENABLE: lambda _: auth.enable(),
            Command.AUTH_DISABLE: self._disable,
            Command.USER_ADD: self._user_add,
            Command.USER_DELETE: self._user_delete,
            Command.USER_CHANGE_PASSWORD: self._user_change_password,
            Command.USER_GRANT_ROLE: lambda request: auth.grant_role(request.user, request.role),
            Command.USER_REVOKE_ROLE: lambda request: auth.revoke_role(request.name, request.role),
            Command.ROLE_ADD: lambda request: auth.add_role(request.name),
            Command.ROLE_DELETE: self._role_delete,
            Command.ROLE_GRANT_PERMISSION: self._role_grant_permission,
            Command.ROLE_REVOKE_PERMISSION: lambda request: auth.revoke_permission(
                request.role, request.key, request.range_end
            ),
        }

    def apply(
        self, command: Command, request: Request, caller: Identity | None
    ) -> bytes | Work[bytes]:
        """Apply an auth command; return its response without the header, or its remaining steps."""
        if self._auth.enabled and command is not Command.AUTHENTICATE:
            self._auth.check_admin(caller)
        return self._handlers[command](request) or b""

    def _authenticate(self, request: rpc.InternalAuthenticateRequest) -> bytes:
        """Apply a login; the member that proposed it has checked the password."""
        if not self._auth.enabled:
            raise Failure.AUTH_NOT_ENABLED.error()
        user = self._auth.users.get(request.name)
        if user is None or user.options.no_password:
            raise Failure.AUTH_FAILED.error()
        token = self._tokens.assign(request.name, request.simple_token, self.index)
        return rpc.AuthenticateResponse(token=token).SerializeToString()

    def _disable(self, _request: rpc.AuthDisableRequest) -> None:
        self._auth.disable()
        self._tokens.forget_all()

    def _user_add(self, request: rpc.AuthUserAddRequest) -> None:
        no_password = request.options.no_password
        self._auth.add_user(request.name, request.hashedPassword, no_password=no_password)

    def _user_delete(self, request: rpc.AuthUserDeleteRequest) -> None:
        self._auth.delete_user(request.name)
        self._tokens.forget_user(request.name)

    def _user_change_password(self, request: rpc.AuthUserChangePasswordRequest) -> None:
        self._auth.change_password(request.name, request.hashedPassword)
        self._tokens.forget_user(request.name)

    def _role_delete(self, request: rpc.AuthRoleDeleteRequest) -> Work[bytes]:
        yield from self._auth.delete_role(request.role)
        return b""

    def _role_grant_permission(self, request: rpc.AuthRoleGrantPermissionRequest) -> None:
        permission = request.perm if request.HasField("perm") else None
        self._auth.grant_permission(request.name, permission)

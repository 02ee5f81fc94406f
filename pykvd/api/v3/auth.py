"""The Auth service: logins, users, roles, permissions, and auth itself.

Changes go through the log; permissions are checked when they are applied. Reads wait for recent
local state, as every linearizable read does. Passwords leave this module only as hashes.
"""

from collections.abc import Callable, Collection
from typing import TypeVar

from google.protobuf.message import Message

from pykvd.api.v3.access import Access, Caller
from pykvd.api.v3.decode import decode
from pykvd.api.v3.passwords import Passwords, check_length
from pykvd.api.v3.read_scheduler import ReadScheduler
from pykvd.api.v3.tasks import CallTasks
from pykvd.cluster.node.machine import Machine
from pykvd.cluster.node.observation.audit import Audit, check_log, when_logged
from pykvd.cluster.node.read.local_reads import LocalReads
from pykvd.cluster.node.write.proposals import Proposals
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.common.steps import STEP, Budget, Work, in_order, joined
from pykvd.net.transport import Call, UnaryHandler
from pykvd.pb import auth_pb2
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.commands import REQUEST_TYPES, Command
from pykvd.store.auth.identity import SERVER
from pykvd.store.auth.store import NO_PASSWORD, ROOT
from pykvd.store.auth.tokens import make_prefix
from pykvd.store.auth.v2_auth import V2_ENABLED, is_v2_auth_on

R = TypeVar("R", bound=Message)
#: A function that builds a list response from user or role names.
Encode = Callable[[list[str]], Message]

_PATH = "/etcdserverpb.Auth/"
_CERTIFICATE_ONLY = (
    "pykvd: this user logs in by certificate only, and cannot get a password. For the console, "
    "add another user with the same role: `pykvctl user add NAME`, "
    "`pykvctl user grant-role NAME ROLE`; then log in as NAME in `pykvctl ui`"
)
_EMPTY_LOGIN = (
    "pykvd: authentication failed, the user has an empty password; an administrator can set one "
    "with `pykvctl user passwd NAME`"
)
_V2_AUTH_IS_ON = (
    "pykvd: v2 auth is on, and protects nothing without v3 auth. Disable v2 auth first: "
    "`DELETE /v2/auth/enable` as v2's root, or if no member serves v2, "
    f"`pykvctl del {V2_ENABLED.decode()}`"
)
#: The Auth methods that are proposed as they arrive; all need the root role.
CHANGES = {
    "AuthEnable": Command.AUTH_ENABLE,
    "UserDelete": Command.USER_DELETE,
    "UserGrantRole": Command.USER_GRANT_ROLE,
    "UserRevokeRole": Command.USER_REVOKE_ROLE,
    "RoleAdd": Command.ROLE_ADD,
    "RoleDelete": Command.ROLE_DELETE,
    "RoleGrantPermission": Command.ROLE_GRANT_PERMISSION,
    "RoleRevokePermission": Command.ROLE_REVOKE_PERMISSION,
}


class AuthService:
    """All methods of `etcdserverpb.Auth`."""

    def __init__(
        self,
        applier: Applier,
        proposals: Proposals,
        reads: LocalReads,
        access: Access,
        passwords: Passwords,
        *,
        audit: Audit,
        machine: Machine,
    ) -> None:
        self._applier = applier
        self._proposals = proposals
        self._reads = reads
        self._auth = applier.auth
        self._access = access
        self._passwords = passwords
        self._tasks = CallTasks()
        self._scheduler = ReadScheduler(machine.stopwatch)
        self._audit = audit
        self._rng = machine.rng

    def unary(self) -> dict[str, UnaryHandler]:
        """The service's methods by path."""
        methods: dict[str, UnaryHandler] = {
            "Authenticate": self.authenticate,
            "AuthDisable": self.disable,
            "AuthStatus": self.status,
            "UserAdd": self.user_add,
            "UserChangePassword": self.user_change_password,
            "UserGet": self.user_get,
            "UserList": self.user_list,
            "RoleGet": self.role_get,
            "RoleList": self.role_list,
        }
        methods |= {name: self._change(command) for name, command in CHANGES.items()}
        return {_PATH + name: handler for name, handler in methods.items()}

    def _change(self, command: Command) -> UnaryHandler:
        kind = REQUEST_TYPES[command]

        def handler(call: Call, payload: bytes) -> None:
            self._propose(call, command, decode(kind, payload))

        return handler

    def _propose(self, call: Call, command: Command, request: Message) -> None:
        action = command.name.lower()
        caller = self._access.permit(call, action)
        payload = request.SerializeToString()
        self._proposals.admission.check_size(payload, caller)
        check_log()
        change = _Change(self._audit, call, action, caller, request)
        self._proposals.propose(command, payload, request, change, caller=caller)

    def disable(self, call: Call, payload: bytes) -> None:
        """Turn auth off, unless v2 auth depends on it.

        The check is not part of the command, which members of older releases must apply alike.
        """
        request = decode(rpc.AuthDisableRequest, payload)
        self._access.permit(call, "auth_disable")

        async def work() -> None:
            await self._reads.read_barrier()
            if self._auth.enabled and is_v2_auth_on(self._applier.store):
                self._access.require_admin(call, "auth_disable")
                raise RpcError(Code.FAILED_PRECONDITION, _V2_AUTH_IS_ON)
            self._propose(call, Command.AUTH_DISABLE, request)

        self._tasks.run(call, work())

    def user_add(self, call: Call, payload: bytes) -> None:
        """Add a user; only the hash of the password is written to the log."""
        request = decode(rpc.AuthUserAddRequest, payload)
        if request.name == SERVER:
            text = f"pykvd: the user name {SERVER} stands for the server itself"
            raise RpcError(Code.INVALID_ARGUMENT, text)
        if request.options.no_password:
            request.password = request.hashedPassword = ""
            self._propose(call, Command.USER_ADD, request)
            return
        self._hash_and_propose(call, Command.USER_ADD, request)

    def user_change_password(self, call: Call, payload: bytes) -> None:
        """Change a user's password, given as text or as a hash that the client made."""
        request = decode(rpc.AuthUserChangePasswordRequest, payload)
        check_length(request.password)
        self._access.permit(call, "user_change_password")
        self._tasks.run(call, self._change_password(call, request))

    async def _change_password(
        self, call: Call, request: rpc.AuthUserChangePasswordRequest
    ) -> None:
        await self._reads.read_barrier()
        self._access.require_admin(call, "user_change_password")
        user = self._auth.users.get(request.name)
        if user is not None and user.options.no_password:
            raise RpcError(Code.FAILED_PRECONDITION, _CERTIFICATE_ONLY)
        if request.password:
            self._hash_and_propose(call, Command.USER_CHANGE_PASSWORD, request)
        else:
            self._propose(call, Command.USER_CHANGE_PASSWORD, request)

    def _hash_and_propose(
        self,
        call: Call,
        command: Command,
        request: rpc.AuthUserAddRequest | rpc.AuthUserChangePasswordRequest,
    ) -> None:
        password, request.password = request.password, ""
        # Check permission first: hashing a password is expensive.
        check_length(password)
        self._access.require_admin(call, command.name.lower())

        async def work() -> None:
            request.hashedPassword = await self._passwords.hash(password)
            self._propose(call, command, request)

        self._tasks.run(call, work())

    def authenticate(self, call: Call, payload: bytes) -> None:
        """Exchange a name and a password for a token."""
        request = decode(rpc.AuthenticateRequest, payload)

        async def work() -> None:
            try:
                reply = await self._log_in(call, request.name, request.password)
            except RpcError as error:
                self._audit.refused("authenticate", None, call.peer, error, name=request.name)
                raise
            call.reply(reply)

        self._tasks.run(call, work())

    async def _log_in(self, call: Call, name: str, password: str) -> bytes:
        await self._reads.read_barrier()
        while True:
            revision = await self._check_password(call, name, password)
            login = rpc.InternalAuthenticateRequest(
                name=name, simple_token=make_prefix(self._rng.choice)
            )
            reply = await self._proposals.execute(Command.AUTHENTICATE, login, call=call)
            if revision == self._auth.revision:
                break
            # The password or auth state changed while we checked; try again.
        if rpc.AuthenticateResponse.FromString(reply).token:
            return reply
        tokens = self._applier.tokens
        token = await self._passwords.run(lambda: tokens.issue(name, revision))
        return reply + rpc.AuthenticateResponse(token=token).SerializeToString()

    async def _check_password(self, call: Call, name: str, password: str) -> int:
        """Check the password; returns the auth revision at which it was valid. Raises RpcError."""
        if not self._auth.enabled:
            raise Failure.AUTH_NOT_ENABLED.error()
        user = self._auth.users.get(name)
        revision = self._auth.revision
        if user is not None and user.options.no_password:
            raise RpcError(*NO_PASSWORD)
        stored = user.password if user else None
        right = await self._passwords.check(
            name, password, stored, revision, gone=lambda: call.done
        )
        if not right:
            raise Failure.AUTH_FAILED.error()
        # To bcrypt, a password of zero bytes is the same as the empty one.
        if not password.strip("\0"):
            raise RpcError(Code.INVALID_ARGUMENT, _EMPTY_LOGIN)
        return revision

    def _read(
        self, call: Call, action: str, check: Callable[[Caller], None], response: Callable[[], R]
    ) -> bytes | None:
        """Respond from local state once it is recent enough; refuse an invalid token at once."""
        self._access.permit(call, action)

        def read() -> bytes:
            self._access.permit(call, action, check)
            return self._applier.present_header() + response().SerializeToString()

        return self._reads.read(call, read)

    def status(self, call: Call, _payload: bytes) -> bytes | None:
        """Return whether auth is on, and the auth revision; needs no permission."""
        return self._read(
            call,
            "auth_status",
            lambda _caller: None,
            lambda: rpc.AuthStatusResponse(
                enabled=self._auth.enabled, authRevision=self._auth.revision
            ),
        )

    def user_get(self, call: Call, payload: bytes) -> bytes | None:
        """List a user's roles; allowed for root and the user."""
        name = decode(rpc.AuthUserGetRequest, payload).name

        def check(caller: Caller) -> None:
            # A caller without a login counts as user "": etcd reports that name as unknown first.
            if (caller.user if caller else "") != name:
                self._auth.check_admin(caller)

        return self._read(
            call,
            "user_get",
            check,
            lambda: rpc.AuthUserGetResponse(roles=self._auth.user(name).roles),
        )

    def user_list(self, call: Call, _payload: bytes) -> bytes | None:
        """List the names of all users."""
        return self._list(
            call,
            "user_list",
            lambda: self._auth.users,
            lambda names: rpc.AuthUserListResponse(users=names),
        )

    def _list(
        self, call: Call, action: str, names: Callable[[], Collection[str]], encode: Encode
    ) -> bytes | None:
        """Respond with sorted user or role names, to root only. Long lists are sorted in slices."""
        if len(names()) <= STEP:
            return self._read(call, action, self._auth.check_admin, lambda: encode(sorted(names())))
        self._access.permit(call, action)

        async def work() -> None:
            await self._reads.read_barrier()
            self._access.require_admin(call, action)
            steps = _listed(self._applier.present_header(), list(names()), encode)
            call.reply(await self._scheduler.run(steps, lambda _: None, lambda: None))

        self._tasks.run(call, work())
        return None

    def role_get(self, call: Call, payload: bytes) -> bytes | None:
        """List a role's permissions; allowed for root and users with the role."""
        name = decode(rpc.AuthRoleGetRequest, payload).role

        def check(caller: Caller) -> None:
            if not self._auth.has_role(caller, name):
                self._auth.check_admin(caller)

        return self._read(call, "role_get", check, lambda: self._role(name))

    def _role(self, name: str) -> rpc.AuthRoleGetResponse:
        role = self._auth.role(name)
        if name == ROOT:
            # Root may do everything, whatever permissions are stored for it.
            everything = auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE)
            everything.range_end = b"\x00"
            return rpc.AuthRoleGetResponse(perm=[everything])
        return rpc.AuthRoleGetResponse(perm=role.keyPermission)

    def role_list(self, call: Call, _payload: bytes) -> bytes | None:
        """List the names of all roles."""
        return self._list(
            call,
            "role_list",
            lambda: self._auth.roles,
            lambda names: rpc.AuthRoleListResponse(roles=names),
        )


def _listed(header: bytes, names: list[str], encode: Encode) -> Work[bytes]:
    """Build a list response in steps. Names are sorted as UTF-8, which keeps their order."""
    encoded: list[bytes] = []
    for start in range(0, len(names), STEP):
        encoded += map(str.encode, names[start : start + STEP])
        yield
    pieces = [header]
    for some in in_order(encoded, STEP):
        pieces.append(encode(list(map(bytes.decode, some))).SerializeToString())
        yield
    return (yield from joined(pieces, Budget(STEP)))


class _Change:
    """Receives the outcome of an auth change, writes it to the audit log, and responds."""

    def __init__(
        self, audit: Audit, call: Call, action: str, caller: Caller, request: Message
    ) -> None:
        self._audit = audit
        self._call = call
        self._action = action
        self._caller = caller
        self._request = request
        self.peer = call.peer

    @property
    def done(self) -> bool:
        """Whether the client's call has ended."""
        return self._call.done

    def reply(self, message: bytes) -> None:
        """Write the change to the audit log, then respond to the call."""
        fields = _audited(self._request)
        self._audit.changed(self._action, self._caller, self.peer, **fields)
        when_logged(lambda: self._call.reply(message))

    def fail(self, code: int, message: str) -> None:
        """Fail the client's call with this status."""
        self._call.fail(code, message)


#: Fields of requests that the audit log shows; passwords and hashes are not among them.
_AUDITED = ("name", "user", "role", "key", "range_end")


def _audited(request: Message) -> dict[str, object]:
    fields: dict[str, object] = {}
    for field, value in request.ListFields():
        if field.name == "perm":
            fields |= _audited(value) | {"permission": value.permType}
        elif field.name in _AUDITED:
            # The audit log uses the field `user` for the caller, so the affected user goes into
            # `name`.
            fields["name" if field.name == "user" else field.name] = value
    return fields

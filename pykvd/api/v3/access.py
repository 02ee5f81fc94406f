"""Identifies callers and checks their permissions, for all services; audits refusals.

The caller is the user of the token. Without a token it is the common name of the client's
certificate, if client certificates are required. A token, even an invalid one, takes precedence
over a certificate.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, Protocol

from pykvd.cluster.node.observation.audit import Audit
from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.common.fairqueue import Client, client_of
from pykvd.store.apply.applier import Applier
from pykvd.store.auth.identity import Identity, name_of
from pykvd.store.auth.store import Grants
from pykvd.store.datadir.committer import Committer

#: The metadata key that the JSON gateway adds to its requests. Their certificate is the gateway's
#: own, so it must not identify the caller.
GATEWAY = "grpcgateway-accept"

Caller = Identity | None


class CallerLogin(NamedTuple):
    """The user of a long-running call, with a fingerprint of its password and permissions.

    The fingerprint dates from when the user's token was last valid.
    """

    user: str
    fingerprint: bytes
    #: The hash of the user's password at the login; None if a certificate identified the user.
    password: bytes | None


class Asking(Protocol):
    """The attributes of any gRPC call, unary or streaming, that identify its caller."""

    @property
    def metadata(self) -> Mapping[str, str | bytes]:
        """The request's gRPC metadata, which may contain a token."""

    @property
    def peer(self) -> str:
        """The client's network address."""

    @property
    def common_name(self) -> str:
        """The common name of the client's certificate, or an empty string."""


class Access:
    """Identifies callers and checks their permissions; does nothing while auth is off."""

    def __init__(
        self,
        applier: Applier,
        committer: Committer,
        audit: Audit,
        *,
        client_cert_auth: bool = False,
    ) -> None:
        self._committer = committer
        self._auth = applier.auth
        self._audit = audit
        self._tokens = applier.tokens
        self._client_cert_auth = client_cert_auth
        self.permissions = applier.permissions

    def permit(
        self, call: Asking, action: str, check: Callable[..., None] | None = None, *args: Any
    ) -> Caller:
        """Return the caller after `check(caller, *args)` has accepted it; None while auth is off.

        Without `check` only an invalid token is refused: permissions are checked when the command
        is applied. `action` names the request in the audit log. Raises RpcError.
        """
        if not self._auth.enabled:
            return None
        caller: Caller = None
        try:
            caller = self._identify(call)
            if check is not None:
                check(caller, *args)
        except RpcError as error:
            self._audit.refused(action, caller, call.peer, error)
            raise
        return caller

    def login(self, call: Asking) -> CallerLogin | None:
        """Record who makes a long-running call, so that its permissions can be checked again.

        The result is for `permit_watch`. It is None without auth or valid credentials.
        """
        with suppress(RpcError):
            caller = self._identify(call) if self._auth.enabled else None
            if caller is not None and caller.revision >= self._auth.revision:
                return self._login_of(call, caller.user)
        return None

    def _login_of(self, call: Asking, user: str) -> CallerLogin:
        fingerprint = self._grants(user).fingerprint
        password = None if _token(call.metadata) is None else self._auth.users[user].password
        return CallerLogin(user, fingerprint, password)

    def _grants(self, user: str) -> Grants:
        return self._auth.grants_of(Identity(user, self._auth.revision))

    def present_grants(self, call: Asking, login: CallerLogin | None) -> Grants:
        """Return the current permissions of a running call that began with `login`.

        Auth must be on. A login outlives its token, but not its user or password. Hashes are
        salted, so a new user of the same name has a different hash. Raises RpcError.
        """
        if login is None:
            return self._auth.grants_of(self._identify(call))
        grants = self._grants(login.user)
        if login.password is not None and login.password != self._auth.users[login.user].password:
            raise Failure.INVALID_TOKEN.error()
        return grants

    def audit_loss(
        self, call: Asking, action: str, login: CallerLogin | None, error: RpcError
    ) -> None:
        """Log that a running call has lost its permission."""
        caller = None if login is None else Identity(login.user, self._auth.revision)
        self._audit.refused(action, caller, call.peer, error)

    def permit_watch(
        self, stream: Asking, login: CallerLogin | None, key: bytes, end: bytes
    ) -> None:
        """Raise RpcError unless the stream may watch the range.

        A stream cannot get a new token, so its `login` counts until the user changes.
        """
        if not self.may_watch(login, key, end):
            self.permit(stream, "watch", self._auth.check_read, key, end)

    def may_watch(self, login: CallerLogin | None, key: bytes, end: bytes) -> bool:
        """Whether the login that opened a watch stream is still valid, and may read the range."""
        if login is not None:
            with suppress(RpcError):  # the user was deleted
                grants = self._grants(login.user)
                return grants.fingerprint == login.fingerprint and grants.read.covers(key, end)
        return False

    def user(self, call: Asking) -> str:
        """The name of the caller; empty while auth is off, and without valid credentials."""
        try:
            caller = self._identify(call) if self._auth.enabled else None
        except RpcError:
            return ""
        return name_of(caller)

    def client(self, call: Asking) -> Client:
        """Return the client identity under which a `FairQueue` schedules this call."""
        return client_of(call.peer, self.user(call))

    def _identify(self, call: Asking) -> Caller:
        token = _token(call.metadata)
        if token is None:
            return self._certified(call)
        identity = self._tokens.find(token, self._auth.revision)
        if identity is None:
            raise Failure.INVALID_TOKEN.error()
        if identity.revision < self._auth.password_revision(identity.user):
            # Refuse a JWT that was issued before the user's password changed, or before the user
            # was created anew.
            raise Failure.AUTH_OLD_REVISION.error()
        return identity

    def _certified(self, call: Asking) -> Caller:
        if not self._client_cert_auth or not call.common_name or GATEWAY in call.metadata:
            return None
        return Identity(call.common_name, self._auth.revision)

    def require_user(self, call: Asking, action: str) -> Caller:
        """Return the caller, who must be a user but needs no permission. Raises RpcError."""
        return self.permit(call, action, self._auth.check_user)

    def require_user_or_certificate(self, call: Asking, action: str) -> Caller:
        """Return the caller, who must be a user or have a client certificate. Raises RpcError.

        The name in a certificate need not be that of a user.
        """
        if _token(call.metadata) is None and self._certified(call):
            return self.permit(call, action)
        return self.require_user(call, action)

    def require_admin(self, call: Asking, action: str) -> Caller:
        """Return the caller, who needs the root role. Raises RpcError."""
        return self.permit(call, action, self._auth.check_admin)

    def is_admin(self, call: Asking) -> bool:
        """Whether auth is off or the caller has the root role; a no is not logged as a denial."""
        try:
            if self._auth.enabled:
                self._auth.check_admin(self._identify(call))
        except RpcError:
            return False
        return True

    def require_lasting_admin(self, call: Asking, action: str) -> Callable[[], None]:
        """Require the root role for a long call; return a function that checks the role again."""
        caller = self.require_admin(call, action)
        login = None if caller is None else self._login_of(call, caller.user)
        return partial(self._check_still_admin, call, login)

    def _check_still_admin(self, call: Asking, login: CallerLogin | None) -> None:
        if self._auth.enabled and not self.present_grants(call, login).is_root:
            raise Failure.PERMISSION_DENIED.error()

    def recheck(self, caller: Caller) -> None:
        """Raise if auth settings have changed since a long read's permissions were checked."""
        changed = self._auth.enabled if caller is None else caller.revision != self._auth.revision
        if changed:
            raise Failure.AUTH_OLD_REVISION.error()

    def must_wait(self, call: Asking) -> bool:
        """Whether the call's token comes from a login that this member has not applied yet."""
        token = _token(call.metadata)
        return token is not None and self._tokens.awaits(token) > self._committer.index

    def is_unknown(self, call: Asking) -> bool:
        """Whether the call's certificate or JWT names a user that this member does not have."""
        name = self.user(call)
        return bool(name) and name not in self._auth.users


def _token(metadata: Mapping[str, str | bytes]) -> str | None:
    token = metadata.get("token")
    if token is None:
        token = metadata.get("authorization")
        if token is None:
            return None
    # The token is a str: only metadata whose name ends in -bin is bytes.
    assert isinstance(token, str)
    return token.removeprefix("Bearer ")

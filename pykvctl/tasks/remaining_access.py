"""Warns if a change of auth has succeeded, but leaves more or less access than it suggests."""

import shlex
import time
from functools import cache

from pykvctl.connection.ranges import ZERO
from pykvctl.errors import RequestError
from pykvctl.session import Session
from pykvd.common.etcd.methods import AUTHENTICATE, ROLE_GET, USER_GET, USER_LIST, Method, Req, Resp
from pykvd.common.gotext.quoting import visible
from pykvd.pb import rpc_pb2 as rpc

#: Seconds after which the search for a role's users stops; it takes one call for each user.
SEARCH_S = 2.0
_RESCUE = 'get a certificate for root as in "The root password is lost" in docs/recovery.md'


def warn_of_other_roles(session: Session, role: str, key: bytes, range_end: bytes) -> None:
    """Warn of each user of `role` that reaches keys of a revoked range through another role."""

    @cache
    def reaches(other: str) -> bool:
        granted = _ask(session, ROLE_GET, rpc.AuthRoleGetRequest(role=other)).perm
        return any(_overlap((key, range_end), (each.key, each.range_end)) for each in granted)

    try:
        users = _ask(session, USER_LIST, rpc.AuthUserListRequest()).users
        deadline = time.monotonic() + SEARCH_S
        # `auth app` names a user and its role alike, so that user comes first.
        for checked, user in enumerate(sorted(users, key=lambda each: each != role), 1):
            roles = _ask(session, USER_GET, rpc.AuthUserGetRequest(name=user)).roles
            if role in roles and "root" not in roles:
                for other in (each for each in roles if each != role and reaches(each)):
                    session.warn(_other_role(user, other))
            if time.monotonic() > deadline and checked < len(users):
                session.warn(
                    f"checked only {checked} of {len(users)} users for other roles that grant "
                    "these keys; `pykvctl user get NAME` shows a user's roles"
                )
                break
    except RequestError as error:
        session.warn(f"could not check whether other roles still grant these keys: {error}")


def _other_role(user: str, role: str) -> str:
    return visible(
        f"user {user} still has access to these keys through the role {role}: to end that, run "
        f"`{shlex.join(['pykvctl', 'user', 'revoke-role', user, role])}`, or revoke the permission "
        "from that role too"
    )


def _overlap(one: tuple[bytes, bytes], other: tuple[bytes, bytes]) -> bool:
    """Whether two ranges, each a key and a range end as in a request, share a key."""
    (key, range_end), (later_key, _) = sorted((one, other))
    return later_key == key or range_end == ZERO or later_key < range_end


def empty_password(user: str) -> str:
    """The warning for a user whose password is empty."""
    return (
        f"{user} has an empty password, which pykvd refuses at a login: "
        f"run `pykvctl user passwd {shlex.quote(user)}`"
    )


def warn_of_root_password(session: Session) -> None:
    """Warn if root's password is empty, or if root has none and this client is locked out.

    Only a login shows either, so auth must be on.
    """
    try:
        _ask(session, AUTHENTICATE, rpc.AuthenticateRequest(name="root"))
    except RequestError as error:
        if "no password user" in error.details and _is_locked_out(session):
            session.warn(
                "root has no password and cannot get one, so only a client certificate logs in as "
                f"root. If you have none, {_RESCUE}. With it, run `pykvctl user add admin` and "
                "`pykvctl user grant-role admin root`"
            )
        # etcd accepts an empty password, and pykvd refuses it with these words.
        if "has an empty password" not in error.details:
            return
    session.warn(f"{empty_password('root')}. If you have no other login, {_RESCUE}")


def _is_locked_out(session: Session) -> bool:
    try:
        _ask(session, USER_LIST, rpc.AuthUserListRequest())
    except RequestError as error:
        return not error.is_unanswered
    return False


def _ask(session: Session, method: Method[Req, Resp], request: Req) -> Resp:
    return session.client.unary(method, request, session.full_timeout_s, quiet=True)

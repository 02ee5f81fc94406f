"""whoami: which cluster, namespace and user this shell has, and where each comes from."""

import json
from base64 import urlsafe_b64decode
from contextlib import suppress
from pathlib import Path

from pykvctl.errors import BadArgumentsError, CommandError, RequestError
from pykvctl.options.command import command
from pykvctl.options.global_flags import PREFIX, URL_VARIABLE
from pykvctl.session import Session
from pykvd.client.errors import AuthNotEnabled, PermissionDenied, Unimplemented, UserEmpty
from pykvd.common.certificates.common_name import common_name
from pykvd.common.etcd.methods import AUTH_STATUS, AUTHENTICATE, MEMBER_LIST, RANGE, USER_GET
from pykvd.common.gotext.quoting import visible
from pykvd.pb import rpc_pb2 as rpc

Facts = dict[str, str | list[str]]


@command(
    "whoami",
    usage="whoami",
    short_help="Shows the cluster, namespace and user of this shell",
    help="The exit status is 0 only if the cluster answers and, with auth on, accepts the user.\n"
    "Clusters that were started with the default flags all have the same ID.",
)
def whoami(session: Session, args: list[str]) -> None:
    """Print what the flags and variables say, also if the cluster does not confirm it."""
    if args:
        raise BadArgumentsError("whoami takes no arguments")
    user, user_flag = _user(session)
    facts: Facts = {
        "endpoints": [each.address for each in session.endpoints],
        "endpoints from": _source_of_endpoints(session),
        "namespace": session.namespace.decode(),
        "user": user,
        "user from": _source(session, user_flag) if user_flag else "",
    }
    try:
        _ask_cluster(session, user, facts)
    finally:
        lines = (f"{name}\t{_cell(value)}" for name, value in facts.items())
        session.printer.report(lines, {k.replace(" ", "_"): v for k, v in facts.items()})


def _cell(value: str | list[str]) -> str:
    return visible(value if isinstance(value, str) else ",".join(value)) or "-"


def _user(session: Session) -> tuple[str, str]:
    """Return the user's name and the global flag that gives it; each is empty if unknown."""
    flags = session.flags
    if flags.auth_jwt_token:
        return _user_of_token(flags.auth_jwt_token), "auth_jwt_token"
    if session.credentials:
        return session.credentials[0], "user"
    if flags.cert:
        # Connecting reports an unreadable file.
        with suppress(OSError):
            return common_name(Path(flags.cert).read_bytes()), "cert"
    return "", ""


def _user_of_token(token: str) -> str:
    """Return the user that a JWT claims (RFC 7519); empty for any other token."""
    try:
        return str(json.loads(urlsafe_b64decode(token.split(".")[1] + "=="))["username"])
    except (LookupError, TypeError, ValueError):
        return ""


def _source(session: Session, flag: str) -> str:
    """Name the flag, the variable or the URL from which a global flag has its value."""
    variable = PREFIX + flag.upper()
    if flag in session.given:
        return f"--{flag.replace('_', '-')}"
    if session.environ.get(variable) == getattr(session.flags, flag):
        return variable
    return "--url" if "url" in session.given else URL_VARIABLE


def _source_of_endpoints(session: Session) -> str:
    if session.flags.discovery_srv:
        return _source(session, "discovery_srv")
    flags = [f"--{name}" for name in ("url", "endpoints") if name in session.given]
    variables = filter(session.environ.get, ("ETCDCTL_ENDPOINTS", URL_VARIABLE))
    return [*flags, *variables, "default"][0]


def _ask_cluster(session: Session, user: str, facts: Facts) -> None:
    """Add each answer to `facts` as it comes; raises if there is none, or the user is invalid."""
    client = session.client
    timeout = session.full_timeout_s
    is_on = _is_auth_on(session)
    facts["auth"] = "on" if is_on else "off"
    if is_on and user:
        request = rpc.AuthUserGetRequest(name=user)
        facts["roles"] = list(client.unary(USER_GET, request, timeout).roles)
    elif is_on and session.flags.auth_jwt_token:
        _check_token(session)
    elif is_on:
        raise CommandError("auth is on, and this shell has no user")
    listed = client.unary(MEMBER_LIST, rpc.MemberListRequest(), timeout)
    facts["cluster"] = f"{listed.header.cluster_id:x}"
    facts["members"] = sorted(each.name or f"{each.ID:x}" for each in listed.members)


def _check_token(session: Session) -> None:
    """Try a read with a token that names no user. Even a denial shows that the token is valid."""
    request = rpc.RangeRequest(key=b"whoami", count_only=True)
    try:
        session.client.unary(RANGE, request, session.full_timeout_s, may_refuse=True)
    except RequestError as error:
        if not error.is_a(PermissionDenied):
            raise


def _is_auth_on(session: Session) -> bool:
    client = session.client
    timeout = session.full_timeout_s
    try:
        return client.unary(AUTH_STATUS, rpc.AuthStatusRequest(), timeout, may_refuse=True).enabled
    except RequestError as error:
        # Some releases of etcd answer only root, but refuse nobody while auth is off.
        if error.is_a(PermissionDenied, UserEmpty):
            return True
        if not error.is_a(Unimplemented):
            raise
    # etcd 3.4 lacks that call, and tells only by how it refuses a login.
    try:
        client.unary(AUTHENTICATE, rpc.AuthenticateRequest(), timeout, may_refuse=True)
    except RequestError as error:
        if error.is_unanswered:
            raise
        return not error.is_a(AuthNotEnabled)
    return True

"""auth init, auth app: root, and an application's user, each in one command that can be repeated.

A password is written to its file before its user is added, so that an interrupted run loses none.
"""

import os
import shlex
from pathlib import Path

from pykvctl.commands.init import cluster_folder
from pykvctl.connection.ranges import prefix_end
from pykvctl.errors import BadArgumentsError, CommandError
from pykvctl.options.command import command
from pykvctl.session import Session
from pykvctl.site.hosts import check_user
from pykvd.common import durable, methods
from pykvd.common.gotext.quoting import quote
from pykvd.common.oserrors import opening
from pykvd.pb import auth_pb2 as authpb
from pykvd.pb import rpc_pb2 as rpc

#: Seconds that members which were just installed may take to form their cluster.
FORMING_S = 60.0


@command(
    "init",
    usage="init",
    short_help="Creates root and enables authentication",
    help="Waits a minute for a cluster that is starting. Root's password is written to the file\n"
    "root.password: beside the CA that `pykvctl init` has made, or else in this directory.\n"
    "It can be repeated; a root that exists keeps its password.",
)
def init(session: Session, args: list[str]) -> None:
    """Do what is missing for auth to be on."""
    if args:
        raise BadArgumentsError("auth init command does not accept any arguments")
    if _is_enabled(session, session.timeout_s if "command_timeout" in session.given else FORMING_S):
        session.streams.line("Authentication is enabled already")
        return
    file = (_admin_folder(session) or Path()) / "root.password"
    if _add_user(session, "root", file):
        session.streams.line(f"User root created; its password is in {file}")
    else:
        session.streams.line("User root exists, and keeps its password")
    _add_role(session, "root")
    session.client.unary(methods.AUTH_ENABLE, rpc.AuthEnableRequest(), session.full_timeout_s)
    session.streams.line("Authentication Enabled")


@command(
    "app",
    usage="app <name> <prefix>",
    short_help="Creates an application's user, and a role for its prefix",
    help="Prints the variables that the application needs. With the environment of `pykvctl init`\n"
    "the user gets a certificate, or else a password in the file NAME.password.\n"
    "It can be repeated; another prefix is granted in addition.",
)
def app(session: Session, args: list[str]) -> None:
    """Let a user read and write below a prefix."""
    if len(args) != 2 or not args[1]:
        raise BadArgumentsError("auth app command requires a name and a prefix that is not empty")
    name, prefix = args
    check_user(name)
    if name == "root":
        raise BadArgumentsError("root is no application: `pykvctl auth init` creates it")
    if not _is_enabled(session, session.full_timeout_s):
        session.warn("auth is off, so the user may do everything until `pykvctl auth init`")

    admin = _admin_folder(session)
    file = None if admin else Path(f"{name}.password").absolute()
    is_new = _add_user(session, name, file)
    _add_role(session, name)
    _grant(session, name, prefix)
    lines = [f"# User {name} may read and write the keys that begin with {quote(prefix)}."]
    if admin:
        with cluster_folder(session, admin.parent) as folder:
            own = folder.add_user(name)
            lines.append(f"# It needs the folder {quote(str(own))}, and from its file env:")
            lines += os.fsdecode((own / "env").read_bytes()).splitlines()
    elif file:
        lines += _login(session, name, file if is_new or file.exists() else None)
    session.streams.line("\n".join(lines))


def _is_enabled(session: Session, timeout_s: float) -> bool:
    return session.client.unary(methods.AUTH_STATUS, rpc.AuthStatusRequest(), timeout_s).enabled


def _admin_folder(session: Session) -> Path | None:
    """The administrator's folder of `pykvctl init`, if the CA that we trust is the one there."""
    folder = Path(session.flags.cacert).absolute().parent
    is_ours = folder.name == "admin" and (folder.parent / "hosts").is_dir()
    return folder if session.flags.cacert and is_ours else None


def _add_user(session: Session, name: str, password_file: Path | None) -> bool:
    """Add a user unless it exists; returns whether it is new."""
    users = session.client.unary(
        methods.USER_LIST, rpc.AuthUserListRequest(), session.full_timeout_s
    ).users
    if name in users:
        return False
    password = _password(password_file) if password_file else ""
    options = authpb.UserAddOptions(no_password=not password)
    request = rpc.AuthUserAddRequest(name=name, password=password, options=options)
    session.client.unary(methods.USER_ADD, request, session.full_timeout_s)
    return True


def _password(file: Path) -> str:
    """The password in a file, which is written if there is none."""
    try:
        if not os.path.lexists(file):
            # In place: a rename could replace the password that a concurrent run has set.
            with open(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as new:
                print(os.urandom(16).hex(), file=new)
            durable.sync(file)
            durable.sync(file.parent)
        password = os.fsdecode(file.read_bytes()).rstrip("\r\n")
    except OSError as error:
        raise CommandError(opening(error)) from None
    if not password:
        raise CommandError(f"{file} is empty: delete it, or write a password into it")
    return password


def _add_role(session: Session, name: str) -> None:
    """Give a user the role of its own name."""
    client, timeout = session.client, session.full_timeout_s
    if name not in client.unary(methods.ROLE_LIST, rpc.AuthRoleListRequest(), timeout).roles:
        client.unary(methods.ROLE_ADD, rpc.AuthRoleAddRequest(name=name), timeout)
    roles = client.unary(methods.USER_GET, rpc.AuthUserGetRequest(name=name), timeout).roles
    if name not in roles:
        grant = rpc.AuthUserGrantRoleRequest(user=name, role=name)
        client.unary(methods.USER_GRANT_ROLE, grant, timeout)
    if others := [quote(each) for each in roles if each != name]:
        session.warn(f"user {name} also has the roles {', '.join(others)}")


def _grant(session: Session, role: str, prefix: str) -> None:
    """Grant a prefix unless the role has it: each change of auth makes all JWTs invalid."""
    client, timeout = session.client, session.full_timeout_s
    key = os.fsencode(prefix)
    wanted = authpb.Permission(
        permType=authpb.Permission.READWRITE, key=key, range_end=prefix_end(key)
    )
    granted = client.unary(methods.ROLE_GET, rpc.AuthRoleGetRequest(role=role), timeout).perm
    if wanted not in granted:
        request = rpc.AuthRoleGrantPermissionRequest(name=role, perm=wanted)
        client.unary(methods.ROLE_GRANT_PERMISSION, request, timeout)
    if any(each.key != key or each.range_end != wanted.range_end for each in granted):
        session.warn(f"role {role} has further permissions: see `pykvctl role get {role}`")
    if prefix[-1].isalnum():
        session.warn(f"{quote(prefix)} also covers keys such as {quote(prefix + '-other/key')}")


def _login(session: Session, name: str, password_file: Path | None) -> list[str]:
    """The lines for a user with a password."""
    flags = session.flags
    endpoints = ",".join(map(session.client.url, session.endpoints))
    values = {"ENDPOINTS": endpoints, "CACERT": flags.cacert and os.path.abspath(flags.cacert)}
    lines = [f"export ETCDCTL_{key}={shlex.quote(each)}" for key, each in values.items() if each]
    lines.append(f"export ETCDCTL_USER={name}")
    if password_file:
        lines.append(f'export ETCDCTL_PASSWORD="$(cat {shlex.quote(str(password_file))})"')
    else:
        lines.append("# The user existed, and keeps its password: put that in ETCDCTL_PASSWORD.")
    if flags.cert:
        lines.append("# It also needs a certificate, in ETCDCTL_CERT and ETCDCTL_KEY.")
    return lines

"""auth init, auth app: set up root or an application's user; both are safe to rerun.

A password is written to its file before its user is added, so that an interrupted run loses no
password.
"""

import os
import shlex
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from urllib.parse import quote as percent_encode
from urllib.parse import urlencode

from pykvctl.commands.init import cluster_folder
from pykvctl.connection.ranges import check_whole_name, prefix_end
from pykvctl.errors import BadArgumentsError, CommandError
from pykvctl.options.command import command, flag
from pykvctl.provisioning.hosts import check_user, url
from pykvctl.session import Session
from pykvctl.tasks.remaining_access import warn_of_root_password
from pykvctl.terminal.prompt import user_text
from pykvd.common.etcd import methods
from pykvd.common.etcd.keyrange import ends_within_name
from pykvd.common.etcd.queue_keys import CLAIMS, DELAYS, FAILED
from pykvd.common.files import durable, owners
from pykvd.common.files.oserrors import opening
from pykvd.common.files.text import as_utf8
from pykvd.common.flags.values import BOOL, STRING
from pykvd.common.gotext.quoting import quote
from pykvd.common.platforms import open_descriptor, require_unix
from pykvd.pb import auth_pb2 as authpb
from pykvd.pb import rpc_pb2 as rpc

#: Seconds that members which were just installed may take to form their cluster.
FORMING_S = 60.0
#: Shell text that expands to the percent-encoded value of ETCDCTL_PASSWORD. A printed URL has this
#: text, so that the password itself is never printed.
_ESCAPED_PASSWORD = (
    """$(printf %s "$ETCDCTL_PASSWORD" | od -An -v -tx1 | tr -d ' \\n' | sed 's/../%&/g')"""  # noqa: S105
)
_EARLIER_CERTIFICATES = (
    "every certificate issued for {name} logs in as this user: "
    "if one was lost, run `pykvctl user delete {name}` and choose a new name"
)


@command(
    "init",
    usage="init",
    short_help="Creates root and enables authentication",
    help="Waits up to a minute for the cluster to start. Root's password is written to the file\n"
    "root.password: next to the CA of `pykvctl init`, or else in the current directory.\n"
    "Safe to rerun: an existing root keeps its password.",
)
def init(session: Session, args: list[str]) -> None:
    """Create root and its role where they are missing, and enable authentication."""
    if args:
        raise BadArgumentsError("auth init command does not accept any arguments")
    if _is_enabled(session, session.timeout_s if "command_timeout" in session.given else FORMING_S):
        session.streams.line("Authentication is enabled already")
        return
    file = (_admin_folder(session) or Path()) / "root.password"
    is_new = _add_user(session, "root", file)
    if is_new:
        session.streams.line(f"User root created; its password is in {file}")
    else:
        session.streams.line("User root exists, and keeps its password")
    _add_role(session, "root")
    session.client.unary(methods.AUTH_ENABLE, rpc.AuthEnableRequest(), session.full_timeout_s)
    session.streams.line("Authentication Enabled")
    if not is_new:
        warn_of_root_password(session)


@command(
    "app",
    usage="app <name> <prefix> [options]",
    short_help="Creates an application's user, and a role for its prefix",
    help="Prints the environment variables that the application needs. With the environment of\n"
    "`pykvctl init` the user gets a certificate, or else a password in NAME.password.\n"
    "The role also covers the claims, delays and failed items of the queues below the prefix.\n"
    "Safe to rerun: a new prefix is granted in addition. If credentials leak, give the\n"
    "application a new name, and pass the old one to --replace.",
)
@flag("--replace", type=STRING, default=None, help="Take over this user's roles, and delete it")
@flag("--any-prefix", type=BOOL, default=False, help="Allow a prefix that ends within a name")
def app(session: Session, args: list[str], replace: str | None, any_prefix: bool) -> None:
    """Create an application's user, with a role that may read and write below a prefix."""
    if len(args) != 2 or not args[1]:
        raise BadArgumentsError("auth app command requires a name and a prefix that is not empty")
    name, prefix = args
    check_user(name)
    if not any_prefix:
        check_whole_name(prefix, "a permission for {} also covers {}")
    if name == replace:
        raise BadArgumentsError("--replace needs a new name: a lost certificate has the old one")
    if "root" in {name, replace}:
        raise BadArgumentsError("root is no application: `pykvctl auth init` creates it")
    if not _is_enabled(session, session.full_timeout_s):
        session.warn("auth is off, so the user may do everything until `pykvctl auth init`")

    admin = _admin_folder(session)
    if admin:
        require_unix("issuing a certificate")
    file = None if admin else Path(f"{name}.password").absolute()
    users = _users(session)
    if name not in users:
        if replace is not None and replace not in users:
            raise CommandError(f"there is no user {quote(replace)} to replace")
        _check_unused(session, name, prefix, file)
    is_new = _add_user(session, name, file)
    gained_role = _add_role(session, name)
    gained_prefix = _grant(session, name, prefix)
    if (gained_role or gained_prefix) and not is_new:
        session.warn(f"user {name} existed: whoever has its certificate or password gains access")
    lines = [f"# User {name} may read and write the keys that begin with {quote(prefix)}."]
    if admin:
        with cluster_folder(session, admin.parent) as folder:
            own = folder.add_user(name)
            lines.append(f"# It needs the folder {quote(str(own))}, and from its file env:")
            lines += os.fsdecode((own / "env").read_bytes()).splitlines()
            hosts = [url(host, 2379) for host in folder.hosts]
            lines += _url_lines(hosts, prefix, {"credentials": str(own.resolve())})
    elif file:
        lines += _login(session, name, prefix, file if is_new or file.exists() else None)
    if replace is not None and replace in users:
        _replace(session, replace, name)
        lines.append(f"# User {quote(replace)} is deleted, and {name} has its roles.")
    elif replace is not None:
        session.warn(f"there is no user {quote(replace)} to replace")
    session.streams.line("\n".join(lines))


def warn_of_certificate(session: Session, name: str) -> None:
    """Warn if the cluster's folder has a certificate for a user that is being added."""
    admin = _admin_folder(session)
    if admin and os.path.exists(admin.parent / "users" / name / "tls.crt"):
        session.warn(_EARLIER_CERTIFICATES.format(name=name))


def _check_unused(session: Session, name: str, prefix: str, password_file: Path | None) -> None:
    """Refuse to recreate a deleted application's user, whose old credentials would work again.

    A deletion shows in the role that has remained. If the signs are weaker, only warn.
    """
    has_role = name in _roles(session)
    was_deleted = has_role and _permission(prefix) in _permissions(session, name)
    if password_file:
        if was_deleted and password_file.exists():
            raise CommandError(
                f"user {name} was deleted, and its old password would work again: "
                f"delete {password_file} to get a new one"
            )
        if password_file.exists():
            session.warn(f"user {name} gets the password that is already in {password_file}")
    elif was_deleted:
        raise CommandError(
            f"role {name} has this prefix, but its user is gone, and a lost certificate of that "
            "name would work again: choose a new name. If none was lost, first run "
            f"`pykvctl user add {name} --no-password`"
        )
    elif has_role:
        session.warn(_EARLIER_CERTIFICATES.format(name=name))
    else:
        warn_of_certificate(session, name)


def _replace(session: Session, old: str, new: str) -> None:
    """Give the user `new` the roles of the user `old`, and then delete `old`.

    In this order an interrupted run can be rerun.
    """
    client = session.client
    timeout = session.full_timeout_s
    for role in client.unary(methods.USER_GET, rpc.AuthUserGetRequest(name=old), timeout).roles:
        grant = rpc.AuthUserGrantRoleRequest(user=new, role=role)
        client.unary(methods.USER_GRANT_ROLE, grant, timeout)
    client.unary(methods.USER_DELETE, rpc.AuthUserDeleteRequest(name=old), timeout)


def _users(session: Session) -> Sequence[str]:
    request = rpc.AuthUserListRequest()
    return session.client.unary(methods.USER_LIST, request, session.full_timeout_s).users


def _roles(session: Session) -> Sequence[str]:
    request = rpc.AuthRoleListRequest()
    return session.client.unary(methods.ROLE_LIST, request, session.full_timeout_s).roles


def _permissions(session: Session, role: str) -> Sequence[authpb.Permission]:
    request = rpc.AuthRoleGetRequest(role=role)
    return session.client.unary(methods.ROLE_GET, request, session.full_timeout_s).perm


def _permission(prefix: str) -> authpb.Permission:
    key = os.fsencode(prefix)
    return authpb.Permission(permType="READWRITE", key=key, range_end=prefix_end(key))


def _is_enabled(session: Session, timeout_s: float) -> bool:
    return session.client.unary(methods.AUTH_STATUS, rpc.AuthStatusRequest(), timeout_s).enabled


def _admin_folder(session: Session) -> Path | None:
    """Return the `admin` folder of `pykvctl init` if --cacert names a file in it, else None."""
    folder = Path(session.flags.cacert).absolute().parent
    is_ours = folder.name == "admin" and (folder.parent / "hosts").is_dir()
    return folder if session.flags.cacert and is_ours else None


def _add_user(session: Session, name: str, password_file: Path | None) -> bool:
    """Add a user unless it exists; returns whether it is new."""
    if name in _users(session):
        return False
    password = _password(password_file) if password_file else ""
    options = authpb.UserAddOptions(no_password=not password)
    request = rpc.AuthUserAddRequest(name=name, password=password, options=options)
    session.client.unary(methods.USER_ADD, request, session.full_timeout_s)
    return True


def _password(file: Path) -> str:
    """Read the password from a file; if the file is missing, first write a random password."""
    try:
        if not os.path.lexists(file):
            # Create the password file in place: a rename could replace the password that a
            # concurrent run has set.
            with open(file, "x", opener=partial(open_descriptor, mode=0o600)) as new:
                owners.give_file(new.fileno(), owners.owner_for(file.parent))
                print(os.urandom(16).hex(), file=new)
            durable.sync(file)
            durable.sync(file.parent)
        password = user_text(file.read_bytes(), file).rstrip("\r\n")
    except OSError as error:
        raise CommandError(opening(error)) from None
    if not password:
        raise CommandError(f"{file} is empty: delete it, or write a password into it")
    # Refuse invisible characters: a user who types the password would leave them out, and could not
    # log in.
    if password != password.strip() or not password.isprintable():
        raise CommandError(
            f"{file} must have only the password: one line of visible characters in UTF-8, "
            "without blanks at its ends"
        )
    return password


def _add_role(session: Session, name: str) -> bool:
    """Grant a user the role that has the user's name; return whether the grant was missing."""
    client = session.client
    timeout = session.full_timeout_s
    if name not in _roles(session):
        client.unary(methods.ROLE_ADD, rpc.AuthRoleAddRequest(name=name), timeout)
    roles = client.unary(methods.USER_GET, rpc.AuthUserGetRequest(name=name), timeout).roles
    if name not in roles:
        grant = rpc.AuthUserGrantRoleRequest(user=name, role=name)
        client.unary(methods.USER_GRANT_ROLE, grant, timeout)
    if others := [quote(each) for each in roles if each != name]:
        session.warn(f"user {name} also has the roles {', '.join(others)}")
    return name not in roles


def _grant(session: Session, role: str, prefix: str) -> bool:
    """Let a role use a prefix and its queues; return whether the prefix itself was missing."""
    queue_prefixes = [kind.decode() + prefix for kind in (CLAIMS, DELAYS, FAILED)]
    wanted = [_permission(each) for each in (prefix, *queue_prefixes)]
    granted = _permissions(session, role)
    # Skip a redundant grant, because each change of auth makes all JWTs invalid.
    for permission in wanted:
        if permission not in granted:
            request = rpc.AuthRoleGrantPermissionRequest(name=role, perm=permission)
            session.client.unary(methods.ROLE_GRANT_PERMISSION, request, session.full_timeout_s)
    ranges = [(each.key, each.range_end) for each in wanted]
    if any((each.key, each.range_end) not in ranges for each in granted):
        session.warn(f"role {role} has further permissions: see `pykvctl role get {role}`")
    return wanted[0] not in granted


def _login(session: Session, name: str, prefix: str, password_file: Path | None) -> list[str]:
    """Return the shell lines that let an application log in with its user's password."""
    flags = session.flags
    endpoints = ",".join(map(session.client.url, session.endpoints))
    values = {"ENDPOINTS": endpoints, "CACERT": flags.cacert and os.path.abspath(flags.cacert)}
    lines = [f"export ETCDCTL_{key}={shlex.quote(each)}" for key, each in values.items() if each]
    lines.append(f"export ETCDCTL_USER={name}")
    if password_file and _has_windows_marks(password_file):
        lines.append(f"# Put the password from {quote(str(password_file))} in ETCDCTL_PASSWORD.")
    elif password_file:
        lines.append(f'export ETCDCTL_PASSWORD="$(cat {shlex.quote(str(password_file))})"')
    else:
        lines.append("# The user existed, and keeps its password: put that in ETCDCTL_PASSWORD.")
    if flags.cert:
        lines.append("# It also needs a certificate, in ETCDCTL_CERT and ETCDCTL_KEY.")
    login = f"{percent_encode(name, safe='')}:{_ESCAPED_PASSWORD}@"
    return lines + _url_lines(endpoints.split(","), prefix, {"ca": values["CACERT"]}, login)


def _has_windows_marks(file: Path) -> bool:
    """Whether a file has a byte order mark or CR, which `cat` would add to the password."""
    try:
        data = file.read_bytes()
    except OSError:
        return False
    return b"\r" in data or as_utf8(data) != data


def _url_lines(
    endpoints: list[str], prefix: str, files: dict[str, str], login: str = ""
) -> list[str]:
    """Return shell lines that set PYKVD_URL for the new application; none for a unix socket.

    One line gives a plain URL. Another gives a URL with `prefix` as its namespace, which the client
    adds to every key. That line is commented out: a program that adds the prefix itself would get
    the prefix twice, and would silently use other keys.
    """
    schemes, _, hosts = zip(*(each.partition("://") for each in endpoints), strict=True)
    if set(schemes) not in ({"http"}, {"https"}):
        return []
    address = f"{schemes[0].replace('http', 'pykvd')}://{login}{','.join(hosts)}"
    parameters = {name: path for name, path in files.items() if path and "https" in schemes}
    lines = [
        "# The URL without the namespace, for a program that adds the prefix to its keys:",
        _export_url(address, parameters),
    ]
    # `pykvd.connect` accepts only a namespace that is text and ends with a separator such as `/`.
    if prefix.isprintable() and not ends_within_name(prefix.encode()):
        lines.append("# The URL with the namespace, for a program whose keys lack the prefix:")
        lines.append(f"# {_export_url(address, parameters | {'namespace': prefix})}")
    return lines


def _export_url(address: str, parameters: dict[str, str]) -> str:
    query = urlencode(parameters, safe="/", errors="surrogateescape", quote_via=percent_encode)
    return f'export PYKVD_URL="{address}{query and "?"}{query}"'

"""user: manage users and their roles."""

from pykvctl.commands.auth_setup import warn_of_certificate
from pykvctl.errors import BadArgumentsError
from pykvctl.options.command import Group, flag
from pykvctl.session import Session
from pykvctl.tasks.remaining_access import empty_password
from pykvctl.terminal.prompt import read_line, read_password
from pykvd.common.etcd.methods import (
    ROLE_GET,
    USER_ADD,
    USER_CHANGE_PASSWORD,
    USER_DELETE,
    USER_GET,
    USER_GRANT_ROLE,
    USER_LIST,
    USER_REVOKE_ROLE,
)
from pykvd.common.flags.values import BOOL, STRING
from pykvd.pb import auth_pb2 as authpb
from pykvd.pb import rpc_pb2 as rpc

user = Group("user", short_help="User related commands")


def _read_new_password(session: Session, name: str, *, interactive: bool) -> str:
    """A password typed twice, or the first line of standard input; empty ones are refused."""
    streams = session.streams
    if interactive:
        password = read_password(streams, f"Password of {name}: ")
    else:
        password = read_line(streams)
    if not password:
        raise BadArgumentsError("empty password")
    if not interactive:
        return password
    prompt = f"Type password of {name} again for confirmation: "
    if read_password(streams, prompt) != password:
        raise BadArgumentsError("given passwords are different")
    return password


@user.command(
    "add",
    usage="add <user name or user:password> [options]",
    short_help="Adds a new user",
    help="Without a password in the argument or a flag, it prompts for one twice.",
)
@flag("--interactive", type=BOOL, default=True, help="Prompt, instead of reading standard input")
@flag("--new-user-password", type=STRING, default="", help="Password of the new user")
@flag("--no-password", type=BOOL, default=False, help="Authenticate by certificate only")
def add(
    session: Session, args: list[str], interactive: bool, new_user_password: str, no_password: bool
) -> None:
    """Create a user, with a password from the argument, a flag or a prompt, or with none."""
    if len(args) != 1:
        raise BadArgumentsError("user add command requires user name as its argument")
    name = args[0]
    password = ""
    if not no_password:
        if new_user_password:
            password = new_user_password
        elif ":" in name:
            name, _, password = name.partition(":")
            if not name:
                raise BadArgumentsError("empty user name is not allowed")
        else:
            password = _read_new_password(session, name, interactive=interactive)
    client = session.client

    options = authpb.UserAddOptions(no_password=no_password)
    request = rpc.AuthUserAddRequest(name=name, password=password, options=options)
    response = client.unary(USER_ADD, request, session.full_timeout_s)
    session.printer.auth_change(f"User {name} created", response)
    if not (password or no_password):
        session.warn(empty_password(name))
    warn_of_certificate(session, name)


@user.command("delete", usage="delete <user name>", short_help="Deletes a user")
def delete(session: Session, args: list[str]) -> None:
    """Remove a user."""
    if len(args) != 1:
        raise BadArgumentsError("user delete command requires user name as its argument")
    client = session.client

    response = client.unary(
        USER_DELETE, rpc.AuthUserDeleteRequest(name=args[0]), session.full_timeout_s
    )
    session.printer.auth_change(f"User {args[0]} deleted", response)


@user.command(
    "get", usage="get <user name> [options]", short_help="Gets detailed information of a user"
)
@flag("--detail", type=BOOL, default=False, help="Show permissions of roles granted to the user")
def get(session: Session, args: list[str], detail: bool) -> None:
    """Print a user's roles."""
    if len(args) != 1:
        raise BadArgumentsError("user get command requires user name as its argument")
    client = session.client

    response = client.unary(USER_GET, rpc.AuthUserGetRequest(name=args[0]), session.full_timeout_s)
    if not detail:
        session.printer.user_get(args[0], response)
        return
    session.streams.line(f"User: {args[0]}")
    for role in response.roles:
        session.streams.line("")
        found = client.unary(ROLE_GET, rpc.AuthRoleGetRequest(role=role), session.full_timeout_s)
        session.printer.role_get(role, found)


@user.command("list", usage="list", short_help="Lists all users")
def list_users(session: Session, args: list[str]) -> None:
    """Print all names."""
    if args:
        raise BadArgumentsError("user list command requires no arguments")
    client = session.client

    session.printer.user_list(
        client.unary(USER_LIST, rpc.AuthUserListRequest(), session.full_timeout_s)
    )


@user.command("passwd", usage="passwd <user name> [options]", short_help="Changes password of user")
@flag("--interactive", type=BOOL, default=True, help="Prompt, instead of reading standard input")
def passwd(session: Session, args: list[str], interactive: bool) -> None:
    """Change a password."""
    if len(args) != 1:
        raise BadArgumentsError("user passwd command requires user name as its argument")
    password = _read_new_password(session, args[0], interactive=interactive)
    client = session.client

    request = rpc.AuthUserChangePasswordRequest(name=args[0], password=password)
    response = client.unary(USER_CHANGE_PASSWORD, request, session.full_timeout_s)
    session.printer.auth_change("Password updated", response)


@user.command(
    "grant-role", usage="grant-role <user name> <role name>", short_help="Grants a role to a user"
)
def grant_role(session: Session, args: list[str]) -> None:
    """Give a user a role."""
    if len(args) != 2:
        raise BadArgumentsError(
            "user grant command requires user name and role name as its argument"
        )
    name, role = args
    client = session.client

    request = rpc.AuthUserGrantRoleRequest(user=name, role=role)
    response = client.unary(USER_GRANT_ROLE, request, session.full_timeout_s)
    session.printer.auth_change(f"Role {role} is granted to user {name}", response)


@user.command(
    "revoke-role",
    usage="revoke-role <user name> <role name>",
    short_help="Revokes a role from a user",
)
def revoke_role(session: Session, args: list[str]) -> None:
    """Take a role from a user."""
    if len(args) != 2:
        raise BadArgumentsError("user revoke-role requires user name and role name as its argument")
    name, role = args
    client = session.client

    request = rpc.AuthUserRevokeRoleRequest(name=name, role=role)
    response = client.unary(USER_REVOKE_ROLE, request, session.full_timeout_s)
    session.printer.auth_change(f"Role {role} is revoked from user {name}", response)

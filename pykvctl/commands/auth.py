"""auth: turns authentication on and off."""

from pykvctl.commands.auth_setup import app, init
from pykvctl.errors import BadArgumentsError, RequestError
from pykvctl.options.command import Group
from pykvctl.session import Session
from pykvd.client.errors import RootRoleNotExist
from pykvd.common.etcd.methods import (
    AUTH_DISABLE,
    AUTH_ENABLE,
    AUTH_STATUS,
    ROLE_ADD,
    USER_GRANT_ROLE,
)
from pykvd.pb import rpc_pb2 as rpc

auth = Group("auth", short_help="Enable or disable authentication")
auth.add_command(init)
auth.add_command(app)


def _no_arguments(name: str, args: list[str]) -> None:
    if args:
        raise BadArgumentsError(f"auth {name} command does not accept any arguments")


@auth.command(
    "enable",
    usage="enable",
    short_help="Enables authentication",
    help="The user root must exist; the role root is created and granted if necessary.",
)
def enable(session: Session, args: list[str]) -> None:
    """Enable authentication."""
    _no_arguments("enable", args)
    client = session.client
    timeout = session.full_timeout_s

    try:
        client.unary(AUTH_ENABLE, rpc.AuthEnableRequest(), timeout)
    except RequestError as error:
        if not error.is_a(RootRoleNotExist):
            raise
        client.unary(ROLE_ADD, rpc.AuthRoleAddRequest(name="root"), timeout)
        grant = rpc.AuthUserGrantRoleRequest(user="root", role="root")
        client.unary(USER_GRANT_ROLE, grant, timeout)
        client.unary(AUTH_ENABLE, rpc.AuthEnableRequest(), timeout)
    session.streams.line("Authentication Enabled")


@auth.command("disable", usage="disable", short_help="Disables authentication")
def disable(session: Session, args: list[str]) -> None:
    """Disable authentication."""
    _no_arguments("disable", args)
    client = session.client

    client.unary(AUTH_DISABLE, rpc.AuthDisableRequest(), session.full_timeout_s)
    session.streams.line("Authentication Disabled")


@auth.command("status", usage="status", short_help="Returns authentication status")
def status(session: Session, args: list[str]) -> None:
    """Print whether it is on, and the revision of users and roles."""
    _no_arguments("status", args)
    client = session.client

    response = client.unary(AUTH_STATUS, rpc.AuthStatusRequest(), session.full_timeout_s)
    session.printer.auth_status(response)

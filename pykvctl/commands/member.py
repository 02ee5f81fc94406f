"""member: the members of the cluster."""

from pykvctl.connection.cluster import fall_back
from pykvctl.errors import CommandError, ExitCode, ReportedError, RequestError
from pykvctl.options.command import Group, flag
from pykvctl.session import Session
from pykvd.common.etcd.methods import MEMBER_LIST
from pykvd.common.flags.values import STRING
from pykvd.common.gotext.quoting import quote
from pykvd.pb import rpc_pb2 as rpc

_CHANGES = "pykvctl.commands.member_change"

member = Group(
    "member",
    short_help="Membership related commands",
    lazy={name: f"{_CHANGES}:{name}" for name in ("add", "promote", "remove", "update")},
    extra={"leave": f"{_CHANGES}:leave"},
)


@member.command("list", usage="list", short_help="Lists all members in the cluster")
@flag("--consistency", type=STRING, default="l", help="Linearizable(l) or Serializable(s)")
def list_members(session: Session, args: list[str], consistency: str) -> None:  # noqa: ARG001
    """Print the members in the order of their IDs."""
    if consistency not in {"l", "s"}:
        raise CommandError(f"unknown consistency flag {quote(consistency)}", ExitCode.BAD_FEATURE)
    client = session.client

    request = rpc.MemberListRequest(linearizable=consistency == "l")
    try:
        response = client.unary(MEMBER_LIST, request, session.timeout_s)
    except RequestError as error:
        session.printer.member_list(fall_back(session, str(error)).members)
        raise ReportedError from None
    session.printer.member_list(response)

"""move-leader: hand the leadership to another member."""

import shlex

from pykvctl.connection.members import find_member, known_members
from pykvctl.errors import BadArgumentsError, RequestError
from pykvctl.options.command import command
from pykvctl.session import Session
from pykvd.common.etcd.methods import MOVE_LEADER, STATUS
from pykvd.pb import rpc_pb2 as rpc


@command(
    "move-leader",
    usage="move-leader <transferee-member-id>",
    short_help="Transfers leadership to another etcd cluster member.",
)
def move_leader(session: Session, args: list[str]) -> None:
    """Find the leader among the endpoints and ask it to step down for the target."""
    if len(args) != 1:
        raise BadArgumentsError("move-leader command needs 1 argument")
    target = find_member(session, args[0])
    client = session.client

    leader = 0
    for endpoint in client.endpoints:
        member = client.only(endpoint)
        try:
            status = member.unary(STATUS, rpc.StatusRequest(), session.full_timeout_s)
        except RequestError:
            continue
        if status.header.member_id == status.leader:
            request = rpc.MoveLeaderRequest(targetID=target)
            response = member.unary(MOVE_LEADER, request, session.full_timeout_s)
            session.printer.move_leader(status.leader, target, response)
            return
        leader = status.leader or leader
    if leader:
        session.hint_at_endpoints("the leader", _urls_of(session, leader))
    texts = " ".join(endpoint.text for endpoint in session.endpoints)
    raise BadArgumentsError(f"no leader endpoint given at [{texts}]")


def _urls_of(session: Session, member_id: int) -> str:
    """A member's client URLs as one word for a shell; a placeholder if they are unknown."""
    members = known_members(session.client, session.full_timeout_s)
    urls = [url for each in members if member_id == each.ID for url in each.clientURLs]
    return shlex.quote(",".join(urls) or "URL")

"""The endpoints that a command addresses one by one."""

from typing import TYPE_CHECKING

from pykvctl.connection.endpoints import Endpoint
from pykvctl.connection.remote import endpoints_of
from pykvctl.errors import CommandError, ReportedError, RequestError
from pykvctl.session import Session
from pykvd.common.etcd.methods import MEMBER_LIST
from pykvd.common.flags.values import BOOL, Option
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from pykvctl.connection.diagnosis import Leaderless

CLUSTER = Option(
    ["--cluster"],
    type=BOOL,
    default=False,
    help="use all endpoints from the cluster member list",
)


def fall_back(session: Session, error: str) -> "Leaderless":
    """After a call failed for lack of a leader, return the member list as one member knows it.

    Writes the error, the reason, and that the following output is only from that member. Raises
    CommandError with the error if the reason is not a missing leader.
    """
    found = session.why_unanswered()
    if found is None:
        raise CommandError(error) from None
    session.streams.error_line(f"Error: {error}")
    session.streams.error_line(found.text)
    if not found.members.members:
        raise ReportedError from None
    session.streams.error_line(f"What follows comes from {found.source} alone and may be old.")
    return found


def addressed_endpoints(session: Session, *, cluster: bool) -> list[Endpoint]:
    """The endpoints of the flag, or with `--cluster` the client URLs of all members."""
    client = session.client
    if not cluster:
        return session.endpoints

    request = rpc.MemberListRequest(linearizable=True)
    try:
        response = client.unary(MEMBER_LIST, request, session.full_timeout_s)
    except RequestError as error:
        text = f"failed to fetch endpoints from etcd cluster member list: {error}"
        response = fall_back(session, text).members
    return [each for member in response.members for each in endpoints_of(client, response, member)]

"""cluster-health: the health of every member as the v2 client printed it."""

import time
from concurrent.futures import ThreadPoolExecutor

from pykvctl.commands.v2 import PEERS, fail, use_peers
from pykvctl.connection.dialling import reason_of
from pykvctl.connection.endpoints import Endpoint
from pykvctl.connection.remote import check_remote, endpoints_of
from pykvctl.errors import ExitCode, ReportedError, RequestError, UnreachedError
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvd.client.errors import PermissionDenied
from pykvd.common.etcd.methods import ALARM, MEMBER_LIST, RANGE
from pykvd.common.flags.values import BOOL
from pykvd.pb import rpc_pb2 as rpc

#: Seconds between the checks of `--forever`.
INTERVAL_S = 10
PARALLEL_CHECKS = 32
NOT_ALL_HEALTHY = ExitCode.INTERRUPTED
LIST_FAILED = ExitCode.BAD_FEATURE


@command(
    "cluster-health",
    usage="cluster-health [options]",
    short_help="v2: checks the health of all members",
    help="`endpoint health --cluster` and `endpoint status --cluster` show more.",
    params=[PEERS],
)
@flag("-f", "--forever", type=BOOL, default=False, help="Check every 10 seconds until interrupted")
def cluster_health(session: Session, args: list[str], forever: bool, peers: list[str]) -> None:
    """Print a line per member and one for the cluster; the status is 5 unless all are healthy."""
    if args:
        session.streams.error_line("unrecognized arguments")
        raise ReportedError
    use_peers(session, peers)
    while True:
        healthy, members = _check(session)
        if not forever:
            break
        session.streams.line(f"\nnext check after {INTERVAL_S} second...\n")
        time.sleep(INTERVAL_S)
    if healthy < members:
        raise ReportedError(NOT_ALL_HEALTHY)


def _check(session: Session) -> tuple[int, int]:
    """Check and print every member once; return the numbers of healthy and of all members."""
    timeout_s = session.full_timeout_s
    try:
        # Any member can serve a non-linearizable member list, even without a majority.
        request = rpc.MemberListRequest(linearizable=False)
        response = session.client.unary(MEMBER_LIST, request, timeout_s, quiet=True)
    except RequestError as error:
        session.streams.line("cluster may be unhealthy: failed to list members")
        text = f"etcd cluster is unavailable or misconfigured; error #0: {reason_of(error.details)}"
        fail(session, f"client: {text}", LIST_FAILED)
    members = sorted(response.members, key=lambda member: member.ID)
    with ThreadPoolExecutor(PARALLEL_CHECKS) as pool:
        checks = list(pool.map(lambda member: _check_member(session, response, member), members))
    for lines, _ in checks:
        for line in lines:
            session.streams.line(line)
    healthy = sum(is_healthy for _, is_healthy in checks)
    if healthy == len(members):
        word = "healthy"
    else:
        word = "degraded" if healthy else "unavailable"
    session.streams.line(f"cluster is {word}")
    return healthy, len(members)


def _check_member(
    session: Session, listed: rpc.MemberListResponse, member: rpc.Member
) -> tuple[list[str], bool]:
    """Return the output lines about a member, and whether the member is healthy.

    The first of its URLs that responds decides.
    """
    name = f"member {member.ID:x}"
    if not member.clientURLs:
        return [f"{name} is unreachable: no available published client urls"], False
    lines: list[str] = []
    for endpoint in endpoints_of(session.client, listed, member):
        url = endpoint.text
        reason, healthy = _ask(session, endpoint)
        if not reason:
            word = "healthy" if healthy else "unhealthy"
            return [*lines, f"{name} is {word}: got {word} result from {url}"], healthy
        lines.append(f'failed to check the health of {name} on {url}: Get "{url}/health": {reason}')
    unreachable = f"{name} is unreachable: [{' '.join(member.clientURLs)}] are all unreachable"
    return [*lines, unreachable], False


def _ask(session: Session, endpoint: Endpoint) -> tuple[str, bool]:
    """Return why an endpoint is unreachable (empty if it responds), and whether it is healthy.

    Healthy means, as for /health, that it serves a linearizable read and that no alarm is active.
    """
    client = session.client
    timeout_s = session.full_timeout_s
    try:
        if endpoint.remote:
            check_remote(client, endpoint, timeout_s)
        else:
            client = client.only(endpoint)
        client.unary(RANGE, rpc.RangeRequest(key=b"health"), timeout_s, quiet=True)
    except RequestError as error:
        if isinstance(error, UnreachedError):
            return reason_of(error.details), False
        if not error.is_a(PermissionDenied):
            return "", False
    try:
        alarms = client.unary(ALARM, rpc.AlarmRequest(), timeout_s, quiet=True).alarms
    except RequestError:
        return "", False
    return "", not alarms

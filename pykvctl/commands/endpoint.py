"""endpoint: health, status and hash of the members behind the endpoints."""

import time
from concurrent.futures import ThreadPoolExecutor, as_completed

from pykvctl.connection.client import Client
from pykvctl.connection.cluster import CLUSTER, addressed_endpoints
from pykvctl.connection.endpoints import Endpoint
from pykvctl.connection.remote import ask, check_remote
from pykvctl.connection.store_timeout import store_timeout_s
from pykvctl.errors import CommandError, ReportedError, RequestError
from pykvctl.options.command import Group, flag
from pykvctl.output.printer import EndpointHash, EndpointHealth, EndpointStatus
from pykvctl.output.rows import alarm_name
from pykvctl.session import Session
from pykvctl.terminal.hints import hint_about
from pykvctl.terminal.progress_line import ProgressLine
from pykvd.client.errors import PermissionDenied
from pykvd.common.etcd.methods import ALARM, HASH_KV, RANGE, STATUS
from pykvd.common.flags.values import INT
from pykvd.pb import rpc_pb2 as rpc

endpoint = Group("endpoint", short_help="Endpoint related commands", params=[CLUSTER])

# Endpoints are checked in parallel; more than this many checks at a time gain nothing.
PARALLEL_CHECKS = 32


@endpoint.command(
    "health",
    usage="health",
    short_help="Checks the healthiness of endpoints specified in `--endpoints` flag",
)
def health(session: Session, args: list[str], cluster: bool) -> None:  # noqa: ARG001
    """Commit a read on each endpoint and look for alarms; listed as they complete."""
    endpoints = addressed_endpoints(session, cluster=cluster)
    session.logger = "client"
    with ThreadPoolExecutor(PARALLEL_CHECKS) as pool:
        checks = [
            pool.submit(_check, session.client, item, session.full_timeout_s) for item in endpoints
        ]
        results = [check.result() for check in as_completed(checks)]
    session.printer.endpoint_health(results)
    hint_about(session.streams, (result.error for result in results))
    if not all(result.healthy for result in results):
        raise CommandError("unhealthy cluster")


def _check(client: Client, endpoint: Endpoint, timeout_s: float) -> EndpointHealth:

    started = time.monotonic_ns()
    error = ""
    try:
        if endpoint.remote:
            check_remote(client, endpoint, timeout_s)
        else:
            client = client.only(endpoint)
            client.unary(RANGE, rpc.RangeRequest(key=b"health"), timeout_s)
    except RequestError as failure:
        # "Permission denied" counts as healthy: the server checks permissions only after consensus.
        if not failure.is_a(PermissionDenied):
            error = str(failure)
    if not error:
        error = _alarms(client, timeout_s)
    return EndpointHealth(endpoint.text, not error, time.monotonic_ns() - started, error)


def _alarms(client: Client, timeout_s: float) -> str:

    try:
        response = client.unary(ALARM, rpc.AlarmRequest(), timeout_s)
    except RequestError:
        return "Unable to fetch the alarm list"
    if not response.alarms:
        return ""
    return "Active Alarm(s): " + "".join(f"{alarm_name(item.alarm)} " for item in response.alarms)


@endpoint.command(
    "status",
    usage="status",
    short_help="Prints out the status of endpoints specified in `--endpoints` flag",
)
def status(session: Session, args: list[str], cluster: bool) -> None:  # noqa: ARG001
    """Ask each endpoint in turn; the exit status shows failures."""
    endpoints = addressed_endpoints(session, cluster=cluster)

    results = []
    for item in endpoints:
        try:
            response = ask(
                session.client, item, STATUS, rpc.StatusRequest(), session.full_timeout_s
            )
        except RequestError as error:
            session.streams.error_line(
                f"Failed to get the status of endpoint {item.text} ({error})"
            )
        else:
            results.append(EndpointStatus(item.text, response))
    session.printer.endpoint_status(results)
    hint_about(session.streams, (text for result in results for text in result.status.errors))
    if len(results) < len(endpoints):
        raise ReportedError


@endpoint.command(
    "hashkv",
    usage="hashkv",
    short_help="Prints the KV history hash for each endpoint in --endpoints",
)
@flag("--rev", type=INT, default=0, help="revision to hash up to (0: the latest)")
def hashkv(session: Session, args: list[str], rev: int, cluster: bool) -> None:  # noqa: ARG001
    """Ask each endpoint in turn; the exit status shows failures."""
    endpoints = addressed_endpoints(session, cluster=cluster)

    results = []
    failure: RequestError | None = None
    client = session.client
    request = rpc.HashKVRequest(revision=rev)
    with ProgressLine(session, "hashing") as progress:
        for item in endpoints:
            progress.begin(f"hashing {item.text}")
            try:
                response = ask(client, item, HASH_KV, request, store_timeout_s(session, [item]))
            except RequestError as error:
                text = f"Failed to get the hash of endpoint {item.text} ({error})"
                session.streams.error_line(text)
                failure = failure or error
            else:
                results.append(EndpointHash(item.text, response))
    if results:
        session.printer.endpoint_hash(results)
    if failure:
        raise failure

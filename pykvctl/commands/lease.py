"""lease: grant, revoke, inspect, list and renew leases."""

import time

from pykvctl.errors import BadArgumentsError, CommandError, ExitCode, RequestError
from pykvctl.options.command import Group, flag
from pykvctl.session import Session
from pykvd.client.errors import LeaseNotFound
from pykvd.common.etcd.methods import LEASE_GRANT, LEASE_LEASES, LEASE_REVOKE, LEASE_TIME_TO_LIVE
from pykvd.common.flags.values import BOOL
from pykvd.common.gotext.durations import SECOND, as_count
from pykvd.common.gotext.numbers import parse_int
from pykvd.pb import rpc_pb2 as rpc

#: How many times `lease keep-alive` renews a lease within one time to live.
RENEWALS = 3

lease = Group("lease", short_help="Lease related commands")


def _one_lease(args: list[str], complaint: str) -> int:
    """Return the hexadecimal lease ID that must be the command's only argument."""
    if len(args) != 1:
        raise BadArgumentsError(complaint)
    try:
        return parse_int(args[0], 16)
    except ValueError as error:
        raise BadArgumentsError(f"bad lease ID arg ({error}), expecting ID in Hex") from None


@lease.command(
    "grant",
    usage="grant <ttl>",
    short_help="Creates leases",
    help="The time to live is 90 (seconds), 10m or 2d.",
)
def grant(session: Session, args: list[str]) -> None:
    """Create a lease with a time to live."""
    if len(args) != 1:
        raise BadArgumentsError("lease grant command needs TTL argument")
    try:
        ttl = parse_int(as_count(args[0], SECOND))
    except ValueError as error:
        raise BadArgumentsError(f"bad TTL ({error})") from None
    client = session.client

    try:
        response = client.unary(LEASE_GRANT, rpc.LeaseGrantRequest(TTL=ttl), session.timeout_s)
    except RequestError as error:
        raise CommandError(f"failed to grant lease ({error})") from None
    session.printer.lease_grant(response)


@lease.command("revoke", usage="revoke <leaseID>", short_help="Revokes leases")
def revoke(session: Session, args: list[str]) -> None:
    """Remove a lease with its keys."""
    lease_id = _one_lease(args, "lease revoke command needs 1 argument")
    client = session.client

    try:
        response = client.unary(
            LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=lease_id), session.timeout_s
        )
    except RequestError as error:
        raise CommandError(f"failed to revoke lease ({error})") from None
    session.printer.lease_revoke(lease_id, response)


@lease.command(
    "timetolive", usage="timetolive <leaseID> [options]", short_help="Get lease information"
)
@flag("--keys", type=BOOL, default=False, help="Get keys attached to this lease")
def timetolive(session: Session, args: list[str], keys: bool) -> None:
    """Print the time a lease was granted and has left."""
    lease_id = _one_lease(args, "lease timetolive command needs lease ID as argument")
    client = session.client

    request = rpc.LeaseTimeToLiveRequest(ID=lease_id, keys=keys)
    try:
        response = client.unary(LEASE_TIME_TO_LIVE, request, session.timeout_s)
    except RequestError as error:
        raise CommandError(str(error), ExitCode.BAD_CONNECTION) from None
    session.printer.lease_time_to_live(response, keys=keys)


@lease.command("list", usage="list", short_help="List all active leases")
def list_leases(session: Session, args: list[str]) -> None:  # noqa: ARG001
    """Print all leases."""
    client = session.client

    try:
        response = client.unary(LEASE_LEASES, rpc.LeaseLeasesRequest(), session.full_timeout_s)
    except RequestError as error:
        raise CommandError(str(error), ExitCode.BAD_CONNECTION) from None
    session.printer.lease_list(response)


@lease.command(
    "keep-alive", usage="keep-alive [options] <leaseID>", short_help="Keeps leases alive (renew)"
)
@flag("--once", type=BOOL, default=False, help="Renew once and exit")
def keep_alive(session: Session, args: list[str], once: bool) -> None:
    """Renew a lease at a third of its time until it is gone."""
    lease_id = _one_lease(args, "lease keep-alive command needs lease ID as argument")
    client = session.client

    if not once:
        response = client.renew(lease_id, None)
        while response.TTL > 0:
            session.printer.lease_keep_alive(response)
            time.sleep(response.TTL / RENEWALS)
            response = client.renew(lease_id, None, response.TTL)
        session.streams.line(f"lease {lease_id:016x} expired or revoked.")
        return
    try:
        response = client.renew(lease_id, session.full_timeout_s)
    except RequestError as error:
        raise CommandError(str(error), ExitCode.BAD_CONNECTION) from None
    if response.TTL <= 0:
        raise CommandError(LeaseNotFound.text, ExitCode.BAD_CONNECTION)
    session.printer.lease_keep_alive(response)

"""Chooses the member whose snapshot `snapshot save` takes, if it is given several endpoints."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

from pykvctl.connection.client import Client
from pykvctl.errors import CommandError, ExitCode, RequestError
from pykvctl.session import Session
from pykvd.client.core.steps import REQUIRE_LEADER
from pykvd.client.services.snapshots import CONFIRM_S
from pykvd.common.etcd.methods import RANGE, STATUS
from pykvd.common.gotext.durations import SECOND
from pykvd.common.gotext.quoting import visible
from pykvd.pb import rpc_pb2 as rpc


class Candidate(NamedTuple):
    """A member that has responded; `is_current` if it has all that the cluster has committed."""

    client: Client
    status: rpc.StatusResponse
    is_current: bool

    @property
    def is_corrupt(self) -> bool:
        """Whether the member's own data is in doubt; it also lists the alarms of the others."""
        own_alarm = f"memberID:{self.status.header.member_id} alarm:CORRUPT"
        errors = (" ".join(error.split()) for error in self.status.errors)
        # A member that has found damage by itself says so in words, before any alarm.
        return any(error == own_alarm or "are corrupt" in error for error in errors)


def choose_source(session: Session) -> Client:
    """Return a client of the best member for a snapshot, and name that member on standard error.

    That is the first one that is up to date. Without a quorum none can confirm that, and the one
    that has applied the most is taken: the download then warns. A full store is no obstacle.
    """
    clients = [session.client.only(endpoint) for endpoint in session.client.endpoints]
    timeout_s = min(session.flags.dial_timeout / SECOND, session.full_timeout_s)
    found = _examine_all(clients, timeout_s)
    if not found:
        # The members may only be slow, or starting. Wait for one as any other command does.
        try:
            session.client.unary(STATUS, rpc.StatusRequest(), session.full_timeout_s)
        except RequestError as error:
            raise CommandError(str(error), ExitCode.INTERRUPTED) from None
        found = _examine_all(clients, session.full_timeout_s)
    if len({each.status.header.cluster_id for each in found}) > 1:
        raise _refusal(session, "the endpoints belong to different clusters")
    usable = [each for each in found if not (each.is_corrupt or each.status.isLearner)]
    if not usable:
        raise _refusal(session, "no voting member with intact data responds")
    current = [each for each in usable if each.is_current]
    chosen = current[0] if current else max(usable, key=lambda each: each.status.raftAppliedIndex)
    member = chosen.status.header.member_id
    address = visible(chosen.client.endpoints[0].address)
    session.streams.error_line(f"Taking the snapshot of member {member:x} at {address}")
    return chosen.client


def _examine_all(clients: list[Client], timeout_s: float) -> list[Candidate]:
    with ThreadPoolExecutor(len(clients)) as threads:
        return [each for each in threads.map(partial(_examine, timeout_s), clients) if each]


def _examine(timeout_s: float, client: Client) -> Candidate | None:
    try:
        status = client.ask_once(STATUS, rpc.StatusRequest(), timeout_s)
    except RequestError:
        return None
    # Only a linearizable read shows that a member is up to date: one that is cut off may still
    # name a leader.
    read = rpc.RangeRequest(key=b"health", count_only=True)
    try:
        client.ask_once(RANGE, read, min(timeout_s, CONFIRM_S), REQUIRE_LEADER)
    except RequestError:
        return Candidate(client, status, is_current=False)
    return Candidate(client, status, is_current=True)


def _refusal(session: Session, reason: str) -> CommandError:
    session.hint_at_endpoints("one member")
    return CommandError(f"cannot choose a member for the snapshot: {reason}", ExitCode.INTERRUPTED)

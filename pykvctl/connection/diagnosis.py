"""Finds out from the remaining members why a cluster does not respond."""

from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from time import monotonic

from pykvctl.connection.client import NANOSECOND, Client
from pykvctl.connection.dialling import reason_of
from pykvctl.connection.metrics import read_health
from pykvctl.connection.remote import endpoints_of, remote_status
from pykvctl.errors import RequestError
from pykvd.client.errors import DeadlineExceeded, Unavailable
from pykvd.common.etcd.methods import MEMBER_LIST, STATUS
from pykvd.common.gotext.quoting import visible
from pykvd.pb import rpc_pb2 as rpc

PARALLEL = 64
TIMED_OUT = "timed out"


@dataclass(frozen=True)
class Leaderless:
    """A cluster without a leader; `members` is the list of the member that `client` reaches.

    Without a login, which needs a leader, the list may be empty.
    """

    client: Client
    members: rpc.MemberListResponse
    text: str

    @property
    def source(self) -> str:
        """The name, or else the ID, of the member that returned the member list."""
        source = self.members.header.member_id
        names = [member.name for member in self.members.members if source == member.ID]
        return visible(next(filter(None, names), f"{source:x}"))


def find_out(client: Client, deadline: float) -> Leaderless | None:
    """Ask all members, and describe the cluster if it has no leader; None if none responds.

    All requests share the `deadline`, on the monotonic clock.
    """
    with ThreadPoolExecutor(PARALLEL) as pool:
        lists = {
            pool.submit(_list, one, deadline): one for one in map(client.only, client.endpoints)
        }
        # A member list may need a login, which needs a leader; /health needs neither.
        pages = pool.map(
            lambda each: read_health(each, client.flags, _left(deadline)), client.endpoints
        )
        for listing in as_completed(lists):
            if (known := listing.result()) is not None:
                members = sorted(known.members, key=lambda member: member.name)
                probe = partial(_probe, lists[listing], known, deadline)
                return _from_members(lists[listing], known, list(pool.map(probe, members)))
        return _from_health(client, pages)


def _left(deadline: float) -> float:
    return max(deadline - monotonic(), NANOSECOND)


def _from_members(
    source: Client, known: rpc.MemberListResponse, responses: list[rpc.StatusResponse | str]
) -> Leaderless | None:
    """Describe a leaderless cluster from the outcome of `_probe` for each member."""
    silent = [response for response in responses if isinstance(response, str)]
    statuses = [response for response in responses if not isinstance(response, str)]
    # If no member has responded in time, the link may only be slow.
    is_slow = not statuses and any(each.endswith(TIMED_OUT) for each in silent)
    if is_slow or any(status.leader for status in statuses):
        return None
    verb = "answers" if len(statuses) == 1 else "answer"
    text = f"no leader: {len(statuses)} of {len(responses)} members {verb}"
    return Leaderless(source, known, "; ".join([text, *silent]))


def _from_health(client: Client, pages: Iterable[dict[str, object]]) -> Leaderless | None:
    """Describe a leaderless cluster from the endpoints' /health pages."""
    for page in pages:
        if page.get("reason") == "RAFT NO LEADER":
            text = visible(str(page.get("detail") or "no leader"))
            return Leaderless(client, rpc.MemberListResponse(), text)
    return None


def _list(client: Client, deadline: float) -> rpc.MemberListResponse | None:
    """Return one member's own member list, which needs no majority; None on failure."""
    request = rpc.MemberListRequest(linearizable=False)
    with suppress(RequestError):
        return client.ask_once(MEMBER_LIST, request, _left(deadline))
    return None


def _probe(
    client: Client, listed: rpc.MemberListResponse, deadline: float, member: rpc.Member
) -> rpc.StatusResponse | str:
    """Return a member's status, or a text that says why the member does not respond."""
    name = visible(member.name or f"{member.ID:x}")
    if not member.clientURLs:
        return f"{name} ({visible(', '.join(member.peerURLs))}) was never started"
    reasons = []
    # Ask the member that sent the member list over the open connection. That is faster, and works
    # through a tunnel or NAT, where the member's advertised URL is unreachable.
    is_source = listed.header.member_id == member.ID
    for endpoint in client.endpoints if is_source else endpoints_of(client, listed, member):
        try:
            if endpoint.remote:
                return remote_status(client, endpoint, _left(deadline))
            return client.only(endpoint).ask_once(STATUS, rpc.StatusRequest(), _left(deadline))
        except RequestError as error:
            if not error.is_a(Unavailable):
                # The member has refused the request, so it is up: count it as responding.
                return rpc.StatusResponse()
            reason = reason_of(error.details).rpartition("connect: ")[2]
            if error.is_a(DeadlineExceeded):
                reason = TIMED_OUT
            reasons.append(f"no answer from {name} ({visible(endpoint.text)}): {visible(reason)}")
    return "; ".join(reasons)

"""Finds out from the remaining members why a cluster does not respond."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass

from pykvctl.connection.client import Client
from pykvctl.connection.dialling import reason_of
from pykvctl.connection.metrics import read_health
from pykvctl.connection.remote import endpoints_of, remote_status
from pykvctl.errors import RequestError
from pykvd.client.errors import DeadlineExceeded, Unavailable
from pykvd.common.etcd.methods import MEMBER_LIST, STATUS
from pykvd.common.gotext.quoting import visible
from pykvd.pb import rpc_pb2 as rpc

#: Timeout in seconds for probing a member; short, because the command has waited already.
PROBE_S = 1.0
#: Timeout in seconds for probing a member through a peer, which itself waits 2 s for members that
#: do not respond.
RELAYED_S = 3.0
PARALLEL = 16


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


def find_out(client: Client) -> Leaderless | None:
    """Ask all members, and describe the cluster if it has no leader; None if none responds."""
    with ThreadPoolExecutor(PARALLEL) as pool:
        clients = [client.only(endpoint) for endpoint in client.endpoints]
        told = zip(clients, pool.map(_list, clients), strict=True)
        source, known = next((each for each in told if each[1]), (client, None))
        if known is None:
            return _from_health(client)
        members = sorted(known.members, key=lambda member: member.name)
        responses = list(pool.map(lambda member: _probe(source, known, member), members))
    if any(response.leader for response in responses if isinstance(response, rpc.StatusResponse)):
        return None
    silent = [response for response in responses if isinstance(response, str)]
    count = len(responses) - len(silent)
    verb = "answers" if count == 1 else "answer"
    text = f"no leader: {count} of {len(responses)} members {verb}"
    return Leaderless(source, known, "; ".join([text, *silent]))


def _from_health(client: Client) -> Leaderless | None:
    """Describe a leaderless cluster from the endpoints' /health pages, which need no login."""
    with ThreadPoolExecutor(PARALLEL) as pool:
        responses = pool.map(
            lambda each: read_health(each, client.flags, PROBE_S), client.endpoints
        )
    for response in responses:
        if response.get("reason") == "RAFT NO LEADER":
            return Leaderless(
                client,
                rpc.MemberListResponse(),
                visible(str(response.get("detail") or "no leader")),
            )
    return None


def _list(client: Client) -> rpc.MemberListResponse | None:
    """Return one member's own member list, which needs no majority; None on failure."""
    with suppress(RequestError):
        return client.ask_once(MEMBER_LIST, rpc.MemberListRequest(linearizable=False), PROBE_S)
    return None


def _probe(
    client: Client, listed: rpc.MemberListResponse, member: rpc.Member
) -> rpc.StatusResponse | str:
    """Return a member's status, or a text that says why the member does not respond."""
    name = visible(member.name or f"{member.ID:x}")
    if not member.clientURLs:
        return f"{name} ({visible(', '.join(member.peerURLs))}) was never started"
    reasons = []
    for endpoint in endpoints_of(client, listed, member):
        try:
            if endpoint.remote:
                return remote_status(client, endpoint, RELAYED_S)
            return client.only(endpoint).ask_once(STATUS, rpc.StatusRequest(), PROBE_S)
        except RequestError as error:
            if not error.is_a(Unavailable):
                # The member has refused the request, so it is up: count it as responding.
                return rpc.StatusResponse()
            reason = reason_of(error.details).rpartition("connect: ")[2]
            if error.is_a(DeadlineExceeded):
                reason = f"silent for {PROBE_S:g}s"
            reasons.append(f"no answer from {name} ({visible(endpoint.text)}): {visible(reason)}")
    return "; ".join(reasons)

"""Members that have only a unix socket on their own host, as under `pykvd.open` with `join`.

Here that path leads to another member, or nowhere. The member that responds asks them instead.
"""

import os
from typing import cast

from pykvctl.connection.client import Client
from pykvctl.connection.endpoints import Endpoint, parse_endpoints
from pykvctl.errors import RequestError
from pykvd.client.errors import NoLeader
from pykvd.client.services.surveying import MEMBERS
from pykvd.common.etcd.methods import STATUS, Method, Req, Resp
from pykvd.common.gotext.quoting import visible
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc


def endpoints_of(
    client: Client, listed: rpc.MemberListResponse, member: rpc.Member
) -> list[Endpoint]:
    """Return the endpoints at which a member of the cluster's member list can be asked."""
    found = parse_endpoints(list(member.clientURLs))
    if len(found) != 1 or not found[0].is_daemon_socket:
        return found
    if listed.header.member_id == member.ID and len(client.endpoints) == 1:
        # This member advertises only a Unix socket, and it is the member that the client is
        # connected to. Keep using the client's endpoint, because in a container the socket may have
        # another path than the advertised one.
        return list(client.endpoints)
    is_unique = sum(each.clientURLs == member.clientURLs for each in listed.members) == 1
    if is_unique and os.path.exists(found[0].address):
        return found
    return [found[0]._replace(text=visible(member.name), address="", remote=member.ID)]


def ask(
    client: Client,
    endpoint: Endpoint,
    method: Method[Req, Resp],
    request: Req,
    timeout_s: float,
    *,
    quiet: bool = False,
) -> Resp:
    """Call one endpoint; a member that is reached through a peer supports only Status.

    Raises RequestError.
    """
    if not endpoint.remote:
        return client.only(endpoint).unary(method, request, timeout_s, quiet=quiet)
    if method.path != STATUS.path:
        raise RequestError("Unavailable", "it has no client port: run this command on its host")
    return cast("Resp", remote_status(client, endpoint, timeout_s))


def remote_status(client: Client, endpoint: Endpoint, timeout_s: float) -> rpc.StatusResponse:
    """Get the status of a member without a client port through a peer. Raises RequestError."""
    try:
        members = client.unary(MEMBERS, pb.MembersRequest(), timeout_s, quiet=True).members
    # The peer's refusal says nothing about the remote member, so report it as Unavailable.
    except RequestError as error:
        raise RequestError("Unavailable", f"cannot ask its peer: {error}") from None
    found = next((each for each in members if endpoint.remote == each.member.ID), None)
    if not found or found.error:
        raise RequestError("Unavailable", found.error if found else "it was removed")
    return found.status


def check_remote(client: Client, endpoint: Endpoint, timeout_s: float) -> None:
    """Raise RequestError unless a remote member responds and has a leader."""
    if not remote_status(client, endpoint, timeout_s).leader:
        raise RequestError("Unavailable", NoLeader.text)

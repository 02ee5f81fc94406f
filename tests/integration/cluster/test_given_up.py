"""What callers gave up while there was no leader is not carried out when there is one again."""

import socket
import struct
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest

from pykvd.pb import rpc_pb2 as rpc
from tests.harness import wait_until
from tests.harness.methods import (
    DELETE,
    GRANT,
    LEASES,
    MEMBER_UPDATE,
    PUT,
    RANGE,
    ROLE_ADD,
    ROLE_LIST,
    TXN,
)
from tests.harness.rpc import Client, Failure
from tests.integration.cluster.cluster import Cluster, Member

PATIENCE = 0.3


def leave(member: Member) -> None:
    """A client of the JSON gateway whose connection breaks while it waits for the answer."""
    host, _, port = member.endpoint.rpartition(":")
    body = b'{"key":"Z2l2ZW4vdXA=","value":"eA=="}'  # given/up
    with socket.create_connection((host, int(port))) as connection:
        head = b"POST /v3/kv/put HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n" % len(body)
        connection.sendall(head + body)
        connection.settimeout(PATIENCE)
        with pytest.raises(TimeoutError):
            connection.recv(1)
        # A reset: a client that only closes may still wait for an answer.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def cancel(member: Member) -> None:
    """A gRPC client that cancels its call."""
    with Client(member.endpoint) as client:
        put = client.channel.unary_unary(
            PUT.path, request_serializer=rpc.PutRequest.SerializeToString
        )
        call = put.future(rpc.PutRequest(key=b"given/up", value=b"cancelled"))
        client.attempt(PUT, rpc.PutRequest(key=b"given/up"), timeout=PATIENCE)
        assert call.cancel()


def none_pending(member: Member) -> bool:
    with urllib.request.urlopen(f"{member.url}/metrics", timeout=30) as answer:
        return b"\netcd_server_proposals_pending 0" in answer.read()


def test_requests_cancelled_without_a_leader_take_no_effect_later(three: Cluster) -> None:
    three.leader().call(PUT, rpc.PutRequest(key=b"given/kept"))
    survivor, *others = three.followers()
    before = survivor.call(RANGE, rpc.RangeRequest(key=b"given/kept"))
    members = three.member_list(survivor)
    for member in (three.leader(), *others):
        member.pause()

    def alone() -> bool:
        status = survivor.status()
        return not isinstance(status, Failure) and not status.leader

    wait_until(alone, "the last member to see that it has no leader")
    put = rpc.PutRequest(key=b"given/up")
    update = rpc.MemberUpdateRequest(ID=before.header.member_id, peerURLs=["http://127.0.0.1:1"])
    given_up = [
        (PUT, put),
        (DELETE, rpc.DeleteRangeRequest(key=b"given/kept")),
        (TXN, rpc.TxnRequest(success=[rpc.RequestOp(request_put=put)])),
        (GRANT, rpc.LeaseGrantRequest(ID=404, TTL=600)),
        (ROLE_ADD, rpc.AuthRoleAddRequest(name="given-up")),
        (MEMBER_UPDATE, update),
    ]
    with ThreadPoolExecutor(10) as pool:
        asked = [pool.submit(survivor.ask, *each, PATIENCE) for each in given_up]
        asked += [pool.submit(leave, survivor), pool.submit(cancel, survivor)]
        assert all(each.result() is None or isinstance(each.result(), Failure) for each in asked)
    wait_until(lambda: none_pending(survivor), "the member to know that all have gone")
    for member in three:
        if member.paused:
            member.resume()

    # Behind everything that the survivor had gathered.
    after = survivor.call(PUT, rpc.PutRequest(key=b"given/last"))
    assert after.header.revision == before.header.revision + 1
    assert survivor.call(RANGE, rpc.RangeRequest(key=b"given/up")).count == 0
    assert 404 not in {lease.ID for lease in survivor.call(LEASES).leases}
    assert "given-up" not in survivor.call(ROLE_LIST).roles
    assert three.member_list(survivor) == members

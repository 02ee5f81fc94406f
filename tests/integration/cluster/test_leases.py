"""Leases live on the leader: renewals reach it from anywhere, and its end shortens none."""

from __future__ import annotations

import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import TYPE_CHECKING
from urllib.request import urlopen

import pytest

from pykvd.cluster.node.peers import CALLS_AT_ONCE
from pykvd.common.etcd.protowire import delimited
from pykvd.doctor.samples import Samples
from pykvd.pb import rpc_pb2
from tests.harness import Client, wait_until
from tests.harness.socket_channel import open_socket
from tests.integration.cluster.cluster import clustered
from tests.integration.cluster.requests import get, grant, move_leader, put, remaining
from tests.integration.crash.campaign import on_slow_disk
from tests.integration.http.watching import Watching

if TYPE_CHECKING:
    from tests.integration.cluster.cluster import Cluster, Member


def renew(member: Member, lease: int) -> int:
    """One keep-alive; the TTL it is answered with."""
    with Client(member.endpoint) as client:
        (reply,) = client.keep_alive([rpc_pb2.LeaseKeepAliveRequest(ID=lease)])
        return int(reply.TTL)


def test_a_lease_renewed_through_a_follower_outlives_its_ttl_and_expires_once_renewals_stop(
    three: Cluster,
) -> None:
    follower, other = three.followers()
    ttl = 2
    lease = grant(follower, ttl)
    put(follower, b"kept", b"v", lease)
    end = time.monotonic() + 1.5 * ttl

    def outlived_its_ttl() -> bool:
        assert renew(follower, lease) == ttl
        assert get(other, b"kept") == b"v"
        return time.monotonic() >= end

    wait_until(outlived_its_ttl, "the renewed lease to outlive its TTL", pause=0.05)
    wait_until(lambda: get(other, b"kept") is None, "the lease to expire", pause=0.05)
    assert renew(follower, lease) == 0


def test_a_lease_granted_through_a_follower_is_renewable_at_once_despite_a_slow_leader() -> None:
    # The leader's disk is the slowest: the followers are a majority without it, and apply first.
    with clustered() as cluster:
        slow = cluster["n1"]
        slow.kind = on_slow_disk(slow.kind)
        cluster.start()
        leader = cluster.leader()
        assert leader is slow or move_leader(leader, slow.id) is None
        assert cluster.leader() is slow
        for member in cluster.followers() * 5:
            assert remaining(member, grant(member, 60)) > 57
            assert renew(member, grant(member, 60)) == 60
            assert remaining(slow, grant(member, 60)) > 57
            assert renew(slow, grant(member, 60)) == 60


def test_a_follower_reports_an_unknown_lease_as_expired(three: Cluster) -> None:
    follower = three.followers()[0]
    assert renew(follower, 12345) == 0
    assert remaining(follower, 12345) == -1


@pytest.mark.parametrize("end", ["kill", pytest.param("move", marks=pytest.mark.long)])
def test_a_new_leader_expires_no_lease_early(three: Cluster, end: str) -> None:
    leader = three.leader()
    follower = three.followers()[0]
    lease = grant(follower, 2)
    put(follower, b"early", b"v", lease)
    # The last moment at which the lease is known to live; a TTL from here it must still be there.
    renewed = time.monotonic()
    assert renew(follower, lease) == 2
    if end == "kill":
        leader.kill()
    else:
        assert move_leader(leader, follower.id) is None
    survivors = [member for member in three.running if member is not leader]
    three.leader(survivors)
    gone: list[float] = []

    def expired() -> bool:
        if get(follower, b"early") is None:
            gone.append(time.monotonic())
        return bool(gone)

    wait_until(expired, "the lease to expire in the end")
    assert gone[0] - renewed >= 2.0


def test_a_graceful_leader_stop_keeps_the_remaining_ttl_of_leases(three: Cluster) -> None:
    leader = three.leader()
    follower = three.followers()[0]
    lease = grant(follower, 60)
    wait_until(lambda: remaining(follower, lease) <= 57, "three seconds to pass")
    assert leader.stop() == 0
    three.leader()
    assert 50 <= remaining(follower, lease) <= 58


def renew_by_grpc(member: Member, leases: list[int]) -> list[int]:
    # An unknown field makes the requests exceed the stream's window, so the client has to wait.
    padded = rpc_pb2.LeaseKeepAliveRequest.FromString(delimited(b"\x7a", bytes(4000)))
    requests = [rpc_pb2.LeaseKeepAliveRequest(ID=lease) for lease in leases]
    for request in requests:
        request.MergeFrom(padded)
    with Client(member.endpoint) as client:
        return [each.TTL for each in client.keep_alive(requests)]


def renew_by_http(member: Member, leases: list[int]) -> list[int]:
    with closing(Watching(member, "/v3/lease/keepalive", *({"ID": each} for each in leases))) as it:
        return [int(each["result"]["TTL"]) for each in iter(it.next, None)]


def renew_by_websocket(member: Member, leases: list[int]) -> list[int]:
    with open_socket(member.endpoint, "/v3/lease/keepalive") as socket:
        for lease in leases:
            socket.send(json.dumps({"ID": lease}))
        return [int(json.loads(socket.recv(60))["result"]["TTL"]) for _ in leases]


def renewals_received(member: Member) -> float:
    with urlopen(f"{member.url}/metrics", timeout=60) as page:
        counts = Samples(page.read().decode()).each("grpc_server_msg_received_total")
    return sum(count for labels, count in counts if labels["grpc_method"] == "LeaseKeepAlive")


@pytest.mark.in_ci("renew_by_grpc-0", "renew_by_http-1")
@pytest.mark.parametrize("workers", [0, 1])
@pytest.mark.parametrize("renew_all", [renew_by_grpc, renew_by_http, renew_by_websocket])
def test_lease_renewals_queued_at_a_follower_get_ordered_responses_after_the_leader_dies(
    renew_all, workers
):
    # The election timeout also sets how long the first renewals may wait for the last ones.
    flags = ("--election-timeout=30000", f"--workers={workers}")
    with ThreadPoolExecutor() as pool, clustered(flags=flags) as cluster:
        cluster.start()
        leader, follower = cluster.leader(), cluster.followers()[0]
        ttls = [600, 700, 800]
        leases = [grant(follower, ttl) for ttl in ttls]
        leader.pause()
        answers = pool.submit(renew_all, follower, leases * CALLS_AT_ONCE)
        wait_until(lambda: renewals_received(follower) > CALLS_AT_ONCE, "a backlog")
        leader.kill()
        assert answers.result() == ttls * CALLS_AT_ONCE

"""What a member composes from requests still fits into a message to its peers."""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest

from pykvd.pb import rpc_pb2 as rpc
from tests.harness import PYKVD, Client, Failure, frozen, running
from tests.harness import methods as m
from tests.integration.cluster.cluster import clustered
from tests.integration.cluster.requests import get, put

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.integration.cluster.cluster import Cluster, Member

TOO_LARGE = Failure("INVALID_ARGUMENT", "etcdserver: request is too large")
#: Elections are not what this is about, and the machine may be busy.
FLAGS = ("--enable-v2", "--max-request-bytes=8000000", "--election-timeout=3000")


@pytest.fixture
def two() -> Iterator[Cluster]:
    """Two members, so that nothing is committed unless it reaches a peer."""
    with clustered(("n1", "n2"), FLAGS) as cluster:
        cluster.start()
        yield cluster
        put(cluster["n1"], b"after", b"all")
        assert get(cluster["n2"], b"after") == b"all"


def v2(member: Member, method: str, key: str, value: bytes | None = None) -> tuple[int, dict]:
    body = None if value is None else b"value=" + value
    request = urllib.request.Request(f"{member.url}/v2/keys/{key}", body, method=method)
    try:
        with urllib.request.urlopen(request, timeout=60) as reply:
            return reply.status, json.load(reply)
    except urllib.error.HTTPError as error:
        with error:
            return error.code, json.load(error)


def test_a_v2_value_that_is_too_large_as_json_is_refused(two: Cluster) -> None:
    # Six bytes each in JSON, in the node and in the event.
    status, answer = v2(two.leader(), "PUT", "k", b"\x01" * 6_000_000)
    assert (status, answer["cause"]) == (500, TOO_LARGE.text)
    assert v2(two.leader(), "GET", "k")[0] == 404


@pytest.mark.long
def test_concurrent_v2_deletions_of_large_values_all_succeed(two: Cluster) -> None:
    leader, keys = two.leader(), [f"k{number}" for number in range(24)]
    for key in keys:
        assert v2(leader, "PUT", key, b"x" * 4_000_000)[0] == 201
    with ThreadPoolExecutor(len(keys)) as pool:
        assert set(pool.map(lambda key: v2(leader, "DELETE", key)[0], keys)) == {200}


def test_peer_urls_must_fit_into_the_headers_of_a_peer_connection(two: Cluster) -> None:
    member = two["n1"]
    invalid = Failure("INVALID_ARGUMENT", "etcdserver: given member URLs are invalid")
    for url, refusal in [(f"unix:///{'x' * 70_000}", TOO_LARGE), ("unix:///a\nb", invalid)]:
        update = rpc.MemberUpdateRequest(ID=member.id, peerURLs=[member.peer_url, url])
        add = rpc.MemberAddRequest(peerURLs=[url], isLearner=True)
        assert member.ask(m.MEMBER_UPDATE, update, timeout=60) == refusal
        assert member.ask(m.MEMBER_ADD, add, timeout=60) == refusal


@pytest.mark.parametrize("method", [m.PUT, m.TXN], ids=["put", "txn"])
def test_puts_with_ignore_value_count_the_stored_value_toward_the_raft_entry_size_limit(
    method: m.Method,
) -> None:
    """An entry's changes are in memory together, and nothing slows them down."""
    keep = rpc.PutRequest(key=b"k", ignore_value=True)
    request = keep if method is m.PUT else rpc.TxnRequest(success=[rpc.RequestOp(request_put=keep)])
    with running(PYKVD) as server, Client(server.endpoint) as client:
        client.call(m.PUT, rpc.PutRequest(key=b"k", value=bytes(1 << 20)))
        before = client.call(m.STATUS).raftIndex
        begin = client.channel.unary_unary(method.path, method.request.SerializeToString)
        with frozen(server.pid):
            calls = [begin.future(request, 60) for _ in range(64)]
        for each in calls:
            each.result()
        assert client.call(m.STATUS).raftIndex - before >= 64 // 8

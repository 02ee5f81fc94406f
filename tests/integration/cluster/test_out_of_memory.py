"""Members under real limits of memory."""

import re
import resource
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from pykvd.pb import rpc_pb2 as rpc
from tests.harness import Client, Failure
from tests.harness.methods import DELETE, PUT, RANGE, TXN
from tests.integration.cluster.cluster import clustered
from tests.integration.cluster.memory_limits import MIB, TEXT, page

TOO_LARGE_ANSWER = (
    "pykvd: the request was carried out, but its answer exceeds 2 GiB or the member's memory"
)
LIMITS = {"data": (resource.RLIMIT_DATA, "VmData"), "space": (resource.RLIMIT_AS, "VmSize")}
linux = pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="needs Linux")


def leave(member, limit, room):
    number, field = LIMITS[limit]
    used = re.search(rf"{field}:\s+(\d+)", Path(f"/proc/{member.pid}/status").read_text())
    resource.prlimit(member.pid, number, ((int(used[1]) << 10) + room, resource.RLIM_INFINITY))


@linux
@pytest.mark.parametrize("limit", ["data", pytest.param("space", marks=pytest.mark.long)])
def test_a_read_too_large_for_memory_fails_and_the_member_keeps_serving(limit):
    everything = {"key": b"k", "range_end": b"l"}
    with clustered(["n1"]) as cluster:
        cluster.start()
        (member,) = cluster
        with Client(member.endpoint) as client:
            for number in range(128):
                client.call(PUT, rpc.PutRequest(key=b"k%d" % number, value=bytes(MIB)))
        member.stop()
        member.start()
        leave(member, limit, 32 * MIB)
        # Sorted, or they would be written as they are read.
        reads = [rpc.RangeRequest(**everything, sort_target=each) for each in ("MOD", "VALUE")]
        with ThreadPoolExecutor(4) as pool:
            answers = pool.map(lambda each: member.ask(RANGE, each, 60), reads * 3)
            for _ in range(20):
                member.call(PUT, rpc.PutRequest(key=b"beside", value=bytes(10_000)))
            assert set(answers) == {Failure("UNKNOWN", TEXT)}
        status, text = page(member, "/v3/kv/range", b'{"key": "aw==", "range_end": "bA=="}')
        assert (status, TEXT in text) == (500, True)
        assert len(member.call(RANGE, rpc.RangeRequest(**everything, limit=8)).kvs) == 8
        assert page(member, "/readyz") == (200, "ok\n")
        assert member.messages().count("out of memory") == 1
        assert member.stop() == 0


@linux
def test_write_whose_response_exceeds_free_memory_returns_an_error_but_applies_everywhere():
    everything = {"key": b"k", "range_end": b"l"}
    mark = {"request_put": {"key": b"mark"}}
    writes = [
        (TXN, rpc.TxnRequest(success=[mark, {"request_range": everything}])),
        (TXN, rpc.TxnRequest(success=[mark, *[{"request_range": {"key": b"k0"}}] * 127])),
        (DELETE, rpc.DeleteRangeRequest(**everything, prev_kv=True)),
    ]
    with clustered() as cluster:
        cluster.start()
        with Client(cluster["n1"].endpoint) as client:
            for number in range(96):
                revision = client.call(PUT, rpc.PutRequest(key=b"k%d" % number, value=bytes(MIB)))
        for member in cluster:
            member.stop()
        cluster.start()
        for member in cluster:
            leave(member, "data", 48 * MIB)
        for member, (method, request) in zip(cluster, writes, strict=True):
            assert member.ask(method, request, 60) == Failure("UNKNOWN", TOO_LARGE_ANSWER)
        assert cluster.wait_equal() == revision.header.revision + len(writes)
        assert [page(each, "/readyz")[0] for each in cluster] == [200] * 3


@linux
@pytest.mark.parametrize(
    ("role", "limit"),
    [
        pytest.param(role, limit, marks=[pytest.mark.long] * ((role, limit) != ("leader", "data")))
        for role in ("alone", "leader", "follower")
        for limit in LIMITS
    ],
)
def test_a_member_that_runs_out_of_memory_exits_with_a_fatal_log_line_and_a_ulimit_hint(
    role, limit
):
    with clustered(["n1"] if role == "alone" else ["n1", "n2", "n3"]) as cluster:
        cluster.start()
        member = cluster.followers()[0] if role == "follower" else cluster.leader()
        leave(member, limit, 16 * MIB)
        with Client(member.endpoint) as client:
            for written in range(2000):
                # Keys stay in memory.
                put = rpc.PutRequest(key=b"k%d" % written + bytes(300_000))
                if isinstance(answer := client.attempt(PUT, put, timeout=60), Failure):
                    break
        assert "internal error" not in answer.text
        assert member.wait_exit() == 1
        # It gives the reason before it stops, and a peer's call can still fail after that.
        (reason,) = (line for line in member.log() if line["level"] == "fatal")
        assert reason["error"].startswith("out of memory")
        assert "ulimit" in reason["hint"]
        if role != "alone":
            cluster.leader().call(PUT, rpc.PutRequest(key=b"after"))
        cluster.heal()
        cluster.wait_equal()
        count = rpc.RangeRequest(key=b"k", range_end=b"l", count_only=True)
        assert member.call(RANGE, count).count >= written > 0

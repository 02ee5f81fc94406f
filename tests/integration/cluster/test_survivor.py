"""A member that restarts without a majority gives its status and its own data, and is not ready."""

import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import pykvd
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import (
    PYKVD,
    Client,
    WatchStream,
    free_port,
    methods,
    newest_etcd,
    running,
    wait_until,
)
from tests.harness.ways import grpc_proxy
from tests.integration.auth.accounts import FLAGS, enable_auth
from tests.integration.auth.rpc_table import USER_EMPTY
from tests.integration.cluster.cluster import QUICK, clustered
from tests.integration.cluster.requests import get, move_leader, put
from tests.integration.http.serving import get as fetch

LOCAL = rpc.RangeRequest(key=b"key", serializable=True)


@pytest.fixture
def two():
    with clustered(("n1", "n2"), (*QUICK, *FLAGS)) as cluster:
        cluster.start()
        put(cluster["n1"], b"key", b"value")
        yield cluster


def restart_alone(cluster, *flags):
    survivor, lost = cluster
    lost.kill()
    survivor.stop()
    survivor.flags += flags
    survivor.spawn()
    wait_until(
        lambda: getattr(survivor.status(), "code", "") in ("", USER_EMPTY.code),
        "an answer",
        30,
        0.1,
    )
    return survivor


@pytest.mark.parametrize("way", ["member", "workers", "separate HTTP"])
def test_member_restarted_without_quorum_serves_status_and_serializable_reads_but_no_writes(
    two, way
):
    http = f"127.0.0.1:{free_port()}" if way == "separate HTTP" else two["n1"].endpoint
    flags = {
        "workers": ["--workers=1"],
        "separate HTTP": [f"--listen-client-http-urls=http://{http}"],
    }
    before = two["n1"].status()
    survivor = restart_alone(two, *flags.get(way, ()))
    status = survivor.status()
    assert (status.leader, status.errors) == (0, ["etcdserver: no leader"])
    assert status.raftIndex >= before.raftIndex
    assert len(survivor.call(methods.MEMBER_LIST).members) == 2
    with grpc_proxy(survivor.home, f"--endpoints={survivor.endpoint}") as proxy:
        for endpoint in (survivor.endpoint, proxy):
            with Client(endpoint) as client:
                assert client.call(methods.RANGE, LOCAL).kvs[0].value == b"value"

    with pykvd.Client(survivor.endpoint, timeout=60) as waiting, ThreadPoolExecutor() as pool:
        assert waiting.get("key", serializable=True).value == b"value"
        write = pool.submit(waiting.put, "later", "value")
        with Client(survivor.endpoint) as client, WatchStream(client) as watch:
            watch.wait(lambda: watch.failure, "the refusal")
            refusals = (
                watch.failure,
                client.attempt(methods.RANGE, rpc.RangeRequest(key=b"key")),
                client.attempt(methods.PUT, rpc.PutRequest(key=b"refused")),
                client.attempt(methods.HEALTH),
            )
        assert {each.code for each in refusals} == {"UNAVAILABLE"}
        assert fetch(http, "/readyz").status == fetch(http, "/health").status == 503
        assert survivor.kind.ready not in survivor.log_text()
        two["n2"].start()
        assert write.result().revision == before.header.revision + 1
    survivor.wait_ready()
    assert get(survivor, b"refused") is None
    assert survivor.stop() == 0


def test_a_client_timeout_says_that_the_member_started_without_a_majority(two):
    with pykvd.Client(restart_alone(two).endpoint, timeout=2) as client:
        with pytest.raises(pykvd.client.Unavailable, match="started without a majority"):
            client.get("key")
        with pytest.raises(pykvd.client.Unavailable, match="started without a majority") as put:
            client.put("key", "other")
        assert not put.value.maybe_applied


@pytest.mark.etcd
def test_etcdctl_writes_through_another_endpoint_if_one_has_no_majority(two):
    survivor = restart_alone(two)
    etcdctl = Path(newest_etcd()[1].command[0]).with_name("etcdctl")
    with running(PYKVD) as other:
        flags = f"--endpoints={survivor.endpoint},{other.endpoint}", "--command-timeout=60s"
        for _ in range(20):  # it picks an endpoint at random
            subprocess.run([etcdctl, *flags, "put", "key", "value"], check=True)


def test_a_member_restarted_without_a_majority_still_checks_permissions(two):
    with Client(two["n1"].endpoint) as client:
        enable_auth(client)
    survivor = restart_alone(two)
    assert survivor.status() == survivor.ask(methods.RANGE, LOCAL) == USER_EMPTY
    assert survivor.stop() == 0


def test_a_member_without_a_majority_shows_its_raft_index_in_metrics_without_a_login(two):
    def committed(member):
        page = fetch(member.endpoint, "/metrics").body
        return float(re.search(rb"\netcd_server_proposals_committed_total (.+)", page)[1])

    first = two["n1"]
    wait_until(lambda: committed(first) == first.status().raftIndex, "the same index in both")
    with Client(first.endpoint) as client:
        enable_auth(client)
    last = committed(first)
    assert committed(restart_alone(two)) >= last


def test_force_new_cluster_starts_at_a_higher_raft_term_than_the_lost_members_reached():
    with clustered() as cluster:
        cluster.start()
        survivor = cluster.followers()[0]
        survivor.kill()
        for _ in range(3):
            assert move_leader(cluster.leader(), cluster.followers()[0].id) is None
        seen = cluster.leader().status().header
        for member in cluster:
            member.kill()
        survivor.flags += ("--force-new-cluster",)
        survivor.start()
        assert survivor.status().header.raft_term > seen.raft_term

"""Clients take all that they may of what is finite; commits, peers and the archive go on."""

from __future__ import annotations

import contextlib
import hashlib
import os
import resource
import socket
import sys
from dataclasses import replace
from typing import TYPE_CHECKING

import grpc
import pytest

from pykvd.pb import rpc_pb2 as rpc
from tests.harness import PYKVD, Client, Failure, Server, free_port, frozen, running, wait_until
from tests.harness.certificates import CertificateAuthority
from tests.harness.methods import DEFRAGMENT, HASH, HASH_KV, PUT, STATUS
from tests.integration.cluster.cluster import QUICK, clustered
from tests.integration.cluster.metrics import metric
from tests.integration.cluster.requests import get, put
from tests.integration.tls.descriptors import limited, still_open

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.harness.methods import Method

MEGABYTE = 1 << 20
#: As docs/adr/0025-bounded-resources.md has them.
DOWNLOADS, KEPT_DESCRIPTORS = 128, 64
LONG = pytest.mark.long
COUNTS = {
    HASH: "etcd_mvcc_hash_duration_seconds_count",
    HASH_KV: "etcd_mvcc_hash_rev_duration_seconds_count",
    DEFRAGMENT: "etcd_disk_backend_defrag_duration_seconds_count",
}


def fill(client: Client, megabytes: int, keys: int = 3) -> None:
    """Three megabytes are more than the buffers of a download take."""
    value = os.urandom(MEGABYTE)
    for number in range(megabytes):
        client.call(PUT, rpc.PutRequest(key=b"%d" % (number % keys), value=value))


@contextlib.contextmanager
def downloading(server: Server, count: int) -> Iterator[list]:
    """Snapshot downloads that nobody reads yet."""
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.http2.bdp_probe", 0)]
    with grpc.insecure_channel(server.endpoint, options) as channel:
        grpc.channel_ready_future(channel).result(60)
        begin = channel.unary_stream(
            "/etcdserverpb.Maintenance/Snapshot",
            response_deserializer=rpc.SnapshotResponse.FromString,
        )
        downloads = [begin(b"", timeout=120) for _ in range(count)]  # or they are cancelled
        yield downloads


def is_whole(download) -> bool:
    data = b"".join(message.blob for message in download)
    return len(data) > 32 and hashlib.sha256(data[:-32]).digest() == data[-32:]


def descriptors(server: Server) -> int:
    return len(os.listdir(f"/proc/{server.pid}/fd"))


def connect(stack: contextlib.ExitStack, port: int, first: bytes = b"") -> socket.socket:
    connection = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
    with contextlib.suppress(ConnectionError):
        connection.sendall(first)
    return connection


@pytest.mark.parametrize("form", ["pykvd", pytest.param("etcd", marks=LONG)])
def test_snapshot_downloads_beyond_the_limit_wait_for_a_free_slot(form: str) -> None:
    with running(PYKVD, [f"--snapshot-format={form}"]) as server, Client(server.endpoint) as client:
        fill(client, 3)
        before = descriptors(server)
        with downloading(server, 400) as downloads:
            for each in downloads[:DOWNLOADS]:
                next(each)  # a program may read so many in turns
            client.call(PUT, rpc.PutRequest(key=b"k", value=b"v"))
            client.call(HASH)
            assert descriptors(server) < before + DOWNLOADS + 10
            for each in (*downloads[DOWNLOADS:-2], downloads[0]):
                each.cancel()
            assert is_whole(downloads[-2])
            assert is_whole(downloads[-1])
        wait_until(lambda: descriptors(server) < before + 5, "the files to be closed")
        assert is_whole(client.snapshot())


def test_raft_snapshots_and_backups_continue_while_clients_flood_the_leader_with_connections(
    tmp_path: Path,
) -> None:
    flags = (*QUICK, "--snapshot-count=5", "--snapshot-catchup-entries=5", "--enable-pprof")
    with clustered(flags=(*flags, f"--backup-to={tmp_path}")) as cluster:
        ports = {member: free_port() for member in cluster}
        for member, port in ports.items():
            member.kind = replace(PYKVD, command=limited(400))
            member.flags += (f"--listen-metrics-urls=http://127.0.0.1:{port}",)
        cluster.start()
        leader, away = cluster.leader(), cluster.followers()[0]
        away.kill()
        with Client(leader.endpoint) as client, contextlib.ExitStack() as stack:
            fill(client, 3)
            profile = b"GET /debug/pprof/profile?seconds=300 HTTP/1.1\r\nHost: localhost\r\n\r\n"
            for _ in range(40):  # more than a loop's thread pool ever has
                connect(stack, leader.client_port, profile)
            next(stack.enter_context(downloading(leader, 200))[0])
            request = b"GET /metrics HTTP/1.1\r\n"
            for port in (leader.client_port, ports[leader]):
                flood = [connect(stack, port, request) for _ in range(400)]
                wait_until(lambda: not still_open(flood[-1:]), "a refusal")  # noqa: B023
            assert descriptors(leader) < 400 - KEPT_DESCRIPTORS
            archived = set(tmp_path.rglob("*"))
            fill(client, 10)
            revision = client.call(PUT, rpc.PutRequest(key=b"k", value=b"v")).header.revision
            client.call(DEFRAGMENT)
            away.start()
            assert get(away, b"k") == b"v"
            assert "installed a snapshot" in away.messages()
            assert put(away, b"k", b"w") == revision + 1
            wait_until(lambda: bool(set(tmp_path.rglob("*")) - archived), "the archive to grow")
            assert client.call(STATUS).leader == client.call(STATUS).header.member_id
        assert "open files" not in leader.log_text()


@pytest.mark.parametrize("way", ["handshakes", pytest.param("http-only", marks=LONG), "workers"])
def test_connection_floods_leave_descriptors_for_the_stores_files(way: str, tmp_path: Path) -> None:
    port = free_port()
    pair = CertificateAuthority(tmp_path).issue("server")
    flags = {
        "handshakes": [
            f"--listen-metrics-urls=https://127.0.0.1:{port}",
            f"--cert-file={pair.cert}",
            f"--key-file={pair.key}",
        ],
        "http-only": [f"--listen-client-http-urls=http://127.0.0.1:{port}"],
        "workers": ["--workers=4"],
    }[way]
    first = b"\x16" if way == "handshakes" else b"GET /metrics HTTP/1.1\r\n"
    with (
        running(replace(PYKVD, command=limited(250)), flags) as server,
        Client(server.endpoint) as client,
        contextlib.ExitStack() as stack,
    ):
        client.call(STATUS)
        target = server.client_port if way == "workers" else port
        flood = [connect(stack, target, first) for _ in range(400)]
        refusal = "file descriptors" if way == "http-only" else "too many open files"
        wait_until(lambda: refusal in server.log_text(), "a refusal in the log")
        wait_until(lambda: still_open(flood) < 250 - KEPT_DESCRIPTORS, "the other refusals")
        wait_until(lambda: descriptors(server) < 250 - KEPT_DESCRIPTORS, "free descriptors")
        client.call(DEFRAGMENT)
        assert is_whole(client.snapshot())


@LONG
def test_a_burst_of_http_connections_is_fully_served_with_worker_processes_enabled() -> None:
    with running(PYKVD, ["--workers=2"]) as server, contextlib.ExitStack() as stack:
        with frozen(server.pid):
            request = b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n"
            burst = [connect(stack, server.client_port, request) for _ in range(300)]
        assert {each.recv(12) for each in burst} == {b"HTTP/1.1 200"}


def test_out_of_file_descriptors_defrag_and_snapshot_fail_but_writes_continue() -> None:
    with running(PYKVD) as server, Client(server.endpoint) as client:
        fill(client, 1)
        limits = resource.prlimit(server.pid, resource.RLIMIT_NOFILE)
        resource.prlimit(server.pid, resource.RLIMIT_NOFILE, (3, limits[1]))
        fill(client, 70)  # more than a segment of the log
        client.call(HASH)
        assert "open files" in client.attempt(DEFRAGMENT).text
        with pytest.raises(grpc.RpcError, match="open files"):
            next(client.snapshot())
        resource.prlimit(server.pid, resource.RLIMIT_NOFILE, limits)
        fill(client, 1)
        assert list(server.data.rglob("0000000000000001-*.wal")), "the log has its next segment"
        assert is_whole(client.snapshot())


@pytest.mark.parametrize("method", [HASH, HASH_KV, DEFRAGMENT], ids=lambda each: each.path)
def test_many_hash_or_defrag_calls_run_serially_and_cancelled_calls_are_skipped(
    method: Method,
) -> None:
    with running(PYKVD) as server, Client(server.endpoint) as client:
        fill(client, 16)
        begin = client.channel.unary_unary(method.path)
        calls = [begin.future(b"", timeout=60) for _ in range(500)]
        for each in calls[:3]:
            each.result()
        assert metric(server, "etcd_mvcc_db_open_read_transactions") <= 2
        for each in calls:
            each.cancel()
        client.call(method)
        assert metric(server, COUNTS[method]) < 250


WITHOUT_ROOM = """from pykvd.store.mvcc.backend import spool
spool.client_spool = lambda *args: spool.Spool(*args, limit=1)
import pykvd.__main__"""


@pytest.mark.parametrize("fits", [True, False], ids=["spilled", "no room"])
def test_fifth_defrag_during_stalled_snapshot_downloads_fails_only_if_the_disk_is_full(
    fits: bool,
) -> None:
    kind = PYKVD if fits else replace(PYKVD, command=(sys.executable, "-c", WITHOUT_ROOM))
    with running(kind) as server, Client(server.endpoint) as client:
        fill(client, 3)
        with contextlib.ExitStack() as stack:
            outcomes = []
            for _ in range(5):
                next(stack.enter_context(downloading(server, 1))[0])
                outcomes.append(client.attempt(DEFRAGMENT))
            assert [isinstance(each, Failure) for each in outcomes] == [False] * 4 + [not fits]
            assert fits or "are still being sent from 4 earlier files" in outcomes[-1].text
        wait_until(lambda: not isinstance(client.attempt(DEFRAGMENT), Failure), "a defragmentation")

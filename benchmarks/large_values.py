"""Operating a store of large values, half of it history.

Each key is written twice with a value of 10 kB. Then the server is restarted, backed up, joined by
a new member, compacted and defragmented, while one client puts a small value every 10 ms.
"""

import os
import shutil
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import gettempdir
from timeit import timeit
from typing import Any

import click

from benchmarks.command import Measurement, amount
from benchmarks.errors import BenchmarkError
from benchmarks.report import Readings
from benchmarks.servers import Cluster, Server, fresh_cluster
from benchmarks.workloads.dataset import KEY_FORMAT
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import Client, Failure, methods

_VALUE_BYTES = 10_000
_TXN_PUTS = 10  # etcd keeps its last 15 000 requests in memory
_LOADERS = 16
_PUT_PAUSE_S = 0.01
_STEP_TIMEOUT_S = 3600.0
#: For the new member's copy and the logs.
_DISK_FACTOR = 3


def _fill(server: Server, keys: int) -> None:
    value = os.urandom(_VALUE_BYTES)

    def put(first: int) -> None:
        request = rpc.TxnRequest()
        for number in range(first, min(first + _TXN_PUTS, keys)):
            request.success.add(request_put=rpc.PutRequest(key=KEY_FORMAT % number, value=value))
        client.call(methods.TXN, request)

    with Client(server.endpoint) as client, ThreadPoolExecutor(_LOADERS) as pool:
        list(pool.map(put, [*range(0, keys, _TXN_PUTS)] * 2))


def _maintain(server: Server, method: str, request: bytes = b"") -> int:
    """Make a long call, and discard what it sends; returns the bytes."""
    with Client(server.endpoint) as client:
        stream: Any = client.channel.unary_stream(f"/etcdserverpb.{method}")
        return sum(map(len, stream(request, timeout=_STEP_TIMEOUT_S)))


def _join(cluster: Cluster) -> Readings:
    cluster.newcomer("new")
    first, new = cluster.servers
    request = rpc.MemberAddRequest(peerURLs=[new.peer_url], isLearner=True)
    added, revision = first.call(methods.MEMBER_ADD, request), _revision(first)
    new.spawn()
    figures = _beside_puts(first, lambda: new.wait_ready(revision))
    yield "a new member catches up", figures | {"its own CPU time, s": new.cpu_seconds()}
    new.kill()
    first.call(methods.MEMBER_REMOVE, rpc.MemberRemoveRequest(ID=added.member.ID))
    new.wipe()


def _revision(server: Server) -> int:
    return server.call(methods.STATUS).header.revision


def _costs(server: Server, work: Callable[[], object]) -> dict[str, float]:
    before = server.cpu_seconds() if server.running else 0
    figures = {"time, s": timeit(work, number=1), "CPU time, s": server.cpu_seconds() - before}
    status = server.call(methods.STATUS)
    return figures | {
        "memory, MB": server.megabytes(),
        "memory with mapped files, MB": server.megabytes(mapped_files=True),
        "file, MB": status.dbSize / 1e6,
        "in use, MB": status.dbSizeInUse / 1e6,
    }


def _beside_puts(server: Server, work: Callable[[], object]) -> dict[str, float]:
    done, request = threading.Event(), rpc.PutRequest(key=b"probe", value=b"v")

    def probe() -> dict[str, float]:
        longest, failed = 0.0, 0
        while not done.wait(_PUT_PAUSE_S):
            begin = time.monotonic()
            failed += isinstance(client.attempt(methods.PUT, request), Failure)
            longest = max(longest, time.monotonic() - begin)
        return {"longest Put meanwhile, ms": longest * 1e3, "failed Puts": failed}

    with Client(server.endpoint) as client, ThreadPoolExecutor(1) as pool:
        client.call(methods.STATUS)  # connects
        puts = pool.submit(probe)
        try:
            figures = _costs(server, work)
        finally:
            done.set()
        return figures | puts.result()


def _evict(directory: Path) -> None:
    """Drop the files below a directory from the page cache."""
    for path in filter(Path.is_file, directory.rglob("*")):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@click.command("large-values", Measurement, help=__doc__)
@amount("--gigabytes", 2.0, "Of values.")
@amount("--idle", 5.0, "Seconds of a step with nothing but the Puts.", zero=True)
def command(name: str, gigabytes: float, idle: float) -> Readings:
    size = int(gigabytes * 1e9)
    if shutil.disk_usage(gettempdir()).free < size * _DISK_FACTOR:
        raise BenchmarkError(f"{gigabytes:g} GB need {gigabytes * _DISK_FACTOR:g} GB of free disk")
    with fresh_cluster(name, 1, [f"--quota-backend-bytes={max(4 * size, 1 << 30)}"]) as cluster:
        cluster.start()
        server = cluster.servers[0]
        yield "fill", _beside_puts(server, lambda: _fill(server, size // 2 // _VALUE_BYTES))
        server.stop()
        _evict(server.data)
        yield "start from the disk", _costs(server, server.start)
        server.stop()
        yield "start from the page cache", _costs(server, server.start)
        if idle:
            yield "idle", _beside_puts(server, lambda: time.sleep(idle))
        yield "snapshot", _beside_puts(server, lambda: _maintain(server, "Maintenance/Snapshot"))
        yield from _join(cluster)
        body = rpc.CompactionRequest(revision=_revision(server), physical=True).SerializeToString()
        yield "compact", _beside_puts(server, lambda: _maintain(server, "KV/Compact", body))
        figures = _beside_puts(server, lambda: _maintain(server, "Maintenance/Defragment"))
        yield "defragment", figures

"""Time and memory of the first start after a restore, alone and as three members.

The snapshot is compacted, and one key in a hundred has changed since.
"""

import subprocess
import time
from pathlib import Path
from tempfile import TemporaryDirectory

import click
import uvloop

from benchmarks.command import Measurement, amount
from benchmarks.report import Readings
from benchmarks.servers import Server, fresh_cluster, lone_server, tool_of
from benchmarks.workloads import dataset
from pykvd.pb import rpc_pb2
from tests.harness import Client
from tests.harness.methods import COMPACT, PUT, STATUS

_VALUE_BYTES = 50


def _save(name: str, keys: int, snapshot: Path) -> None:
    with lone_server(name) as server:
        uvloop.run(dataset.load(server.client_port, keys, _VALUE_BYTES))
        revision = server.call(STATUS).header.revision
        server.call(COMPACT, rpc_pb2.CompactionRequest(revision=revision, physical=True))
        with Client(server.endpoint) as client:
            for number in range(0, keys, 100):
                client.call(PUT, rpc_pb2.PutRequest(key=dataset.KEY_FORMAT % number))
        save = [f"--endpoints={server.endpoint}", "snapshot", "save", str(snapshot)]
        subprocess.run([*tool_of(name, "etcdctl"), *save], check=True, capture_output=True)


def _restore(name: str, snapshot: Path, server: Server) -> None:
    restore = ["snapshot", "restore", str(snapshot), f"--name={server.name}"]
    restore += [f"--data-dir={server.data}", f"--initial-cluster={server.initial_cluster}"]
    restore += [f"--initial-advertise-peer-urls={server.peer_url}"]
    subprocess.run([*tool_of(name, "etcdutl"), *restore], check=True, capture_output=True)


def _first_start(name: str, snapshot: Path, size: int, title: str) -> Readings:
    with fresh_cluster(name, size) as cluster:
        for server in cluster.servers:
            _restore(name, snapshot, server)
        begin = time.monotonic()
        cluster.start()
        yield title, {"time to serve, s": time.monotonic() - begin}
        yield title, {"CPU time of a member, s": cluster.cpu_seconds() / size}
        peak = max(server.counter("VmHWM") for server in cluster.servers)
        yield title, {"peak memory with mapped files, MB": peak * 1024 / 1e6}


@click.command("restored", Measurement, help=__doc__)
@amount("--keys", 1_000_000, "In the snapshot.")
def command(name: str, keys: int) -> Readings:
    with TemporaryDirectory(prefix="benchmark-") as home:
        snapshot = Path(home, "snapshot.db")
        _save(name, keys, snapshot)
        yield from _first_start(name, snapshot, 1, "one member")
        yield from _first_start(name, snapshot, 3, "three members")

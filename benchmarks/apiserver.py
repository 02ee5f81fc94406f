"""Three members behind a real kube-apiserver.

The members use mutual TLS. Each of 16 clients updates a ConfigMap of 0.2 to 10 kB four times for
each time it reads it. conda-forge has the API server in kubernetes-server.
"""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from random import Random

import click

from benchmarks.command import Measurement, amount
from benchmarks.errors import BenchmarkError
from benchmarks.report import CPU, RATE, Readings
from benchmarks.servers import fresh_cluster
from tests.integration.kubernetes.apiserver import PROGRAM, ApiServer, apiserver

_MAPS = "/api/v1/namespaces/benchmark/configmaps"
_CALLERS = 16
_READ_EVERY = 5


def _work(server: ApiServer, caller: int, until: float) -> int:
    """Create, update and read a ConfigMap until a time; returns the number of requests."""
    name, random, count, link = f"map-{caller}", Random(caller), 1, server.connect()
    server.call("POST", _MAPS, {"metadata": {"name": name}}, 201)
    while time.monotonic() < until:
        count += 1
        value = str(count).ljust(round(200 * 50 ** random.random()))
        changed = {"metadata": {"name": name}, "data": {"value": value}}
        body = json.dumps(changed) if count % _READ_EVERY else None
        link.request("PUT" if body else "GET", f"{_MAPS}/{name}", body, server.headers)
        answer = link.getresponse()
        text = answer.read()
        if answer.status != 200:
            raise BenchmarkError(f"{name}: {answer.status} {text[:200]!r}")
    return count


@click.command("apiserver", Measurement, help=__doc__, needs=PROGRAM or "kube-apiserver")
@amount("--seconds", 6.0, "Measured in each round.")
def command(name: str, seconds: float) -> Readings:
    with fresh_cluster(name, secure=True) as cluster:
        cluster.start()
        urls = ",".join(f"https://127.0.0.1:{each.tls_port}" for each in cluster.servers)
        pair = cluster.certificate
        flags = [f"--etcd-servers={urls}", f"--etcd-cafile={cluster.authority.file}"]
        flags += [f"--etcd-certfile={pair.certificate}", f"--etcd-keyfile={pair.key}"]
        with apiserver(cluster.home, *flags) as server, ThreadPoolExecutor(_CALLERS) as pool:
            server.call("POST", "/api/v1/namespaces", {"metadata": {"name": "benchmark"}}, 201)
            before, until = cluster.cpu_seconds(), time.monotonic() + seconds
            count = sum(pool.map(lambda caller: _work(server, caller, until), range(_CALLERS)))
            cpu = cluster.cpu_seconds() - before
    yield "ConfigMaps", {RATE: count / seconds, CPU: cpu / count * 1e6}

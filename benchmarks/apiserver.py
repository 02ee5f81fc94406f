"""`python -m benchmarks.apiserver`: CPU time of three members behind a real kube-apiserver.

The members use mutual TLS. Each caller updates a ConfigMap of its own four times for each time it
reads it, with values of 0.2 to 10 kB, as fast as the API server answers. It needs `kube-apiserver`
on the PATH (conda-forge: kubernetes-server).
"""

import argparse
import json
import secrets
import shutil
import ssl
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPSConnection
from pathlib import Path
from random import Random

from benchmarks.cluster import Cluster, fresh_cluster
from benchmarks.errors import BenchmarkError
from benchmarks.servers import free_port, server_names

_MAPS = "/api/v1/namespaces/kube-system/configmaps"
_CALLERS = 16
_READY_SECONDS = 90.0
_READ_EVERY = 5


class _ApiServer:
    """The command line of an API server for a cluster, and requests to it."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        assert cluster.certificate
        certificate, key = cluster.certificate.certificate, cluster.certificate.key
        self._context = ssl.create_default_context(cafile=certificate)
        self._context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        self._port, self._token = free_port(), secrets.token_hex(16)
        (directory / "tokens.csv").write_text(f"{self._token},benchmark,1,system:masters\n")
        urls = [f"https://127.0.0.1:{cluster.server(port).tls_port}" for port in cluster.ports()]
        flags = {
            "etcd-servers": ",".join(urls),
            "etcd-cafile": certificate,
            "etcd-certfile": certificate,
            "etcd-keyfile": key,
            "bind-address": "127.0.0.1",
            "advertise-address": "127.0.0.1",
            "secure-port": self._port,
            "endpoint-reconciler-type": "none",
            "service-cluster-ip-range": "10.96.0.0/24",
            "tls-cert-file": certificate,
            "tls-private-key-file": key,
            "cert-dir": directory,
            "token-auth-file": directory / "tokens.csv",
            "service-account-issuer": "https://kubernetes.invalid",
            "service-account-key-file": certificate,
            "service-account-signing-key-file": key,
        }
        self.command = ["kube-apiserver", *(f"--{name}={value}" for name, value in flags.items())]

    def connect(self) -> closing[HTTPSConnection]:
        """A connection for one caller."""
        return closing(HTTPSConnection("127.0.0.1", self._port, context=self._context, timeout=30))

    def call(self, link: HTTPSConnection, method: str, path: str, body: object = None) -> None:
        """Make a request; raises BenchmarkError if it is refused."""
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"}
        link.request(method, path, json.dumps(body) if body else None, headers)
        answer = link.getresponse()
        text = answer.read()
        if answer.status >= 300:
            raise BenchmarkError(f"{method} {path}: {answer.status} {text[:200]!r}")

    def is_ready(self) -> bool:
        """Whether it serves, and has made its namespaces."""
        with suppress(OSError, BenchmarkError), self.connect() as link:
            self.call(link, "GET", "/readyz")
            self.call(link, "GET", _MAPS.removesuffix("/configmaps"))
            return True
        return False


@contextmanager
def _running(cluster: Cluster) -> Iterator[_ApiServer]:
    with (
        tempfile.TemporaryDirectory(prefix="benchmark-") as name,
        Path(name, "log").open("w") as log,
    ):
        server = _ApiServer(cluster, Path(name))
        with subprocess.Popen(server.command, stdout=log, stderr=log) as process:
            try:
                deadline = time.monotonic() + _READY_SECONDS
                while not server.is_ready():
                    if process.poll() is not None or time.monotonic() > deadline:
                        tail = Path(log.name).read_text()[-2000:]
                        raise BenchmarkError(f"kube-apiserver did not start:\n{tail}")
                    time.sleep(0.2)
                yield server
            finally:
                process.kill()


def _work(server: _ApiServer, caller: int, until: float) -> int:
    """Create, update and read a ConfigMap until a time; returns the number of requests."""
    name, random, count = f"map-{caller}", Random(caller), 1
    with server.connect() as link:
        server.call(link, "POST", _MAPS, {"metadata": {"name": name}})
        while time.monotonic() < until:
            count += 1
            if count % _READ_EVERY:
                value = str(count).ljust(round(200 * 50 ** random.random()))
                body = {"metadata": {"name": name}, "data": {"value": value}}
                server.call(link, "PUT", f"{_MAPS}/{name}", body)
            else:
                server.call(link, "GET", f"{_MAPS}/{name}")
    return count


def measure(name: str, seconds: float) -> tuple[float, float]:
    """Requests a second, and the members' CPU time for each, in microseconds."""
    with fresh_cluster(name, Path(tempfile.gettempdir()), secure=True) as cluster:
        cluster.start()
        with _running(cluster) as server, ThreadPoolExecutor(_CALLERS) as pool:
            before, until = cluster.cpu_seconds(), time.monotonic() + seconds
            count = sum(pool.map(lambda caller: _work(server, caller, until), range(_CALLERS)))
            return count / seconds, (cluster.cpu_seconds() - before) / count * 1e6


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure the servers in turn, and print the medians."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.apiserver", description=__doc__)
    parser.add_argument("--servers", type=server_names, default="pykvd,etcd", help="or directories")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=6.0, help="measured in each round")
    options = parser.parse_args(arguments)
    if not shutil.which("kube-apiserver"):
        parser.error("kube-apiserver is not on the PATH")
    found: dict[str, list[tuple[float, float]]] = {name: [] for name in options.servers}
    for _ in range(options.rounds):
        for name, rounds in found.items():
            rounds.append(measure(name, options.seconds))
    for name, rounds in found.items():
        rate, cost = map(statistics.median, zip(*rounds, strict=True))
        print(f"{name}: {rate:,.0f} requests a second, {cost:,.0f} us of CPU time for each")


if __name__ == "__main__":
    main()

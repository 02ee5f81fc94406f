"""Runs one workload on a server or cluster, and starts the kind that it needs."""

import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import uvloop

from benchmarks.cluster import Cluster, fresh_cluster
from benchmarks.generator import Duration, Generator
from benchmarks.servers import Server, fresh_server
from benchmarks.settle import settle
from benchmarks.workload import Figures, Workload
from benchmarks.workloads import SECURE_WORKLOADS, WORKLOADS, dataset


@contextmanager
def started_for(
    workload: Workload, name: str, flags: Sequence[str] = ()
) -> Iterator[Server | Cluster]:
    """A new server or cluster that is ready for the workload."""
    root = Path(tempfile.gettempdir())
    fresh: AbstractContextManager[Server | Cluster]
    if workload in WORKLOADS:
        fresh = fresh_server(name, root, flags)
    else:
        fresh = fresh_cluster(name, root, flags, secure=workload in SECURE_WORKLOADS)
    with fresh as servers:
        servers.start()
        if workload.needs_keys:
            load_keys(servers)
        yield servers


def load_keys(servers: Server | Cluster) -> None:
    """Put the keys that reading workloads need."""
    uvloop.run(dataset.load(servers.ports()[0], dataset.KEY_COUNT, dataset.VALUE_SIZE))


def measure_on(
    servers: Server | Cluster,
    generator: Generator,
    workload: Workload,
    duration: Duration,
    cpu_seconds: Callable[[], float] | None = None,
) -> Figures:
    """Measure a workload; `cpu_seconds` replaces that of the servers. Raises BenchmarkError."""
    servers.check()
    ports = servers.ports()
    settle(ports[0])
    if workload.prepare:
        uvloop.run(workload.prepare(ports[0]))
    if workload.tls:
        ports = [servers.server(port).tls_port for port in ports]
    return generator.measure(
        workload,
        ports[0],
        duration,
        ports[1:],
        certificate=servers.certificate,
        cpu_seconds=cpu_seconds or servers.cpu_seconds,
    )

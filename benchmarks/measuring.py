"""Workloads from our own load generator.

A watch event or a whole STM transaction counts as a call. On a busy machine compare CPU times, not
rates. `--servers empty --only 'put-[0-9]+'` shows the generator's limit: that server does nothing.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

import click
import uvloop

from benchmarks.command import Measurement, amount, only
from benchmarks.generator import Duration, Generator
from benchmarks.report import Readings
from benchmarks.servers import Cluster, Server, fresh_cluster
from benchmarks.workload import Workload
from benchmarks.workloads import BY_NAME, CLUSTER_WORKLOADS, SECURE_WORKLOADS, WORKLOADS, dataset
from pykvd.pb import rpc_pb2
from tests.harness.methods import GRANT, RANGE

#: Longer than both servers gather writes.
_BATCH_SECONDS = 0.15


@contextmanager
def started_for(
    workloads: Sequence[Workload], name: str, flags: Sequence[str] = ()
) -> Iterator[Cluster]:
    """A new cluster for workloads of one group."""
    size, secure = 1 if workloads[0] in WORKLOADS else 3, any(each.tls for each in workloads)
    with fresh_cluster(name, size, flags, secure=secure) as cluster:
        cluster.start()
        yield cluster


def _prepare(leader: Server, workload: Workload) -> None:
    """Put the keys, and pause so that no workload pays for the one before."""
    first = rpc_pb2.RangeRequest(key=dataset.FIRST_KEY)
    if workload.needs_keys and not leader.call(RANGE, first).count:
        uvloop.run(dataset.load(leader.client_port, dataset.KEY_COUNT, dataset.VALUE_SIZE))
    # Each read of etcd 3.4 copies the buffer of its largest batch, until a batch has no Put.
    for _ in range(3):
        time.sleep(_BATCH_SECONDS)
        leader.call(GRANT, rpc_pb2.LeaseGrantRequest(TTL=3600))
    if workload.prepare:
        uvloop.run(workload.prepare(leader.client_port))


def measure_on(
    cluster: Cluster,
    generator: Generator,
    workload: Workload,
    duration: Duration,
    cpu_seconds: Callable[[], float] | None = None,
) -> dict[str, float]:
    """Measure a workload; `cpu_seconds` replaces that of the cluster. Raises BenchmarkError."""
    servers = cluster.leader_first()
    _prepare(servers[0], workload)
    ports = [each.tls_port if workload.tls else each.client_port for each in servers]
    cpu_seconds = cpu_seconds or cluster.cpu_seconds
    return generator.measure(workload, ports, duration, cpu_seconds, cluster.certificate)


@click.command("load", Measurement, help=__doc__, side_by_side=True)
@only(BY_NAME)
@amount("--seconds", 2.5, "Measured for each workload.")
@amount("--processes", 2, "That generate the load.")
def command(name: str, rows: list[str], seconds: float, processes: int) -> Readings:
    with Generator(processes) as generator:
        for group in (WORKLOADS, CLUSTER_WORKLOADS, SECURE_WORKLOADS):
            if not (workloads := [each for each in group if each.name in rows]):
                continue
            with started_for(workloads, name) as cluster:
                for each in workloads:
                    figures = measure_on(cluster, generator, each, Duration(seconds / 4, seconds))
                    yield f"{each.about} (`{each.name}`)", figures

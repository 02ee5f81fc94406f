"""Puts beside the bulk work of three members, on disks with little bandwidth.

The store has values of 100 B to 70 kB, and begins at 85 % of its quota. The leader gets 50 Puts a
second. The aim is no change of leader, and Puts no slower than with 0.8.0. The exit status is 1 if
the leader changes, except in a release. The disk cannot slow etcd down.
"""

import time
from contextlib import closing
from statistics import mean, median

import click

from benchmarks.command import Measurement, amount, only
from benchmarks.errors import BenchmarkError
from benchmarks.report import Readings
from benchmarks.servers import fresh_cluster, tool_of
from tests.harness.methods import STATUS
from tests.harness.releases import RELEASES
from tests.integration.bandwidth.jobs import FLAGS, JOBS, Site, putting


@click.command(
    "bandwidth", Measurement, help=__doc__, servers="pykvd,0.8.0", side_by_side=True, needs="cc"
)
@only(JOBS)
@amount("--megabytes", 150, "In the store.")
@amount("--rate", 50.0, "Of each disk, in MB/s.")
@click.option("--varying", is_flag=True, help="Each sync takes 4 to 30 ms more.")
def command(name: str, rows: list[str], megabytes: int, rate: float, varying: bool) -> Readings:
    with (
        fresh_cluster(name, 3, FLAGS) as cluster,
        closing(Site(cluster, tool_of(name, "etcdctl"), rate * 1e6)) as site,
    ):
        site.fill(megabytes)
        for disk in site.disks.values():
            disk.state.varies = varying
        for row in rows:
            work, leader = JOBS[row](site), cluster.leader()
            term, begin = leader.call(STATUS).raftTerm, time.monotonic()
            site.throttle(site.rate)
            with putting(leader, interval=0.02) as seconds:
                work()
                took = time.monotonic() - begin
            site.throttle(0)
            site.settle()
            changes = leader.call(STATUS).raftTerm - term
            kinds = {"median": median(seconds), "mean": mean(seconds), "worst": max(seconds)}
            puts = {f"{kind} Put, ms": each * 1e3 for kind, each in kinds.items()}
            yield row, puts | {"time of the job, s": took, "changes of leader": changes}
            if changes and name not in RELEASES:
                raise BenchmarkError(f"the job {row} changed the leader")

"""The latency of Puts on three members with slow disks and links, as a multiple of its floor.

The floor is a sync and a round trip between members; through a follower, one more round trip.
strace delays the syncs and a relay the links. Both add time of their own, so the floor is made of a
sync and a round trip that are measured through them. Clients are beside their member.
"""

import socket
import subprocess
import time
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import product
from statistics import median

import click

from benchmarks.closed_loop import ClosedLoop, Outcome, Share
from benchmarks.command import Measurement, amount, only
from benchmarks.generator import Duration, Generator
from benchmarks.report import Readings
from benchmarks.servers import fresh_cluster, python_of
from benchmarks.slowness import Links, slow_disk
from benchmarks.workload import Workload
from benchmarks.workloads.put import at_random_times, put_calls
from tests.harness import free_port

_ECHOES = 30
_WAYS = ("leader", "follower")


LOADS: dict[str, Callable[[Share], Awaitable[Outcome]]] = {
    "1 client": ClosedLoop(1, 1, put_calls),
    "200/s": partial(at_random_times, 200),
    "200 clients": ClosedLoop(200, 10, put_calls),
}


def _sync_seconds(launcher: list[str]) -> float:
    code = "from benchmarks.machine import sync_seconds; print(sync_seconds())"
    return float(subprocess.check_output([*launcher, *python_of("pykvd"), "-c", code]))


def _round_trip_seconds(links: Links) -> float:
    near_port, far_port, trips = free_port(), free_port(), []
    with (
        socket.create_server(("127.0.0.1", far_port)) as listener,
        links.relaying({near_port: far_port}),
        socket.create_connection(("127.0.0.1", near_port)) as near,
        listener.accept()[0] as far,
    ):
        for _ in range(_ECHOES):
            begin = time.perf_counter()
            near.sendall(b".")
            far.sendall(far.recv(1))
            near.recv(1)
            trips.append(time.perf_counter() - begin)
    return median(trips)


@click.command("slow-links", Measurement, help=__doc__, needs="strace")
@only(_WAYS)
@amount("--sync-ms", 10.0, "Added to each sync.", zero=True)
@amount("--round-trip-ms", 30.0, "Between members.", zero=True)
@amount("--seconds", 3.0, "Measured for each row.")
def command(
    name: str, rows: list[str], sync_ms: float, round_trip_ms: float, seconds: float
) -> Readings:
    links, launcher, duration = Links(), slow_disk(sync_ms / 1000), Duration(0.5, seconds)
    links.round_trip = round_trip_ms / 1000
    sync, trip = _sync_seconds(launcher), _round_trip_seconds(links)
    with (
        Generator(1) as generator,
        fresh_cluster(name, relayed=True, launcher=launcher) as cluster,
        links.relaying(cluster.relays),
    ):
        cluster.start()
        for way, load in product(rows, LOADS):
            hops, workload = _WAYS.index(way), Workload(load, load, LOADS[load])
            ports = [cluster.leader_first()[hops].client_port]
            figures = generator.measure(workload, ports, duration, cluster.cpu_seconds)
            figures["floor, ms"] = floor = (sync + trip * (1 + hops)) * 1000
            figures["mean latency in floors"] = figures["mean latency, ms"] / floor
            yield f"{load}, through the {way}", figures

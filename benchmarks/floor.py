"""The latency of Puts on three members with slow disks and links, as a multiple of its floor.

The floor is a sync and a round trip between members; through a follower, one more round trip.
strace delays the syncs and a relay the links. Both add time of their own, so the floor is made of a
sync and a round trip that are measured through them. Clients are beside their member.
"""

import argparse
import asyncio
import gc
import multiprocessing
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor, ProcessPoolExecutor
from itertools import product
from pathlib import Path
from statistics import median
from typing import NamedTuple

import uvloop

from benchmarks.closed_loop import ClosedLoop, Outcome, Share, close_all, connect_many
from benchmarks.cluster import Cluster, fresh_cluster
from benchmarks.connection import call
from benchmarks.errors import BenchmarkError
from benchmarks.servers import REPOSITORY, free_port, server_names, version
from benchmarks.slowness import Links, slow_disk
from benchmarks.workloads.put import put_calls

_RATE = 200
_WARM_UP_SECONDS = 0.5
_ECHOES = 30
_WAYS = ("leader", "follower")


class Speed(NamedTuple):
    """Milliseconds of a sync, and of a round trip between members."""

    sync: float
    round_trip: float

    def __str__(self) -> str:
        return f"syncs of {self.sync:.3g} ms, round trips of {self.round_trip:.3g} ms"

    def floor(self, way: str) -> float:
        """The least milliseconds of a write through the leader or a follower."""
        return self.sync + self.round_trip * (1 if way == "leader" else 2)


async def _at_random_times(share: Share) -> Outcome:
    """Puts that do not wait for each other."""
    outcome, next_call, random = Outcome(), put_calls(share), share.random
    connections = await connect_many(share.port, 1)

    async def put() -> None:
        sent = time.monotonic_ns()
        await call(connections[0], *next_call())
        if share.begin_ns <= (now := time.monotonic_ns()) < share.end_ns:
            outcome.latencies.record(now - sent)

    puts, due = [], time.monotonic()
    try:
        while (due := due + random.expovariate(_RATE)) < share.end_ns / 1e9:
            await asyncio.sleep(due - time.monotonic())
            puts.append(asyncio.create_task(put()))
        await asyncio.gather(*puts)
    finally:
        close_all(connections)
    return outcome


LOADS: dict[str, Callable[[Share], Awaitable[Outcome]]] = {
    "1 caller": ClosedLoop(1, 1, put_calls),
    f"{_RATE} a second": _at_random_times,
    "200 callers": ClosedLoop(200, 10, put_calls),
}


def _generate(load: str, share: Share) -> Outcome:
    """Runs in a process of its own, so as not to delay the relay."""

    async def run() -> Outcome:
        return await LOADS[load](share)

    return uvloop.run(run())


def _measured(speed: Speed, data: Path) -> Speed:
    """What a sync and a round trip take when they are slowed to `speed`: medians."""
    code = f"from benchmarks.machine import *; print(sync_seconds(Path({str(data.resolve())!r})))"
    command = [*slow_disk(speed.sync / 1000), sys.executable, "-c", code]
    sync = float(subprocess.check_output(command, cwd=REPOSITORY))
    links, near_port, far_port, trips = Links(), free_port(), free_port(), []
    links.round_trip = speed.round_trip / 1000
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
    return Speed(sync * 1000, median(trips) * 1000)


def _cells(
    cluster: Cluster, pool: Executor, way: str, load: str, floor: float, seconds: float
) -> list[str]:
    port = cluster.ports()[_WAYS.index(way)]
    begin = time.monotonic() + _WARM_UP_SECONDS
    share = Share(port, 0, 1, int(begin * 1e9), int((begin + seconds) * 1e9))
    running = pool.submit(_generate, load, share)
    time.sleep(_WARM_UP_SECONDS)
    before = cluster.cpu_seconds()
    time.sleep(seconds)
    cpu = cluster.cpu_seconds() - before
    latencies = running.result().latencies
    if not latencies.count:
        raise BenchmarkError("nothing was answered in the measured time")
    times = (latencies.mean, latencies.percentile(50), latencies.percentile(99))
    return [
        f"{latencies.mean / 1e6:.1f}",
        *(f"{each / 1e6 / floor:.2f}" for each in times),
        f"{cpu / latencies.count * 1e6:.0f}",
    ]


def _report(speed: Speed, pool: Executor, options: argparse.Namespace) -> None:
    """Print the table of one speed."""
    real, links, rows = _measured(speed, options.data), Links(), []
    links.round_trip = speed.round_trip / 1000
    launcher = slow_disk(speed.sync / 1000)
    for name in options.servers:
        title = version(name)
        with (
            fresh_cluster(name, options.data, relayed=True, launcher=launcher) as cluster,
            links.relaying(cluster.relays),
        ):
            cluster.start()
            for order, (way, load) in enumerate(product(options.ways, LOADS)):
                cells = _cells(cluster, pool, way, load, real.floor(way), options.seconds)
                rows.append((order, [way, load, title, *cells]))
    floors = ", ".join(f"{way} {real.floor(way):.1f} ms" for way in options.ways)
    print(f"\nAsked for: {speed}. Measured: {real}. Floors: {floors}.\n")
    titles = ["through", "load", "server", "mean ms", "mean / floor", "p50 / floor", "p99 / floor"]
    titles.append("CPU µs a call")
    rows.sort(key=lambda each: each[0])
    for row in (titles, ["---"] * len(titles), *(row for _, row in rows)):
        print(f"| {' | '.join(row)} |", flush=True)


def _speed(text: str) -> Speed:
    sync, round_trip = map(float, text.split("/"))
    if not (sync >= 0 and round_trip >= 0):
        raise ValueError(text)
    return Speed(sync, round_trip)


def main() -> int:
    """Run what the command line asks for."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.floor", description=__doc__)
    parser.add_argument("--servers", type=server_names, default="pykvd,etcd")
    parser.add_argument(
        "--speeds",
        nargs="+",
        type=_speed,
        default=[Speed(2, 1), Speed(10, 30)],
        help="ms added to a sync and to a round trip: 2/1 10/30",
    )
    parser.add_argument("--ways", nargs="+", choices=_WAYS, default=_WAYS)
    parser.add_argument("--seconds", type=float, default=3.0, help="of each row")
    parser.add_argument("--data", type=Path, default=Path(tempfile.gettempdir()))
    options = parser.parse_args()
    if not options.seconds > 0:
        parser.error("--seconds must be above 0")
    if any(each.sync for each in options.speeds) and not shutil.which("strace"):
        parser.error("slow syncs need strace")
    spawn = multiprocessing.get_context("spawn")
    try:
        with ProcessPoolExecutor(1, spawn, initializer=gc.disable) as pool:
            pool.submit(int).result()  # its imports are not part of the first warm-up
            for speed in options.speeds:
                _report(speed, pool, options)
    except (BenchmarkError, OSError, subprocess.CalledProcessError) as error:
        print(error, file=sys.stderr)
        return 2
    return 0


if __name__ == "__main__":
    sys.exit(main())

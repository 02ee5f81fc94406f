"""What a member costs while no client calls it.

All servers are watched at the same time. Written bytes include those to sockets.
"""

import time

import click
import uvloop

from benchmarks.command import Measurement, amount
from benchmarks.report import Readings
from benchmarks.servers import Server, fresh_cluster, lone_server
from benchmarks.workloads import dataset


def _usage(server: Server) -> dict[str, float]:
    server.check()
    return {
        "CPU time, ms/s": server.cpu_seconds() * 1000,
        "wake-ups/s": server.wake_ups(),
        "written, B/s": server.counter("wchar", "io"),
        "written to disk, B/s": server.counter("write_bytes", "io"),
    }


def _pause(seconds: float) -> Readings:
    """Give the other servers their turn first, so that all pause together."""
    end = time.monotonic() + seconds
    yield "", {}
    time.sleep(max(0, end - time.monotonic()))


@click.command("idle", Measurement, help=__doc__, side_by_side=True)
@amount("--keys", 10_000, "In the store, with values of 300 B.")
@amount("--seconds", 30.0, "Measured, after half as many for the last commit and late imports.")
def command(name: str, keys: int, seconds: float) -> Readings:
    with lone_server(name) as alone, fresh_cluster(name) as cluster:
        cluster.start()
        leader, follower, _ = cluster.leader_first()
        roles = {"alone": alone, "leader of three": leader, "follower": follower}
        for server in (alone, leader):
            uvloop.run(dataset.load(server.client_port, keys, dataset.VALUE_SIZE))
        yield from _pause(seconds / 2)
        begin, before = time.monotonic(), {role: _usage(each) for role, each in roles.items()}
        yield from _pause(seconds)
        for role, server in roles.items():
            passed = time.monotonic() - begin
            figures = {key: (n - before[role][key]) / passed for key, n in _usage(server).items()}
            figures["memory, MB"] = server.megabytes()
            figures["memory with mapped files, MB"] = server.megabytes(mapped_files=True)
            yield role, figures

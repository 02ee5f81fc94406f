"""Our Python clients beside others.

Each runs in a process of its own, with one caller and with a hundred threads or tasks; then a
hundred watches see a hundred changes. `grpcio` stands for bare calls with our messages. Set
TMPDIR=/dev/shm to leave the disk out.
"""

import json
import subprocess

import click

from benchmarks.client_loads import LOADS
from benchmarks.command import Measurement, only
from benchmarks.report import Readings
from benchmarks.servers import lone_server, python_of


@click.command("clients", Measurement, help=__doc__, columns=list(LOADS))
@only(LOADS)
@click.option("--server", default="pykvd", help="Or etcd, or a directory with another pykvd.")
@click.option("--calls", default=2000, type=click.IntRange(100), help="For each row.")
def command(name: str, rows: list[str], server: str, calls: int) -> Readings:
    if name in rows:
        with lone_server(server) as running:
            words = ["-m", "benchmarks.client_loads", name, str(running.client_port), str(calls)]
            output = subprocess.check_output([*python_of("pykvd"), *words], timeout=600)
        yield "", json.loads(output.splitlines()[-1])

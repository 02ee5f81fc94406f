"""A call of pykvctl or etcdctl, from start to exit."""

import subprocess
from functools import partial
from pathlib import Path
from statistics import median
from timeit import repeat

import click

from benchmarks.command import Measurement, amount
from benchmarks.report import Readings
from benchmarks.servers import kind_of, lone_server, python_of


@click.command("command-line", Measurement, help=__doc__, side_by_side=True)
@amount("--calls", 7, "Of each command in a round.")
def command(name: str, calls: int) -> Readings:
    rows = {}
    if name == "etcd":
        program = [str(Path(kind_of(name).command[0]).with_name("etcdctl"))]
    else:
        program = [*python_of(name), "-m", "pykvctl"]
        rows["Python alone"] = [*python_of(name), "-c", ""]
        rows["Python with our messages"] = [*python_of(name), "-c", "import pykvd.pb.rpc_pb2"]
    with lone_server(name) as server:
        for call in ("put k v", "get k", "del k"):
            rows[f"`{call}`"] = [*program, f"--endpoints={server.endpoint}", *call.split()]
        for row, words in rows.items():
            times = repeat(partial(subprocess.check_output, words), repeat=calls, number=1)
            yield row, {"start to exit, ms": median(times) * 1e3}

"""A call of pykvctl or etcdctl, from start to exit."""

import subprocess
from functools import partial
from statistics import median
from timeit import repeat

import click

from benchmarks.command import Measurement, amount
from benchmarks.report import Readings
from benchmarks.servers import lone_server, python_of, tool_of


@click.command("command-line", Measurement, help=__doc__, side_by_side=True)
@amount("--calls", 7, "Of each command in a round.")
def command(name: str, calls: int) -> Readings:
    rows = {}
    program = tool_of(name, "etcdctl")
    if name != "etcd":
        rows["Python alone"] = [*python_of(name), "-c", ""]
        rows["Python with our messages"] = [*python_of(name), "-c", "import pykvd.pb.rpc_pb2"]
    rows["`--help`"] = [*program, "--help"]
    with lone_server(name) as server:
        for call in ("put k v", "get k", "del k"):
            rows[f"`{call}`"] = [*program, f"--endpoints={server.endpoint}", *call.split()]
        for row, words in rows.items():
            times = repeat(partial(subprocess.check_output, words), repeat=calls, number=1)
            yield row, {"start to exit, ms": median(times) * 1e3}

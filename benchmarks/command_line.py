"""A call of pykvctl or etcdctl, from start to exit.

A command that serves until a signal is ended by its first run.
"""

import resource
import shlex
import subprocess
import time
from statistics import median

import click

from benchmarks.command import Measurement, amount
from benchmarks.errors import BenchmarkError
from benchmarks.report import Readings
from benchmarks.servers import lone_server, python_of, tool_of
from pykvctl.errors import ExitCode

_END = "-- sh -c 'kill $PPID'"
#: The calls for scripts, which etcdctl and releases up to 0.16.0 lack, each with its input.
_FOR_SCRIPTS = {
    "get --raw k": "",
    "put --if-absent k v": "",
    "put --if-value=v k v": "",
    "del --if-value=other k": "",
    "txn --exit-code": 'value("k") = "v"\n\nget k\n',
    "import - --dry-run --exit-code": '{"k": "v"}',
    "whoami": "",
    "register r v -- true": "",
    f"follow --settle=0 k {_END}": "",
    f"schedule run s 100ms {_END}": "",
    "queue metrics queues/": "",
}


def _cpu_seconds() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def _call(words: list[str], text: str) -> tuple[float, float]:
    """The seconds from start to exit, and those of CPU time."""
    before = _cpu_seconds()
    begin = time.monotonic()
    done = subprocess.run(words, input=text, capture_output=True, text=True, check=False)
    if done.returncode not in {ExitCode.SUCCESS, ExitCode.NO}:
        raise BenchmarkError(f"{shlex.join(words)}:\n{done.stderr}")
    return time.monotonic() - begin, _cpu_seconds() - before


@click.command("command-line", Measurement, help=__doc__, side_by_side=True)
@amount("--calls", 7, "Of each command in a round.")
def command(name: str, calls: int) -> Readings:
    rows = {}
    program = tool_of(name, "etcdctl")
    if name != "etcd":
        rows["Python alone"] = [*python_of(name), "-c", ""], ""
        rows["Python with our messages"] = [*python_of(name), "-c", "import pykvd.pb.rpc_pb2"], ""
    rows["`--help`"] = [*program, "--help"], ""
    lines = dict.fromkeys(("put k v", "get k", "del k"), "")
    if b"whoami" in subprocess.check_output([*program, "--help"], stderr=subprocess.STDOUT):
        lines |= _FOR_SCRIPTS
    with lone_server(name) as server:
        for line, text in lines.items():
            words = [*program, f"--endpoints={server.endpoint}", *shlex.split(line)]
            rows[f"`{line.partition(' -- ')[0]}`"] = words, text
        for row, (words, text) in rows.items():
            times, cpu = zip(*(_call(words, text) for _ in range(calls)), strict=True)
            yield row, {"start to exit, ms": median(times) * 1e3, "CPU time, ms": median(cpu) * 1e3}

"""Commands on a whole store: pykvctl beside etcdctl and etcdutl, from start to exit.

The values have 256 B. CPU time is that of the command and of the server. etcd has no `export` and
`import`; they take a tenth of the keys.
"""

import os
import subprocess
import time
from collections.abc import Callable
from functools import partial

import click
import uvloop

from benchmarks.command import Measurement, amount
from benchmarks.errors import BenchmarkError
from benchmarks.report import Readings
from benchmarks.servers import Server, lone_server, tool_of
from benchmarks.workloads import dataset

_PREFIX = dataset.PREFIX.decode()
_VALUE_BYTES = 256
_TIME = "start to exit, s"
_CPU = "CPU time, s"

#: Runs a command, and returns its figures.
_Run = Callable[..., dict[str, float]]


def _cpu_seconds(server: Server) -> float:
    times = os.times()
    ended = times.children_user + times.children_system
    return ended + (server.cpu_seconds() if server.running else 0)


def _run(server: Server, *words: str) -> dict[str, float]:
    before = _cpu_seconds(server)
    begin = time.monotonic()
    done = subprocess.run(
        words,
        cwd=server.data.parent,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        check=False,
    )
    if done.returncode:
        raise BenchmarkError(f"{' '.join(words)}:\n{done.stderr.decode()}")
    return {_TIME: time.monotonic() - begin, _CPU: _cpu_seconds(server) - before}


def _restore(server: Server, utl: _Run) -> Readings:
    server.kill()
    server.wipe()
    yield "`snapshot status`", utl("snapshot", "status", "saved.db")
    member = (
        f"--name={server.name}",
        f"--data-dir={server.data}",
        f"--initial-cluster={server.initial_cluster}",
        f"--initial-advertise-peer-urls={server.peer_url}",
    )
    yield "`snapshot restore`", utl("snapshot", "restore", "saved.db", *member)
    begin = time.monotonic()
    server.start()
    figures = {_TIME: time.monotonic() - begin, _CPU: server.cpu_seconds()}
    yield "first start after it, until an answer", figures


def _transfer(ctl: _Run) -> Readings:
    for form in ("jsonl", "json", "yaml"):
        file = f"keys.{form}"
        yield f"`export` of a tenth as {form}", ctl("export", _PREFIX, file)
        ctl("del", "--prefix", _PREFIX)
        yield f"`import` of a tenth as {form}", ctl("import", file)


@click.command("commands", Measurement, help=__doc__, side_by_side=True)
@amount("--keys", 300_000, "In the store.")
def command(name: str, keys: int) -> Readings:
    with lone_server(name) as server:
        flags = (f"--endpoints={server.endpoint}", "--command-timeout=10m")
        ctl = partial(_run, server, *tool_of(name, "etcdctl"), *flags)
        uvloop.run(dataset.load(server.client_port, keys, _VALUE_BYTES))
        for form in ("simple", "json", "fields", "protobuf"):
            yield f"`get --prefix -w {form}`", ctl("get", "--prefix", _PREFIX, "-w", form)
        yield "`snapshot save`", ctl("snapshot", "save", "saved.db")
        yield "`defrag`", ctl("defrag")
        yield from _restore(server, partial(_run, server, *tool_of(name, "etcdutl")))
        if name != "etcd":
            ctl("del", "--from-key", (dataset.KEY_FORMAT % (keys // 10)).decode())
            yield from _transfer(ctl)

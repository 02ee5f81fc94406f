"""Commands on a whole store: pykvctl beside etcdctl and etcdutl, from start to exit.

The store has keys and values of mixed sizes, overwrites, deletions and leases. CPU time is that of
the command and of the server. etcd has no `export` and `import`; they take a tenth of the keys.
`--only` also shows the rows that the chosen ones need.
"""

import os
import subprocess
import time
from collections.abc import Callable
from functools import partial

import click

from benchmarks import mixed_store
from benchmarks.command import Measurement, amount, only
from benchmarks.errors import BenchmarkError
from benchmarks.report import Readings
from benchmarks.servers import Server, lone_server, tool_of
from tests.harness import Client
from tests.harness.methods import STATUS

_PREFIX = mixed_store.PREFIX.decode()
_GETS = {f"get-{form}": form for form in ("simple", "json", "fields", "protobuf")}
_TRANSFERS = {f"transfer-{form}": form for form in ("jsonl", "json", "yaml")}
_JOBS = ("hashkv", "save", "restart", "compaction", "defrag", "status", "restore")
_FILLING_CALLERS = 4
_SNAPSHOT = "saved.db"
_SIZE = "size, MB"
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


def _start(server: Server) -> dict[str, float]:
    begin = time.monotonic()
    server.start()
    return {_TIME: time.monotonic() - begin, _CPU: server.cpu_seconds()}


def _file_size(server: Server) -> dict[str, float]:
    return {_SIZE: server.call(STATUS).dbSize / 1e6}


def _read(server: Server, ctl: _Run, rows: list[str]) -> Readings:
    for form in filter(None, map(_GETS.get, rows)):
        yield f"`get --prefix -w {form}`", ctl("get", "--prefix", _PREFIX, "-w", form)
    if "hashkv" in rows:
        yield "`endpoint hashkv`", ctl("endpoint", "hashkv")
    if {"save", "status", "restore"}.intersection(rows):
        yield "`snapshot save`", ctl("snapshot", "save", _SNAPSHOT)
        yield "data file", _file_size(server)
        yield "snapshot", {_SIZE: server.data.with_name(_SNAPSHOT).stat().st_size / 1e6}


def _maintain(server: Server, ctl: _Run, rows: list[str], revision: int) -> Readings:
    if "restart" in rows:
        server.stop()
        yield "restart, until an answer", _start(server)
    if {"compaction", "defrag"}.intersection(rows):
        yield "`compaction --physical`", ctl("compaction", "--physical", str(revision))
    if "defrag" in rows:
        yield "`defrag`", ctl("defrag")
        yield "data file after compaction and `defrag`", _file_size(server)


def _restore(server: Server, utl: _Run) -> Readings:
    server.kill()
    server.wipe()
    member = (
        f"--name={server.name}",
        f"--data-dir={server.data}",
        f"--initial-cluster={server.initial_cluster}",
        f"--initial-advertise-peer-urls={server.peer_url}",
    )
    yield "`snapshot restore`", utl("snapshot", "restore", _SNAPSHOT, *member)
    yield "first start after it, until an answer", _start(server)


def _transfer(ctl: _Run, forms: list[str], keys: list[bytes]) -> Readings:
    ctl("del", "--from-key", sorted(keys)[len(keys) // 10].decode())
    for form in forms:
        file = f"keys.{form}"
        yield f"`export` of a tenth as {form}", ctl("export", _PREFIX, file)
        ctl("del", "--prefix", _PREFIX)
        yield f"`import` of a tenth as {form}", ctl("import", file)


@click.command("commands", Measurement, help=__doc__, side_by_side=True)
@only([*_GETS, *_JOBS, *_TRANSFERS])
@amount("--keys", 300_000, "Writes that fill the store.")
def command(name: str, rows: list[str], keys: int) -> Readings:
    requests = mixed_store.transactions(keys)
    with lone_server(name) as server:
        flags = (f"--endpoints={server.endpoint}", "--command-timeout=10m")
        ctl = partial(_run, server, *tool_of(name, "etcdctl"), *flags)
        utl = partial(_run, server, *tool_of(name, "etcdutl"))
        with Client(server.endpoint) as client:
            mixed_store.grant_leases(client, requests)
            revision = mixed_store.fill(client, requests, _FILLING_CALLERS)
        yield from _read(server, ctl, rows)
        yield from _maintain(server, ctl, rows, revision)
        if "status" in rows:
            yield "`snapshot status`", utl("snapshot", "status", _SNAPSHOT)
        if "restore" in rows:
            yield from _restore(server, utl)
        if name != "etcd" and (forms := list(filter(None, map(_TRANSFERS.get, rows)))):
            yield from _transfer(ctl, forms, mixed_store.outcome(requests)[0])

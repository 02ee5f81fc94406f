"""What a lone Put or Get costs each member.

The calls go to the leader one at a time, with pauses, so that each has an entry or a round of its
own. Except for the CPU time the figures are counts, which other work on the machine hardly changes.
The server `counted` is pykvd with a count of Python's calls and bytecodes.
"""

import asyncio
import json
import re
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from itertools import cycle, islice
from pathlib import Path
from urllib.request import urlopen

import click

from benchmarks.closed_loop import close_all
from benchmarks.command import Measurement, amount
from benchmarks.connection import call, connect
from benchmarks.headers import Method
from benchmarks.messages import framed
from benchmarks.report import CPU, Readings
from benchmarks.servers import Server, fresh_cluster
from pykvd.pb import rpc_pb2 as rpc

_REQUESTS = {
    "Put": framed(rpc.PutRequest(key=b"key", value=bytes(256))),
    "Range": framed(rpc.RangeRequest(key=b"key")),
}
#: Few heartbeats and commits of the store, so that they hardly count.
_FLAGS = ("--heartbeat-interval=1000", "--election-timeout=5000", "--backend-batch-interval=10s")
_SENT = re.compile(r"^pykvd_peer_sent_messages_total\S* (\S+)$", re.MULTILINE)
_SYSTEM_CALL = re.compile(r"^ *(\d+) (\w+)$", re.MULTILINE)

Load = Callable[[], None]
#: Totals by name, for each member.
Totals = list[dict[str, float]]


def _send(ports: Sequence[int], name: str, calls: int, pause: float) -> None:
    async def send() -> None:
        connections = [await connect(port) for port in ports]
        method = Method(f"/etcdserverpb.KV/{name}", "127.0.0.1")
        for connection in islice(cycle(connections), calls):
            await call(connection, method, _REQUESTS[name])
            await asyncio.sleep(pause)
        close_all(connections)

    asyncio.run(send())


def _statuses(server: Server) -> str:
    return "".join(each.read_text() for each in Path(f"/proc/{server.pid}/task").glob("*/status"))


def _gauges(server: Server) -> dict[str, float]:
    return {CPU: server.cpu_seconds() * 1e6, "wake-ups": server.wake_ups()}


def _messages(server: Server) -> dict[str, float]:
    with urlopen(f"{server.url}/metrics") as page:
        sent = _SENT.findall(page.read().decode())
    return {"messages sent": sum(map(float, sent))} if sent else {}


def _growth(
    read: Callable[[Server], dict[str, float]], servers: Sequence[Server], load: Load
) -> Totals:
    before = [read(each) for each in servers]
    load()
    after = [read(each) for each in servers]
    return [
        {name: new[name] - old[name] for name in old}
        for old, new in zip(before, after, strict=True)
    ]


def _system_calls(servers: Sequence[Server], load: Load) -> Totals:
    command = ["strace", "-qqfc", "--summary-columns=calls,name"]
    tracers = [
        subprocess.Popen([*command, f"--attach={each.pid}"], stderr=subprocess.PIPE, text=True)
        for each in servers
    ]
    for server, tracer in zip(servers, tracers, strict=True):
        while tracer.poll() is None and "TracerPid:\t0\n" in _statuses(server):
            time.sleep(0.01)
    load()
    totals: Totals = []
    for tracer in tracers:
        tracer.terminate()
        made = {name: int(n) for n, name in _SYSTEM_CALL.findall(tracer.communicate()[1])}
        polls = sum(count for name, count in made.items() if name.startswith("epoll_pwait"))
        totals.append({"system calls": made["total"], "loop iterations": polls})
    return totals


def _bytecodes(servers: Sequence[Server], load: Load, *, details: int) -> Totals:
    for each in servers:
        each.signal(signal.SIGUSR1)
    load()
    totals: Totals = []
    for each in servers:
        each.signal(signal.SIGUSR2)
        file = each.home / "bytecodes"
        while not file.exists():
            each.check()
            time.sleep(0.01)
        calls, by_function = json.loads(file.read_text())
        file.unlink()
        counts = Counter[str](by_function)
        largest = dict(counts.most_common(details))
        totals.append({"Python functions": calls, "bytecodes": counts.total(), **largest})
    return totals


@click.command("entry", Measurement, help=__doc__, needs="strace")
@amount("--calls", 200, "For each count.")
@amount("--pause", 0.005, "Seconds after each call.", zero=True)
@amount("--details", 0, "Functions to list with their bytecodes.", zero=True)
@amount("--members", 3, "Of the cluster.")
@click.option("--in-turn", is_flag=True, help="Call all members in turn.")
def command(
    name: str, calls: int, pause: float, details: int, members: int, in_turn: bool
) -> Readings:
    with fresh_cluster(name, members, _FLAGS) as cluster:
        cluster.start()
        servers = cluster.leader_first()
        ports = [each.client_port for each in servers[: None if in_turn else 1]]
        roles = ["leader", *(f"follower {number}" for number in range(1, members))]
        for request in _REQUESTS:
            load = partial(_send, ports, request, calls, pause)
            found = [_growth(read, servers, load) for read in (_messages, _gauges)]
            found.append(_system_calls(servers, load))
            if name == "counted":
                found.append(_bytecodes(servers, load, details=details))
            for totals in found:
                for role, own in zip(roles, totals, strict=True):
                    for what, total in own.items():
                        yield what, {f"{request}, {role}": total / calls}

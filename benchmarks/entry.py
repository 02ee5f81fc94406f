"""`python -m benchmarks.entry`: what one Put and one linearizable Get cost each of three members.

The calls go to the leader one at a time, with pauses, so that each has an entry or a round of its
own. Except for the CPU time the figures are counts, which other work on the machine hardly changes.
"""

import argparse
import asyncio
import json
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from urllib.request import urlopen

from benchmarks.cluster import fresh_cluster
from benchmarks.connection import call, connect
from benchmarks.headers import Method
from benchmarks.messages import framed
from benchmarks.servers import Server, server_names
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


def _send(port: int, name: str, calls: int, pause: float) -> None:
    async def send() -> None:
        connection = await connect(port)
        method = Method(f"/etcdserverpb.KV/{name}", f"127.0.0.1:{port}")
        for _ in range(calls):
            await call(connection, method, _REQUESTS[name])
            await asyncio.sleep(pause)
        connection.close()

    asyncio.run(send())


def _statuses(server: Server) -> str:
    return "".join(each.read_text() for each in Path(f"/proc/{server.pid}/task").glob("*/status"))


def _gauges(server: Server) -> dict[str, float]:
    woken = re.findall(r"^voluntary_ctxt_switches:\s+(\d+)", _statuses(server), re.MULTILINE)
    return {"CPU us": server.cpu_seconds() * 1e6, "wake-ups": sum(map(int, woken))}


def _messages(server: Server) -> dict[str, float]:
    with urlopen(f"http://127.0.0.1:{server.port}/metrics") as page:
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
        file = each.directory / "bytecodes"
        while not file.exists():
            each.check()
            time.sleep(0.01)
        counts = Counter[str](json.loads(file.read_text()))
        file.unlink()
        totals.append({"bytecodes": counts.total(), **dict(counts.most_common(details))})
    return totals


def main(arguments: Sequence[str]) -> None:
    """Print the figures for a call: the leader's, then the followers'."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.entry", description=__doc__)
    parser.add_argument(
        "--servers",
        type=server_names,
        default="counted,etcd",
        help="`counted` is pykvd with a count of bytecodes",
    )
    parser.add_argument("--calls", type=int, default=200)
    parser.add_argument("--pause", type=float, default=0.005, help="seconds after each call")
    parser.add_argument("--details", type=int, default=0, help="functions to list with bytecodes")
    options = parser.parse_args(arguments)
    for name in options.servers:
        with fresh_cluster(name, Path(tempfile.gettempdir()), _FLAGS) as cluster:
            cluster.start()
            servers = [cluster.server(port) for port in cluster.ports()]
            meters: list[Callable[[Sequence[Server], Load], Totals]] = [
                partial(_growth, _messages),
                partial(_growth, _gauges),
                _system_calls,
            ]
            if name == "counted":
                meters.append(partial(_bytecodes, details=options.details))
            for request in _REQUESTS:
                load = partial(_send, servers[0].port, request, options.calls, options.pause)
                print(f"{name}, {request}: leader, followers")
                for totals in (meter(servers, load) for meter in meters):
                    for what in dict.fromkeys(what for each in totals for what in each):
                        cells = (f"{each.get(what, 0) / options.calls:9.1f}" for each in totals)
                        print(*cells, "", what, flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])

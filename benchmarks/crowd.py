"""What connections and watches cost a server.

Each connection makes a Range, the watches are of a key each, a thousand on a stream. Then some of
the keys are put, one after the other. Costs are CPU time and anonymous memory of the server.
"""

import asyncio

import click
import uvloop

from benchmarks.closed_loop import Share, close_all, connect_many
from benchmarks.command import Measurement, amount
from benchmarks.connection import call
from benchmarks.headers import Method
from benchmarks.messages import framed
from benchmarks.report import Readings
from benchmarks.servers import Server, lone_server
from benchmarks.workloads.watch import Deliveries, WatchStream
from pykvd.pb import rpc_pb2

_ON_A_STREAM = 1000
_PUTS = 500
_WATCH = "/etcdserverpb.Watch/Watch"
_KEY = b"watched/%08d"


async def _measure(server: Server, connections: int, watches: int) -> dict[str, float]:
    figures, last = {}, (server.cpu_seconds(), server.megabytes())

    def note(what: str, count: int, *, memory: bool = True) -> None:
        nonlocal last
        before, last = last, (server.cpu_seconds(), server.megabytes())
        figures[f"CPU time of {what}, µs"] = (last[0] - before[0]) / count * 1e6
        if memory:
            figures[f"memory of {what}, kB"] = (last[1] - before[1]) / count * 1e3

    authority = f"127.0.0.1:{server.client_port}"
    ask, put = (Method(f"/etcdserverpb.KV/{name}", authority) for name in ("Range", "Put"))
    opened = await connect_many(server.client_port, connections)
    try:
        for connection in opened:
            await call(connection, ask, framed(rpc_pb2.RangeRequest(key=b"any")))
        note("a new connection", connections)
        deliveries = Deliveries(Share(server.client_port, 0, 1, 0, 0))
        for first in range(0, watches, _ON_A_STREAM):
            keys = [_KEY % number for number in range(first, min(watches, first + _ON_A_STREAM))]
            connection = opened[first // _ON_A_STREAM % connections]
            WatchStream(connection, deliveries).start(Method(_WATCH, authority), keys)
            connection.flush()
            await deliveries.wait_for_watchers(first + len(keys))
        note("a new watch", watches)
        for number in range(_PUTS):
            request = rpc_pb2.PutRequest(key=_KEY % (number * watches // _PUTS), value=b"v")
            await call(opened[0], put, framed(request))
        note("a watched Put", _PUTS, memory=False)
        return figures
    finally:
        close_all(opened)
        await asyncio.sleep(0)


@click.command("many-clients", Measurement, help=__doc__)
@amount("--connections", 10_000, "Open at once.")
@amount("--watches", 100_000, "Open at once.")
def command(name: str, connections: int, watches: int) -> Readings:
    with lone_server(name) as server:
        yield "", uvloop.run(_measure(server, connections, watches))

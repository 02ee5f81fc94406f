"""`python -m benchmarks.crowd`: what connections and watches cost a server, few and many of them.

Each connection makes a Range, the watches are of a key each, a thousand on a stream. Then some of
the keys are put, one after the other. Costs are CPU time and anonymous memory of the server.
"""

import argparse
import asyncio
import tempfile
from collections.abc import Sequence
from pathlib import Path

import uvloop

from benchmarks.closed_loop import Share, close_all, connect_many
from benchmarks.connection import call
from benchmarks.headers import Method
from benchmarks.machine import describe
from benchmarks.messages import framed
from benchmarks.servers import Server, fresh_server, server_name
from benchmarks.workloads.watch import Deliveries, WatchStream
from pykvd.pb import rpc_pb2
from pykvd.server.descriptors import raise_limit

_ON_A_STREAM = 1000
_PUTS = 2000
_WATCH = "/etcdserverpb.Watch/Watch"
_KEY = b"watched/%08d"


class Cost:
    """What a server has spent since the last look."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._seconds, self._bytes = 0.0, 0
        self.since(1)

    def since(self, count: int) -> str:
        """The cost of each of so many things."""
        seconds, size = self._server.cpu_seconds(), self._server.memory().anonymous
        spent, self._seconds = seconds - self._seconds, seconds
        grown, self._bytes = size - self._bytes, size
        return f"{spent / count * 1e6:.0f} us, {grown / count / 1e3:.1f} kB"


async def measure(server: Server, connections: int, watches: int) -> list[str]:
    """The cells of a row; raises BenchmarkError."""
    authority = f"127.0.0.1:{server.port}"
    ask, put = (Method(f"/etcdserverpb.KV/{name}", authority) for name in ("Range", "Put"))
    cost = Cost(server)
    opened = await connect_many(server.port, connections)
    try:
        for connection in opened:
            await call(connection, ask, framed(rpc_pb2.RangeRequest(key=b"any")))
        cells = [f"{connections:,}", cost.since(connections)]
        deliveries = Deliveries(Share(server.port, 0, 1, 0, 0))
        for first in range(0, watches, _ON_A_STREAM):
            keys = [_KEY % number for number in range(first, min(watches, first + _ON_A_STREAM))]
            connection = opened[first // _ON_A_STREAM % connections]
            WatchStream(connection, deliveries).start(Method(_WATCH, authority), keys)
            connection.flush()
            await deliveries.wait_for_watchers(first + len(keys))
        cells += [f"{watches:,}", cost.since(watches)]
        for number in range(_PUTS):
            request = rpc_pb2.PutRequest(key=_KEY % (number * watches // _PUTS), value=b"v")
            await call(opened[0], put, framed(request))
        return [*cells, cost.since(_PUTS).split(",")[0]]
    finally:
        close_all(opened)
        await asyncio.sleep(0)


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure each size on a fresh server and print the table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.crowd", description=__doc__)
    parser.add_argument("--connections", default="1000,10000", help="with commas in between")
    parser.add_argument("--watches", default="10000,100000", help="as many numbers")
    parser.add_argument("--server", type=server_name, default="pykvd", help="or etcd, a directory")
    parser.add_argument("--data-root", type=Path, default=Path(tempfile.gettempdir()))
    options = parser.parse_args(arguments)
    raise_limit()
    print(*describe([options.server], options.data_root), "", sep="\n")
    print("| connections | each | watches | each | a Put that one of them sees |")
    print("| --- | --- | --- | --- | --- |", flush=True)
    sizes = (map(int, each.split(",")) for each in (options.connections, options.watches))
    for connections, watches in zip(*sizes, strict=True):
        with fresh_server(options.server, options.data_root) as server:
            server.start()
            cells = uvloop.run(measure(server, connections, watches))
            print(f"| {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()

"""What a quiet client sees while another one overloads a cluster of three.

The quiet client sends a Put, a Get and a renewal of a lease of 5 s to the leader, each ten times a
second. One run puts all loads on one fresh cluster, one after the other. The exit status is 1 if a
pykvd had an election or lost the lease.
"""

import argparse
import asyncio
import multiprocessing
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import grpc

from benchmarks.cluster import Cluster, fresh_cluster
from benchmarks.errors import BenchmarkError
from benchmarks.greedy import LOADS, Link
from benchmarks.servers import server_names, version
from benchmarks.throttle import throttled
from pykvd.common import methods
from pykvd.pb import rpc_pb2 as rpc

_INTERVAL_SECONDS = 0.1
_TTL = 5
_CALLS = ("Put", "Get", "renewal")


@dataclass
class Result:
    """What the quiet client saw of one load, in all runs."""

    seconds: dict[str, list[float]] = field(default_factory=lambda: defaultdict(list))
    errors: int = 0
    elections: int = 0
    lost_leases: int = 0
    #: Seconds by which a key outlived its lease, for the load that measures it.
    late: list[float] = field(default_factory=list)

    def cells(self) -> list[str]:
        """The figures, in the order of the table."""
        times = [self.seconds[name] for name in _CALLS]
        return [
            *(f"{max(each):.2f} / {statistics.median(each):.3f}" for each in times),
            *map(str, (self.errors, self.elections, self.lost_leases)),
            f"{max(self.late):.1f}" if self.late else "",
        ]


def _be_greedy(load: str, port: int, pipe: Connection) -> None:
    """The greedy process: sends None when it is ready, and the load's result at its end."""

    async def begin() -> None:
        pipe.send(None)
        await asyncio.to_thread(pipe.recv)

    async def run() -> None:
        pipe.send(await LOADS[load](Link(port), begin))

    asyncio.run(run())


async def _term(ports: list[int]) -> int:
    """The highest term, once each member has applied all earlier writes."""
    terms = []
    for link in map(Link, ports):
        async with link.channel:
            for _ in range(10):
                with suppress(grpc.RpcError):
                    await link.call(methods.RANGE, rpc.RangeRequest(key=b"quiet"))
                    break
            status = await link.call(methods.STATUS, rpc.StatusRequest())
        terms.append(rpc.StatusResponse.FromString(status).raftTerm)
    return max(terms)


async def _be_quiet(port: int, greedy: Connection, result: Result) -> None:
    """Start the load, and make the quiet calls until it has ended."""
    link = Link(port)
    granted = await link.call(methods.LEASE_GRANT, rpc.LeaseGrantRequest(TTL=_TTL))
    renewal = rpc.LeaseKeepAliveRequest(ID=rpc.LeaseGrantResponse.FromString(granted).ID)
    ttls = []

    async def renew() -> None:
        send: Any = link.channel.stream_stream(methods.LEASE_KEEP_ALIVE.path)
        stream = send(iter([renewal.SerializeToString()]), timeout=20)
        if reply := await stream.read():
            ttls.append(rpc.LeaseKeepAliveResponse.FromString(reply).TTL)
        stream.cancel()

    async def keep_calling(name: str, send: Callable[[], Awaitable[object]]) -> None:
        last = False
        while not last:
            last, started = greedy.poll(), time.monotonic()
            try:
                await send()
            except grpc.RpcError:
                result.errors += 1
            result.seconds[name].append(time.monotonic() - started)
            await asyncio.sleep(started + _INTERVAL_SECONDS - time.monotonic())

    async with link.channel:
        greedy.send(None)
        await asyncio.gather(
            keep_calling("Put", lambda: link.call(methods.PUT, rpc.PutRequest(key=b"quiet"))),
            keep_calling("Get", lambda: link.call(methods.RANGE, rpc.RangeRequest(key=b"quiet"))),
            keep_calling("renewal", renew),
        )
    result.lost_leases += min(ttls, default=0) <= 0


def _measure(cluster: Cluster, load: str, cores: float, target: int, result: Result) -> None:
    """Add one run of a load to `result`; `target` is 0 for the leader, 1 for a follower."""
    ports = cluster.ports()
    spawn = multiprocessing.get_context("spawn")
    ours, theirs = spawn.Pipe()
    process = spawn.Process(target=_be_greedy, args=(load, ports[target], theirs))
    process.start()
    theirs.close()
    try:
        ours.recv()
        term = asyncio.run(_term(ports))
        servers = [cluster.server(port) for port in ports]
        with throttled(servers, cores) if cores else nullcontext():
            asyncio.run(_be_quiet(ports[0], ours, result))
        if (late := ours.recv()) is not None:
            result.late.append(late)
        result.elections += asyncio.run(_term(ports)) - term
    except (EOFError, grpc.RpcError) as error:
        cluster.check()
        raise BenchmarkError(f"the load {load} has failed on {cluster.name}: {error!r}") from None
    finally:
        process.kill()
        process.join()


def _report(name: str, cores: float, options: argparse.Namespace) -> bool:
    """Print the table of one server; returns whether it kept its leader and the lease."""
    results = {load: Result() for load in LOADS if load in options.loads}
    for _ in range(options.runs):
        with fresh_cluster(name, options.data) as cluster:
            cluster.start()
            for load, result in results.items():
                _measure(cluster, load, cores, int(options.at_follower), result)
    limit = f"{cores:g} cores a member" if cores else "free cores"
    print(f"\n{version(name)}, {limit}, runs: {options.runs}; worst / median seconds\n")
    titles = ["load", *_CALLS, "errors", "elections", "lost leases", "expiry late by"]
    rows = [[load, *result.cells()] for load, result in results.items()]
    for row in (titles, ["---"] * len(titles), *rows):
        print(f"| {' | '.join(row)} |", flush=True)
    return not any(each.elections or each.lost_leases for each in results.values())


def _shares(text: str) -> list[float]:
    return [float(each) for each in text.split(",")]


def main() -> int:
    """Run what the command line asks for."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.neighbours", description=__doc__)
    parser.add_argument("--servers", type=server_names, default="pykvd,etcd")
    parser.add_argument(
        "--cores", type=_shares, default="0,0.25", help="CPU limits of a member; 0 for none"
    )
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=LOADS)
    parser.add_argument("--at-follower", action="store_true", help="where the load goes")
    parser.add_argument("--data", type=Path, default=Path(tempfile.gettempdir()))
    options = parser.parse_args()
    if options.runs < 1 or min(options.cores) < 0:
        parser.error("--runs must be above 0, and --cores must not be negative")
    failed = False
    try:
        for cores in options.cores:
            for name in options.servers:
                failed |= not _report(name, cores, options) and name != "etcd"
    except (BenchmarkError, OSError) as error:
        print(error, file=sys.stderr)
        return 2
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())

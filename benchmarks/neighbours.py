"""What a quiet client sees while another one overloads a cluster of three.

The quiet client sends a Put, a Get and a renewal of a lease of 5 s to the leader, each ten times a
second, and watches its Puts. One run puts all loads on one fresh cluster, one after the other. The
exit status is 1 if a pykvd had an election or lost the lease.
"""

import argparse
import asyncio
import multiprocessing
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import product
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, NamedTuple

import grpc

from benchmarks.cluster import Cluster, fresh_cluster
from benchmarks.errors import BenchmarkError
from benchmarks.greedy import LOADS, Link
from benchmarks.servers import free_port, server_names, version
from benchmarks.slowness import Links, slowed
from benchmarks.throttle import throttled
from pykvd.common import methods
from pykvd.pb import rpc_pb2 as rpc

_INTERVAL_SECONDS = 0.1
_TTL = 5
_CALLS = ("Put", "Get", "renewal")
#: With --changing, seconds of a load before disks and links slow down.
_FAST_SECONDS = 1.0


class Conditions(NamedTuple):
    """What one table is measured under; 0 leaves each as it is."""

    cores: float
    sync_ms: float
    round_trip_ms: float
    way: str

    def __str__(self) -> str:
        parts = [f"{self.cores:g} cores a member" if self.cores else "free cores"]
        parts += [f"syncs of {self.sync_ms:g} ms"] if self.sync_ms else []
        parts += [f"round trips of {self.round_trip_ms:g} ms"] if self.round_trip_ms else []
        return ", ".join(parts + [f"through {self.way}"] * (self.way != "member"))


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


def _be_greedy(load: str, connect: Callable[[], Link], pipe: Connection) -> None:
    """The greedy process: sends None when it is ready, and the load's result at its end."""

    async def begin() -> None:
        pipe.send(None)
        await asyncio.to_thread(pipe.recv)

    async def run() -> None:
        pipe.send(await LOADS[load](connect(), begin))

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


async def _be_quiet(
    link: Link, start: Callable[[], object], is_over: Callable[[], bool], result: Result
) -> None:
    """Start the load, and make the quiet calls until it is over."""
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
            last, started = is_over(), time.monotonic()
            try:
                await send()
            except grpc.RpcError:
                result.errors += 1
            result.seconds[name].append(time.monotonic() - started)
            await asyncio.sleep(started + _INTERVAL_SECONDS - time.monotonic())

    async def put() -> None:
        reply = await link.call(methods.PUT, rpc.PutRequest(key=b"quiet"))
        unseen.add(rpc.PutResponse.FromString(reply).header.revision)

    async def events() -> Any:
        return rpc.WatchResponse.FromString(await watch.read()).events

    unseen: set[int] = set()
    open_watch: Any = link.channel.stream_stream(methods.WATCH.path)
    watch = open_watch()
    create = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"quiet"))
    await watch.write(create.SerializeToString())
    await events()
    start()
    await asyncio.gather(
        keep_calling("Put", put),
        keep_calling("Get", lambda: link.call(methods.RANGE, rpc.RangeRequest(key=b"quiet"))),
        keep_calling("renewal", renew),
    )
    with suppress(TimeoutError, grpc.RpcError):
        async with asyncio.timeout(_TTL):
            while unseen:
                unseen -= {each.kv.mod_revision for each in await events()}
    watch.cancel()
    result.errors += len(unseen)
    result.lost_leases += min(ttls, default=0) <= 0


Hindrance = Callable[[], AbstractContextManager[object]]
"""Makes the context in which the servers are throttled and slowed."""


def _apart(
    load: str,
    quiet: Callable[[], Link],
    greedy: Callable[[], Link],
    hindered: Hindrance,
    result: Result,
) -> float | None:
    """Run a load in a process of its own; returns its result."""

    async def be_quiet() -> None:
        link = quiet()
        async with link.channel:
            await _be_quiet(link, lambda: ours.send(None), ours.poll, result)

    spawn = multiprocessing.get_context("spawn")
    ours, theirs = spawn.Pipe()
    process = spawn.Process(target=_be_greedy, args=(load, greedy, theirs))
    process.start()
    theirs.close()
    try:
        ours.recv()
        with hindered():
            asyncio.run(be_quiet())
        late: float | None = ours.recv()
        return late
    finally:
        process.kill()
        process.join()


async def _together(
    load: str, connect: Callable[[], Link], hindered: Hindrance, result: Result
) -> float | None:
    """Run a load on the quiet client's connection; its errors count too."""
    link, ready, begun = connect(), asyncio.Event(), asyncio.Event()

    async def begin() -> None:
        ready.set()
        await begun.wait()

    async with link.channel:
        greedy = asyncio.ensure_future(LOADS[load](link, begin))
        greedy.add_done_callback(lambda _: ready.set())
        await ready.wait()
        with hindered():
            await _be_quiet(link, begun.set, greedy.done, result)
        result.errors += link.errors
        return await greedy


@contextmanager
def _entrance(cluster: Cluster, port: int, way: str) -> Iterator[Callable[[], Link]]:
    """Yield what connects to a member in some way."""
    if way != "proxy":
        pair = cluster.certificate
        yield partial(Link, port, (cluster.server(port).tls_port, pair) if pair else None)
        return
    own = free_port()
    program = ["etcd"] if cluster.name == "etcd" else [sys.executable, "-m", "pykvd"]
    flags = [f"--listen-addr=127.0.0.1:{own}", f"--endpoints=127.0.0.1:{port}"]
    command = [*program, "grpc-proxy", "start", *flags]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as proxy:
        try:
            while not _listens(own):
                if proxy.poll() is not None:
                    raise BenchmarkError(f"the proxy of {cluster.name} does not start")
                time.sleep(_INTERVAL_SECONDS)
            yield partial(Link, own)
        finally:
            proxy.kill()


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def _measure(
    cluster: Cluster,
    links: Links,
    load: str,
    conditions: Conditions,
    options: argparse.Namespace,
    result: Result,
) -> None:
    """Add one run of a load to `result`."""
    ports = cluster.ports()
    servers = [cluster.server(port) for port in ports]

    def hindered() -> ExitStack:
        stack = ExitStack()
        if conditions.cores:
            stack.enter_context(throttled(servers, conditions.cores))
        sync, trip = conditions.sync_ms / 1000, conditions.round_trip_ms / 1000
        after = _FAST_SECONDS * options.changing
        stack.enter_context(slowed(servers, links, sync=sync, round_trip=trip, after=after))
        return stack

    try:
        term = asyncio.run(_term(ports))
        with _entrance(cluster, ports[options.at_follower], conditions.way) as greedy:
            if options.one_connection:
                late = asyncio.run(_together(load, greedy, hindered, result))
            else:
                quiet = partial(Link, ports[0]) if options.at_follower else greedy
                late = _apart(load, quiet, greedy, hindered, result)
        result.late += [] if late is None else [late]
        result.elections += asyncio.run(_term(ports)) - term
    except (EOFError, grpc.RpcError) as error:
        cluster.check()
        raise BenchmarkError(f"the load {load} has failed on {cluster.name}: {error!r}") from None


def _report(name: str, conditions: Conditions, options: argparse.Namespace) -> bool:
    """Print the table of one server; returns whether it kept its leader and the lease."""
    results = {load: Result() for load in LOADS if load in options.loads}
    flags = ["--workers=2"] if conditions.way == "workers" and name != "etcd" else []
    secure, relayed, links = conditions.way == "tls", bool(conditions.round_trip_ms), Links()
    for _ in range(options.runs):
        with (
            fresh_cluster(name, options.data, flags, secure=secure, relayed=relayed) as cluster,
            links.relaying(cluster.relays),
        ):
            cluster.start()
            for load, result in results.items():
                _measure(cluster, links, load, conditions, options, result)
    print(f"\n{version(name)}, {conditions}, runs: {options.runs}; worst / median seconds\n")
    titles = ["load", *_CALLS, "errors", "elections", "lost leases", "expiry late by"]
    rows = [[load, *result.cells()] for load, result in results.items()]
    for row in (titles, ["---"] * len(titles), *rows):
        print(f"| {' | '.join(row)} |", flush=True)
    return not any(each.elections or each.lost_leases for each in results.values())


def _numbers(text: str) -> list[float]:
    return [float(each) for each in text.split(",")]


def main() -> int:
    """Run what the command line asks for."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.neighbours", description=__doc__)
    parser.add_argument("--servers", type=server_names, default="pykvd,etcd")
    parser.add_argument(
        "--cores", type=_numbers, default="0,0.25", help="CPU limits of a member; 0 for none"
    )
    parser.add_argument(
        "--sync-ms", type=_numbers, default="0", help="added to each sync: 2,20,200"
    )
    parser.add_argument("--round-trip-ms", type=_numbers, default="0", help="between members: 1,30")
    parser.add_argument("--changing", action="store_true", help="both begin 1 s into each load")
    parser.add_argument("--one-connection", action="store_true", help="for load and quiet calls")
    ways = ("member", "tls", "workers", "proxy")
    parser.add_argument("--ways", nargs="+", choices=ways, default=ways[:1])
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=LOADS)
    parser.add_argument("--at-follower", action="store_true", help="where the load goes")
    parser.add_argument("--data", type=Path, default=Path(tempfile.gettempdir()))
    options = parser.parse_args()
    if options.runs < 1 or min(*options.cores, *options.sync_ms, *options.round_trip_ms) < 0:
        parser.error("--runs must be above 0, and no number may be negative")
    if any(options.sync_ms) and not shutil.which("strace"):
        parser.error("--sync-ms needs strace")
    failed = False
    try:
        for each in product(options.cores, options.sync_ms, options.round_trip_ms, options.ways):
            for name in options.servers:
                failed |= not _report(name, Conditions(*each), options) and name != "etcd"
    except (BenchmarkError, OSError) as error:
        print(error, file=sys.stderr)
        return 2
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())

"""What a quiet client sees while another one overloads a cluster of three.

The quiet client sends a Put, a Get and a renewal of a lease of 5 s to the leader, each ten times a
second, and watches its Puts. A round puts all loads on one fresh cluster, one after the other. The
exit status is 1 if a pykvd had an election or lost the lease.
"""

import asyncio
import multiprocessing
import socket
import statistics
import subprocess
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from multiprocessing.connection import Connection
from typing import Any

import click
import grpc

from benchmarks.command import Measurement, amount, only, require
from benchmarks.errors import BenchmarkError
from benchmarks.greedy import LOADS, Link
from benchmarks.report import Readings
from benchmarks.servers import Cluster, Server, fresh_cluster
from benchmarks.slowness import Links, slowed
from benchmarks.throttle import throttled
from pykvd.common.etcd import methods
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import free_port

_INTERVAL_SECONDS = 0.1
_TTL = 5
_CALLS = ("Put", "Get", "renewal")
#: With --changing, seconds of a load before disks and links slow down.
_FAST_SECONDS = 1.0


@dataclass
class Result:
    """What the quiet client saw of one load."""

    seconds: dict[str, list[float]] = field(default_factory=lambda: defaultdict(list))
    errors: int = 0
    lost_leases: int = 0

    def figures(self) -> dict[str, float]:
        """By quantity."""
        found: dict[str, float] = {}
        for name in _CALLS:
            found[f"worst {name}, ms"] = max(self.seconds[name]) * 1e3
            found[f"median {name}, ms"] = statistics.median(self.seconds[name]) * 1e3
        return found | {"failed calls": self.errors, "lost leases": self.lost_leases}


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
    except EOFError:
        raise BenchmarkError(f"the greedy client has failed at {load}") from None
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
def _entrance(cluster: Cluster, server: Server, way: str) -> Iterator[Callable[[], Link]]:
    """Yield what connects to a member in some way."""
    if way != "proxy":
        tls = server.tls_port, cluster.certificate, cluster.authority.file
        yield partial(Link, server.client_port, tls if way == "tls" else None)
        return
    own = free_port()
    flags = [f"--listen-addr=127.0.0.1:{own}", f"--endpoints={server.endpoint}"]
    command = [*server.kind.command, "grpc-proxy", "start", *flags]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as proxy:
        try:
            while not _listens(own):
                if proxy.poll() is not None:
                    raise BenchmarkError("the proxy does not start")
                time.sleep(_INTERVAL_SECONDS)
            yield partial(Link, own)
        finally:
            proxy.kill()


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@click.command("neighbours", Measurement, help=__doc__)
@only(LOADS)
@amount("--cores", 0.0, "The CPU limit of a member, such as 0.25; 0 for none.", zero=True)
@amount("--sync-ms", 0.0, "Added to each sync.", zero=True)
@amount("--round-trip-ms", 0.0, "Between members.", zero=True)
@click.option("--changing", is_flag=True, help="Both delays begin a second into each load.")
@click.option("--one-connection", is_flag=True, help="For the load and the quiet calls.")
@click.option("--at-follower", is_flag=True, help="Send the load to a follower.")
@click.option("--way", type=click.Choice(["member", "tls", "workers", "proxy"]), default="member")
def command(name: str, rows: list[str], way: str, at_follower: bool, **options: float) -> Readings:
    sync, trip, links = options["sync_ms"] / 1000, options["round_trip_ms"] / 1000, Links()
    flags = ["--workers=2"] if way == "workers" and name != "etcd" else []
    if sync:
        require("strace")

    def hindered() -> ExitStack:
        stack, after = ExitStack(), _FAST_SECONDS * options["changing"]
        if options["cores"]:
            stack.enter_context(throttled(cluster.servers, options["cores"]))
        stack.enter_context(slowed(cluster.servers, links, sync=sync, round_trip=trip, after=after))
        return stack

    with (
        fresh_cluster(name, 3, flags, secure=way == "tls", relayed=bool(trip)) as cluster,
        links.relaying(cluster.relays),
    ):
        cluster.start()
        for load in rows:
            servers, result = cluster.leader_first(), Result()
            ports = [each.client_port for each in servers]
            term = asyncio.run(_term(ports))
            with _entrance(cluster, servers[at_follower], way) as greedy:
                if options["one_connection"]:
                    late = asyncio.run(_together(load, greedy, hindered, result))
                else:
                    quiet = partial(Link, ports[0]) if at_follower else greedy
                    late = _apart(load, quiet, greedy, hindered, result)
            figures = result.figures() | {"elections": asyncio.run(_term(ports)) - term}
            yield load, figures if late is None else figures | {"a lease ends late by, s": late}
            if name != "etcd" and (figures["elections"] or result.lost_leases):
                raise BenchmarkError(f"the load {load} caused an election or the loss of a lease")

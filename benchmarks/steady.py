"""A cluster as it is deployed: three members, mutual TLS, auth, and loads below saturation.

The clients are spread over the members, log in by certificate as a user with a role, and send PINGs
as Go's client does. Values have 1 kB. CPU time is that of all members; only the row of connections
includes handshakes, whose key exchange uses the group P-256. An event's latency is the time from
the start of its Put to its arrival.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from functools import partial
from random import Random
from statistics import median
from typing import Any

import click
import uvloop
from google.protobuf.message import Message

from benchmarks.closed_loop import close_all
from benchmarks.command import Measurement, amount, only
from benchmarks.connection import Connection, PingBudget, call, connect
from benchmarks.errors import BenchmarkError, CallError
from benchmarks.headers import Method
from benchmarks.messages import framed, split
from benchmarks.report import Readings
from benchmarks.servers import Cluster, fresh_cluster
from benchmarks.workloads.auth import enable_auth
from benchmarks.workloads.put import KEY_FORMAT
from pykvd.pb import rpc_pb2 as rpc

#: The name in the cluster's certificate.
_USER = "benchmark"
_CLIENTS = 30
_KEYS = 10_000
_VALUE = Random(1).randbytes(1000)
_LIMIT_S = 60.0
_PUT, _RANGE, _WATCH, _GRANT, _RENEW = (
    Method(f"/etcdserverpb.{path}", "127.0.0.1")
    for path in ("KV/Put", "KV/Range", "Watch/Watch", "Lease/LeaseGrant", "Lease/LeaseKeepAlive")
)

#: Makes the request of a number, and returns when each of its responses or events arrived.
Request = Callable[[int], Awaitable[list[float]]]


class Stream:
    """A stream that stays open."""

    def __init__(self, connection: Connection, method: Method) -> None:
        self._connection = connection
        self._number = connection.open_stream(method, self)
        self._received: asyncio.Queue[tuple[float, bytes] | BenchmarkError] = asyncio.Queue()
        self._rest = b""

    def send(self, request: Message) -> None:
        """Send a message at once."""
        self._connection.send(self._number, framed(request))
        self._connection.flush()

    async def receive(self) -> tuple[float, bytes]:
        """When the next message arrived, and the message."""
        if isinstance(received := await self._received.get(), BenchmarkError):
            raise received
        return received

    def data(self, payload: bytes) -> None:
        """Queue the messages that are complete."""
        messages, self._rest = split(self._rest + payload)
        for message in messages:
            self._received.put_nowait((time.monotonic(), message))

    def end(self) -> None:
        """Fail: it should have stayed open."""
        self.fail(CallError("the server ended a stream"))

    def fail(self, error: BenchmarkError) -> None:
        """Have `receive` raise the error."""
        self._received.put_nowait(error)


class _Clients:
    """Opens connections to each member in turn."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.opened: list[Connection] = []

    async def connect(self) -> Connection:
        servers = self._cluster.servers
        port = servers[len(self.opened) % len(servers)].tls_port
        connection = await connect(port, tls=True, certificate=self._cluster.certificate)
        connection.pings = PingBudget()
        self.opened.append(connection)
        return connection


async def _unary(method: Method, kind: type[Message], clients: _Clients, **fields: Any) -> Request:
    connections, random = [await clients.connect() for _ in range(_CLIENTS)], Random(1)

    async def request(_number: int) -> list[float]:
        message = kind(key=KEY_FORMAT % random.randrange(_KEYS), **fields)
        await call(random.choice(connections), method, framed(message))
        return [time.monotonic()]

    return request


_puts = partial(_unary, _PUT, rpc.PutRequest, value=_VALUE)


async def _renewals(clients: _Clients) -> Request:
    holders = []
    for number in range(_CLIENTS):
        connection = await clients.connect()
        granted = await call(connection, _GRANT, framed(rpc.LeaseGrantRequest(TTL=600)))
        lease = rpc.LeaseGrantResponse.FromString(granted).ID
        await call(connection, _PUT, framed(rpc.PutRequest(key=KEY_FORMAT % number, lease=lease)))
        holders.append((Stream(connection, _RENEW), lease))

    async def request(number: int) -> list[float]:
        stream, lease = holders[number % _CLIENTS]
        stream.send(rpc.LeaseKeepAliveRequest(ID=lease))
        arrived, response = await stream.receive()
        if not rpc.LeaseKeepAliveResponse.FromString(response).TTL:
            raise CallError("the lease is gone")
        return [arrived]

    return request


async def _events(watchers: int, clients: _Clients) -> Request:
    key = KEY_FORMAT % _KEYS
    writers = [await clients.connect() for _ in range(3)]
    streams = [Stream(await clients.connect(), _WATCH) for _ in range(watchers)]
    for stream in streams:
        stream.send(rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=key)))
        await stream.receive()
    put, one_at_a_time = framed(rpc.PutRequest(key=key, value=_VALUE)), asyncio.Lock()

    async def request(number: int) -> list[float]:
        async with one_at_a_time:  # so that each response has one event
            await call(writers[number % len(writers)], _PUT, put)
            received = [await stream.receive() for stream in streams]
        if not all(_VALUE in response for _, response in received):
            raise CallError("a watcher got something else than its event")
        return [arrived for arrived, _ in received]

    return request


async def _connections(clients: _Clients) -> Request:
    async def request(_number: int) -> list[float]:
        await clients.connect()
        return [time.monotonic()]

    return request


#: The label, the requests a second, and what prepares them.
ROWS: dict[str, tuple[str, int, Callable[[_Clients], Awaitable[Request]]]] = {
    "put-50": ("Puts", 50, _puts),
    "put-300": ("Puts", 300, _puts),
    "get": ("Gets", 500, partial(_unary, _RANGE, rpc.RangeRequest)),
    "event-3": ("events to 3 clients", 50, partial(_events, 3)),
    "event-200": ("events to 200 clients", 20, partial(_events, 200)),
    "connect": ("new connections", 50, _connections),
    "renew": ("lease renewals", 500, _renewals),
}


async def _paced(request: Request, rate: int, seconds: float) -> list[float]:
    """Start requests at a rate, whether or not earlier ones have ended; returns the latencies."""

    async def timed(number: int) -> list[float]:
        sent = time.monotonic()
        return [arrived - sent for arrived in await request(number)]

    begin, tasks = time.monotonic(), []
    for number in range(max(1, round(rate * seconds))):
        tasks.append(asyncio.create_task(timed(number)))
        await asyncio.sleep(begin + (number + 1) / rate - time.monotonic())
    return sorted(latency for some in await asyncio.gather(*tasks) for latency in some)


async def _measure(cluster: Cluster, row: str, seconds: float) -> dict[str, float]:
    _, rate, prepare = ROWS[row]
    clients = _Clients(cluster)
    try:
        async with asyncio.timeout(seconds + _LIMIT_S):
            request = await prepare(clients)
            await _paced(request, rate, seconds / 5)
            before = cluster.cpu_seconds()
            latencies = await _paced(request, rate, seconds)
            used = cluster.cpu_seconds() - before
    finally:
        close_all(clients.opened)
        for connection in clients.opened:
            await connection.closed.wait()
    return {
        "CPU time, ms/s": used / seconds * 1e3,
        "median latency, ms": median(latencies) * 1e3,
        "p99 latency, ms": latencies[len(latencies) * 99 // 100] * 1e3,
    }


@click.command("steady", Measurement, help=__doc__, side_by_side=True)
@only(ROWS)
@amount("--seconds", 3.0, "Measured for each row, after a fifth as many to warm up.")
def command(name: str, rows: list[str], seconds: float) -> Readings:
    with fresh_cluster(name, secure=True) as cluster:
        cluster.start()
        uvloop.run(enable_auth(cluster.leader_first()[0].client_port, _USER))
        for row in rows:
            label, rate, _ = ROWS[row]
            yield f"{label}, {rate}/s", uvloop.run(_measure(cluster, row, seconds))

"""How long writes pause when the leader fails or stops, and when all members restart."""

import asyncio
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import cycle, pairwise
from pathlib import Path

import uvloop

from benchmarks.closed_loop import close_all
from benchmarks.cluster import Cluster, fresh_cluster
from benchmarks.connection import Connection, call, connect
from benchmarks.errors import BenchmarkError, CallError
from benchmarks.headers import Method
from benchmarks.messages import framed
from benchmarks.workload import Figures, Row
from benchmarks.workloads.put import VALUE
from pykvd.pb import rpc_pb2

_REPEATS = 3
_STEADY_SECONDS = 0.5  # of Puts before the kill
_ATTEMPT_SECONDS = 0.1  # then the next member is asked: the resolution of the figure
_PAUSE_SECONDS = 0.005  # before that, so that refusals are not a busy loop
_DEADLINE_SECONDS = 30.0
_INTERVAL_SECONDS = 0.01  # between the starts of two Puts: the resolution of an outage
_OUTAGE_SECONDS = 3.0  # of such Puts after the event

_PUT = Method("/etcdserverpb.KV/Put", "127.0.0.1")
_REQUEST = framed(rpc_pb2.PutRequest(key=b"failover", value=VALUE))

FAILOVER = Row("cluster-failover", "kill -9 of the leader to the next Put, 1 caller", "s", False)
KILLED = Row("outage-killed", "pause of writes, leader killed", "s", False)
FROZEN = Row("outage-frozen", "pause of writes, leader frozen", "s", False)
STOPPED = Row("outage-stopped", "pause of writes, leader stopped in order", "s", False)
RESTARTED = Row("outage-restarted", "start of all three members to the first Put", "s", False)

ROWS = (FAILOVER, KILLED, FROZEN, STOPPED, RESTARTED)
_SIGNALS = {KILLED: signal.SIGKILL, FROZEN: signal.SIGSTOP, STOPPED: signal.SIGTERM}


def measure(name: str, data_root: Path, rows: Sequence[Row]) -> Iterator[tuple[Row, Figures]]:
    """Cause the event of each row several times in a fresh cluster; the figures of each time."""
    with fresh_cluster(name, data_root) as cluster:
        cluster.start()
        for row in rows:
            for _ in range(_REPEATS):
                seconds = _restart_all(cluster) if row is RESTARTED else _end_leader(cluster, row)
                yield row, Figures(seconds)


def _restart_all(cluster: Cluster) -> float:
    ports = cluster.ports()

    def restart() -> None:
        cluster.kill()
        for port in ports:
            cluster.server(port).launch()

    return uvloop.run(_time_to_next_put(ports, restart))


def _end_leader(cluster: Cluster, row: Row) -> float:
    ports = cluster.ports()
    leader = cluster.server(ports[0])
    if row is FAILOVER:
        seconds = uvloop.run(_time_to_next_put(ports, leader.kill))
    else:
        seconds = uvloop.run(_longest_pause(ports[1], partial(leader.signal, _SIGNALS[row])))
    leader.kill()
    leader.start()
    return seconds


async def _longest_pause(port: int, event: Callable[[], None]) -> float:
    """Start Puts at a fixed rate across the event; the longest time without an acknowledgement."""
    connection = await connect(port)
    times = [time.monotonic()]

    async def put() -> None:
        with suppress(OSError, CallError):
            await call(connection, _PUT, _REQUEST)
            times.append(time.monotonic())

    asyncio.get_running_loop().call_later(_STEADY_SECONDS, event)
    puts = []
    while time.monotonic() < times[0] + _STEADY_SECONDS + _OUTAGE_SECONDS:
        puts.append(asyncio.create_task(put()))
        await asyncio.sleep(_INTERVAL_SECONDS)
    for each in puts:
        each.cancel()
    connection.close()
    return max(after - before for before, after in pairwise([*times, time.monotonic()]))


async def _time_to_next_put(ports: list[int], kill: Callable[[], None]) -> float:
    """Put for a while, kill, and return the seconds until the next Put is acknowledged."""
    client = _RetryingClient(ports)
    try:
        steady = time.monotonic() + _STEADY_SECONDS
        while time.monotonic() < steady:
            await client.put()
        killed = time.monotonic()
        kill()
        await client.put()
        return time.monotonic() - killed
    finally:
        client.close()


class _RetryingClient:
    """Puts through one member until that fails or does not answer, then through the next."""

    def __init__(self, ports: list[int]) -> None:
        self._ports = cycle(ports)
        self._port = next(self._ports)
        self._connections: dict[int, Connection] = {}

    async def put(self) -> None:
        """Put until a member acknowledges it; raises BenchmarkError after half a minute."""
        deadline = time.monotonic() + _DEADLINE_SECONDS
        while time.monotonic() < deadline:
            try:
                async with asyncio.timeout(_ATTEMPT_SECONDS):
                    await self._attempt()
                return
            except (OSError, CallError):  # TimeoutError is an OSError
                self._forget()
                self._port = next(self._ports)
                await asyncio.sleep(_PAUSE_SECONDS)
        raise BenchmarkError(f"no Put was acknowledged in {_DEADLINE_SECONDS:g} s")

    async def _attempt(self) -> None:
        connection = self._connections.get(self._port)
        if connection is None:
            connection = self._connections[self._port] = await connect(self._port)
        await call(connection, _PUT, _REQUEST)

    def _forget(self) -> None:
        connection = self._connections.pop(self._port, None)
        if connection is not None:
            connection.close()

    def close(self) -> None:
        """Close the connections."""
        close_all(list(self._connections.values()))

"""How long calls wait when the leader fails or stops, all members restart, or a minority ails."""

import asyncio
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import cycle, pairwise

import click
import uvloop

from benchmarks import troubles
from benchmarks.closed_loop import close_all
from benchmarks.command import Measurement, only
from benchmarks.connection import Connection, call, connect
from benchmarks.errors import BenchmarkError, CallError
from benchmarks.headers import Method
from benchmarks.messages import framed
from benchmarks.report import Readings
from benchmarks.servers import fresh_cluster
from benchmarks.workloads.put import VALUE
from pykvd.pb import rpc_pb2

_STEADY_SECONDS = 0.5  # of Puts before the kill
_ATTEMPT_SECONDS = 0.1  # then the next member is asked: the resolution of the figure
_PAUSE_SECONDS = 0.005  # before that, so that refusals are not a busy loop
_DEADLINE_SECONDS = 30.0
_INTERVAL_SECONDS = 0.01  # between the starts of two Puts: the resolution of an outage
_AFTER_SECONDS = 1.0  # an answer so long after the event ends the Puts

_PUT = Method("/etcdserverpb.KV/Put", "127.0.0.1")
_REQUEST = framed(rpc_pb2.PutRequest(key=b"failover", value=VALUE))

ROWS = {
    "killed": "leader killed",
    "frozen": "leader frozen",
    "stopped": "graceful leader shutdown",
    "restarted": "all three restarted",
    "failover": "leader killed, for a single client that was connected to it",
}
_SIGNALS = {"killed": signal.SIGKILL, "frozen": signal.SIGSTOP, "stopped": signal.SIGTERM}


@click.command("outages", Measurement, help=__doc__)
@only([*ROWS, *troubles.ROWS])
def command(name: str, rows: list[str]) -> Readings:
    def restart() -> None:
        for server in cluster:
            server.kill()
        for server in cluster:
            server.spawn()

    with fresh_cluster(name) as cluster:
        for row in filter(ROWS.__contains__, rows):
            cluster.start()
            servers = cluster.leader_first()
            leader, ports = servers[0], [each.client_port for each in servers]
            if row in _SIGNALS:
                pause = _longest_pause(ports[1], partial(leader.signal, _SIGNALS[row]))
            else:
                pause = _time_to_next_put(ports, restart if row == "restarted" else leader.kill)
            yield ROWS[row], {"pause of writes, s": uvloop.run(pause)}
            leader.kill()
    for row in filter(troubles.ROWS.__contains__, rows):
        yield troubles.measure(name, row)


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
    while times[-1] < times[0] + _STEADY_SECONDS + _AFTER_SECONDS:
        if time.monotonic() > times[-1] + _DEADLINE_SECONDS:
            raise BenchmarkError(f"no Put was acknowledged in {_DEADLINE_SECONDS:g} s")
        puts.append(asyncio.create_task(put()))
        await asyncio.sleep(_INTERVAL_SECONDS)
    for each in puts:
        each.cancel()
    connection.close()
    return max(after - before for before, after in pairwise(times))


async def _time_to_next_put(ports: list[int], kill: Callable[[], object]) -> float:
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

"""The rows of `outages` in which the leader stays: a broken link, a slow leader, a lost follower.

Both servers get their calls from pykvd's client.
"""

import asyncio
import signal
import time
from collections.abc import Awaitable, Callable
from functools import cache

import uvloop

from benchmarks.servers import Server, fresh_cluster
from benchmarks.slowness import Links
from benchmarks.throttle import throttled
from pykvd.client import AsyncClient, EtcdError

_SLOW_SECONDS = 1.0


class _Calls:
    """Times calls, and counts those that fail."""

    def __init__(self) -> None:
        self.seconds: list[float] = []
        self.failed = 0

    async def one(self, call: Awaitable[object]) -> None:
        begin = time.monotonic()
        try:
            await call
        except EtcdError:
            self.failed += 1
        self.seconds.append(time.monotonic() - begin)

    async def steadily(
        self, call: Callable[[], Awaitable[object]], rate: int, seconds: int
    ) -> None:
        begin = time.monotonic()
        async with asyncio.TaskGroup() as calls:
            for number in range(rate * seconds):
                await asyncio.sleep(begin + number / rate - time.monotonic())
                calls.create_task(self.one(call()))

    async def in_turn(self, servers: list[Server], event: Callable[[], None]) -> None:
        async with AsyncClient([each.url for each in servers]) as client:
            for _ in range(30):
                await client.put("k", "v")
            event()
            end = time.monotonic() + 12
            while time.monotonic() < end:
                await self.one(client.put("k", "v"))
                await asyncio.sleep(0.01)


async def _broken_links(servers: list[Server], links: Links, calls: _Calls) -> None:
    async with AsyncClient(servers[1].url) as client:
        await client.put("k", "v")
        begin = time.monotonic()
        links.is_broken = lambda *_: 0.5 < time.monotonic() - begin < 0.7
        await calls.steadily(lambda: client.put("k", "v"), 100, 2)


async def _starved_leader(servers: list[Server], _links: Links, calls: _Calls) -> None:
    async def read(server: Server) -> None:
        async with AsyncClient(server.url, timeout=3) as client:
            await calls.steadily(lambda: client.get("k"), 100, 8)

    with throttled(servers[:1], 0.05):
        await asyncio.gather(*map(read, servers[1:]))


async def _cut_follower(servers: list[Server], links: Links, calls: _Calls) -> None:
    def cut() -> None:
        has_port = cache(servers[1].has_port)
        links.is_broken = lambda source, target: has_port(target) or has_port(source)

    await calls.in_turn(servers, cut)


async def _frozen_follower(servers: list[Server], _links: Links, calls: _Calls) -> None:
    await calls.in_turn(servers, lambda: servers[1].signal(signal.SIGSTOP))


#: The label, the number of members, and the trouble with its load.
ROWS = {
    "broken-links": ("peer links break for 0.2 s", 3, _broken_links),
    "starved-leader": ("the leader has 5 % of a core", 5, _starved_leader),
    "cut-follower": ("a follower is cut off", 3, _cut_follower),
    "frozen-follower": ("a follower is frozen", 3, _frozen_follower),
}


def measure(name: str, row: str) -> tuple[str, dict[str, float]]:
    """The label and the figures of a row, on a fresh cluster."""
    (label, size, trouble), links, calls = ROWS[row], Links(), _Calls()
    relayed = trouble in (_broken_links, _cut_follower)
    with fresh_cluster(name, size, relayed=relayed) as cluster, links.relaying(cluster.relays):
        cluster.start()
        uvloop.run(trouble(cluster.leader_first(), links, calls))
    return label, {
        "longest call, s": max(calls.seconds),
        "calls of over a second": sum(each > _SLOW_SECONDS for each in calls.seconds),
        "failed calls": calls.failed,
    }

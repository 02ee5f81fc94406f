"""Members that are restarted or killed while clients write through the others."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING

from pykvd import AsyncClient
from pykvd.pb import rpc_pb2
from tests.harness import wait_until
from tests.harness.methods import RANGE
from tests.integration.cluster.cluster import Cluster, Member, clustered

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable

WRITERS = 24


async def write(client: AsyncClient, key: str, stop: asyncio.Event) -> int:
    """Put a key again and again; returns how often."""
    count = 0
    while not stop.is_set():
        await client.put(key, str(count))
        count += 1
    return count


@contextlib.asynccontextmanager
async def written(members: Iterable[Member]) -> AsyncIterator[None]:
    """Write through these members meanwhile; no write may fail or count twice."""
    async with AsyncClient([member.endpoint for member in members]) as client:
        stop = asyncio.Event()
        keys = [f"key-{number}" for number in range(WRITERS)]
        writes = asyncio.gather(*(write(client, key, stop) for key in keys))
        try:
            yield
        finally:
            stop.set()
            counts = await writes
        versions = [found.version for key in keys if (found := await client.get(key))]
        assert versions == counts


async def restart_under_writes(cluster: Cluster) -> None:
    async with written(cluster):
        for _ in cluster:
            leader = await asyncio.to_thread(cluster.leader)
            await asyncio.to_thread(leader.stop)
            await asyncio.to_thread(leader.start)


async def kill_under_writes(cluster: Cluster) -> None:
    leader = await asyncio.to_thread(cluster.leader)
    followers = [member for member in cluster if member is not leader]
    async with written(followers):
        await asyncio.to_thread(written_once, followers)
        leader.kill()
        await asyncio.to_thread(cluster.leader)


def written_once(members: Iterable[Member]) -> None:
    """Wait until all keys of the writers are there."""
    request = rpc_pb2.RangeRequest(key=b"key-", range_end=b"key.", count_only=True)
    for member in members:
        wait_until(lambda m=member: m.call(RANGE, request).count == WRITERS, "the first writes")


def test_no_write_fails_or_counts_twice_during_a_rolling_restart() -> None:
    with clustered() as cluster:
        cluster.start()
        asyncio.run(restart_under_writes(cluster))


def test_writes_through_followers_survive_a_killed_leader() -> None:
    """Proposals in flight to the leader go to the next one, unless the log has them."""
    with clustered() as cluster:
        cluster.start()
        asyncio.run(kill_under_writes(cluster))

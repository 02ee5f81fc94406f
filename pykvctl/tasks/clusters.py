"""Calls that `migrate-from` makes to both the source and the destination."""

import asyncio
from collections.abc import Iterable
from itertools import islice

from pykvctl.errors import CommandError
from pykvd.client import AsyncClient
from pykvd.client.errors import Compacted
from pykvd.client.history.restores import restores
from pykvd.common.etcd.methods import LEASE_TIME_TO_LIVE, Method, Req, Resp
from pykvd.pb import rpc_pb2 as rpc

#: The most lease requests that are in flight at once.
WINDOW = 64
#: The timeout, in seconds, of a call whose work grows with the size of the store.
LONG_S = 600.0
#: How many times a cluster is asked for its Raft index. Behind a load balancer, one status can come
#: from a member that lags.
INDEX_TRIES = 5


async def call(
    client: AsyncClient, method: Method[Req, Resp], request: Req, seconds: float | None = None
) -> Resp:
    """Call a gRPC method for which `AsyncClient` has no public function."""
    return await client._runner.run(client._engine.call(method, request, seconds))


async def revision_of(client: AsyncClient) -> int:
    """Return the cluster's newest revision, by a linearizable read on each endpoint.

    The client rotates through its endpoints. Each is asked because hashes and lists of leases come
    from a member's own state, which is current after a linearizable read.
    """
    return max([(await client.range("\0")).revision for _ in client.endpoints])


async def check_distinct(source: AsyncClient, copy: AsyncClient) -> None:
    """Raise CommandError if both clients reach one cluster, by whatever addresses or proxies."""
    if await _share_a_cluster(source, copy):
        raise CommandError(
            "source and destination are the same cluster\n"
            f"source: {','.join(source.endpoints)} (the command's argument)\n"
            f"destination: {','.join(copy.endpoints)} (--endpoints, ETCDCTL_ENDPOINTS or the "
            "default)\nway out: name only the new cluster as the destination"
        )


async def _share_a_cluster(source: AsyncClient, copy: AsyncClient) -> bool:
    """Whether both clients reach one cluster, judged by cluster IDs and Raft log lengths.

    Two clusters can have the same ID and the same data, but they do not share a Raft log.
    """
    theirs = await _cluster_ids(source)
    ours = await _cluster_ids(copy)
    if theirs.isdisjoint(ours):
        return False
    if theirs != ours:
        # The two lists of endpoints share a cluster ID, but not all IDs, so one list names members
        # of both clusters.
        return True
    if not await _logs_are_level(source, copy):
        return False
    # Equal Raft indexes suggest that both clients reach the same cluster, but two idle clusters may
    # match by chance. So list the alarms through one client, which adds a Raft entry without
    # changing data, and see whether the indexes still match.
    await copy.maintenance.alarms()
    return await _logs_are_level(source, copy)


async def _cluster_ids(client: AsyncClient) -> set[int]:
    """Return the cluster IDs of all endpoints, to which the client sends calls in rotation."""
    return {(await client.maintenance.status()).cluster_id for _ in client.endpoints}


async def _logs_are_level(one: AsyncClient, other: AsyncClient) -> bool:
    return await _has_reached(one, other) and await _has_reached(other, one)


async def _has_reached(client: AsyncClient, other: AsyncClient) -> bool:
    """Whether the Raft index of `client`'s cluster reaches the present index of `other`'s."""
    index = await _log_index(other)
    for _ in range(INDEX_TRIES):
        if await _log_index(client) >= index:
            return True
    return False


async def _log_index(client: AsyncClient) -> int:
    # A linearizable read on each endpoint makes lagging members catch up first.
    await revision_of(client)
    return (await client.maintenance.status()).raft_index


async def oldest_revision(client: AsyncClient, low: int, high: int) -> int:
    """The oldest revision from `low` on that is not compacted; above `high` if there is none.

    Only HashKV and a cancelled watch name it, and both can cost a scan of the whole store.
    """

    async def is_readable(revision: int) -> bool:
        try:
            await client.range("\0", revision=revision)
        except Compacted:
            return False
        return True

    if await is_readable(low):
        return low
    # The binary search assumes that all revisions after a readable one are readable. But a restore
    # jumps from its backup's revision to a far higher one, and the revisions between cannot be
    # read. So if a backup's revision is readable, search only up to it.
    for restore in await client._runner.run(restores(client._engine, b"", None)):
        if await is_readable(restore.backup_revision):
            high = min(high, restore.backup_revision)
    high += 1
    while high - low > 1:
        middle = (low + high) // 2
        low, high = (low, middle) if await is_readable(middle) else (middle, high)
    return high


async def granted_ttls(client: AsyncClient, lease_ids: Iterable[int]) -> dict[int, int]:
    """The TTL that each of these leases was granted with, if it still exists."""
    ttls: dict[int, int] = {}
    remaining = iter(lease_ids)
    while some := list(islice(remaining, WINDOW)):
        requests = (rpc.LeaseTimeToLiveRequest(ID=each) for each in some)
        responses = await asyncio.gather(*(call(client, LEASE_TIME_TO_LIVE, r) for r in requests))
        ttls |= {each.ID: each.grantedTTL for each in responses if each.grantedTTL}
    return ttls

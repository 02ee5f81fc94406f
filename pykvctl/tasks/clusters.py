"""Calls that `migrate-from` makes to both the source and the destination."""

import asyncio
from collections.abc import Iterable
from itertools import islice

from pykvd.client import AsyncClient
from pykvd.client.errors import Compacted
from pykvd.common.etcd.methods import LEASE_TIME_TO_LIVE, Method, Req, Resp
from pykvd.pb import rpc_pb2 as rpc

#: Concurrent calls about leases.
WINDOW = 64
#: Seconds for a call whose work grows with the store.
LONG_S = 600.0


async def call(
    client: AsyncClient, method: Method[Req, Resp], request: Req, seconds: float | None = None
) -> Resp:
    """Call a method for which the client has no function."""
    return await client._runner.run(client._engine.call(method, request, seconds))


async def revision_of(client: AsyncClient) -> int:
    """The newest revision.

    The endpoints take turns, and each is asked: hashes and lists of leases come from a member's own
    state, which is current after a linearizable read.
    """
    return max([(await client.range("\0")).revision for _ in client.endpoints])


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
        answers = await asyncio.gather(*(call(client, LEASE_TIME_TO_LIVE, r) for r in requests))
        ttls |= {each.ID: each.grantedTTL for each in answers if each.grantedTTL}
    return ttls

"""Lets time pass at once for a server's leases, which also time TTLs and the delays of queues."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from pykvd.client.runtime.kept_leases import kept_leases

if TYPE_CHECKING:
    from pykvd.cluster.node.leader.leases import LeaseKeeper
    from pykvd.store.lessor import Lessor

POLL_S: Final = 0.001


async def advance_leases(lessor: Lessor, keeper: LeaseKeeper, seconds: float) -> None:
    """Take `seconds` off each lease that is not kept alive, and wait until the expired are gone."""
    if not lessor.primary:
        raise RuntimeError("only the leader times leases: call cluster.leader().advance()")
    now = asyncio.get_running_loop().time()
    ended = lessor.advance(seconds, now, spare=kept_leases())
    while any(lessor.leases.get(lease.id) is lease for lease in ended):
        if not lessor.primary:
            raise RuntimeError("the member lost its leadership before the leases had expired")
        await keeper.expire_all()
        await asyncio.sleep(POLL_S)

"""Renewals that the leader can answer from memory, for its own clients and those of followers."""

import asyncio
import json
from collections import deque
from contextlib import suppress
from typing import NamedTuple

from pykvd.api.v3.access import Caller
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import CALLS_AT_ONCE, Peers
from pykvd.cluster.node.read.local_reads import LocalReads
from pykvd.cluster.node.read.reads import BATCH_DELAY_MAX_S
from pykvd.common.etcd.errors import RpcError
from pykvd.common.tasks import Tasks
from pykvd.store.apply.applier import Applier
from pykvd.store.auth.identity import Identity

#: The peer call: a JSON list of lease ids with their callers; the response has a TTL or null each.
RENEW_BATCH = "lease-renew-batch"


class _Queued(NamedTuple):
    lease_id: int
    caller: Caller
    ttl: asyncio.Future[int | None]


class Renewals:
    """A result is the new TTL, or None for a renewal that needs a request of its own.

    That request may wait for the log or for a leader, and it reports errors. A batch never waits at
    the leader, so no renewal delays another.
    """

    def __init__(
        self, local: LocalMember, applier: Applier, peers: Peers, reads: LocalReads
    ) -> None:
        self._local = local
        self._applier = applier
        self._peers = peers
        self._reads = reads
        self._loop = asyncio.get_running_loop()
        self._queue: deque[_Queued] = deque()
        self._tasks = Tasks()
        self._next_batch: asyncio.Handle | None = None
        peers.serve(RENEW_BATCH, self._answer)

    def renew_here(self, lease_id: int) -> int | None:
        """Renew a lease, if this member leads and nothing has to be confirmed or written first."""
        lessor, now = self._applier.lessor, self._loop.time()
        lease = lessor.leases.get(lease_id) if self._local.renews_leases(now) else None
        if lease is None or lease.recorded or lessor.frozen or self._local.covers_renewal:
            return None
        return lessor.renew(lease_id, now)

    async def forward(self, lease_id: int, caller: Caller) -> int | None:
        """Have another member that leads do the same. Renewals during a request share the next."""
        if not self._local.leader or self._local.is_leader:
            return None
        ttl: asyncio.Future[int | None] = self._loop.create_future()
        self._queue.append(_Queued(lease_id, caller, ttl))
        if self._next_batch is None:
            self._next_batch = self._loop.call_soon(self._start_batch)
        return await ttl

    def _start_batch(self) -> None:
        if self._next_batch is not None:
            self._next_batch.cancel()
            self._next_batch = None
        if self._queue:
            batch = [self._queue.popleft() for _ in range(min(len(self._queue), CALLS_AT_ONCE))]
            self._tasks.start(self._send([each for each in batch if not each.ttl.done()]))
            self._next_batch = self._loop.call_later(BATCH_DELAY_MAX_S, self._start_batch)

    async def _send(self, batch: list[_Queued]) -> None:
        ttls: list[int | None] = [None] * len(batch)
        try:
            request = json.dumps([(each.lease_id, each.caller) for each in batch]).encode()
            with suppress(RpcError):  # also from releases before 0.10.0, which lack this call
                if response := await self._peers.try_at_leader(RENEW_BATCH, request):
                    ttls = json.loads(response)
        finally:
            for each, ttl in zip(batch, ttls, strict=True):
                if not each.ttl.done():
                    each.ttl.set_result(ttl)
        self._start_batch()

    async def _answer(self, request: bytes) -> bytes:
        ttls = [
            self.renew_here(lease_id) if self._may(caller and Identity(*caller), lease_id) else None
            for lease_id, caller in json.loads(request)
        ]
        return json.dumps(ttls).encode()

    def _may(self, caller: Caller, lease_id: int) -> bool:
        """Check the permission again: the follower may lag, and not know the lease's keys."""
        auth = self._applier.auth
        if caller is None:
            return not auth.enabled
        if caller.revision != auth.revision or not self._reads.is_caught_up:
            return False
        try:
            self._applier.permissions.check_lease_writes(caller, lease_id)
        except RpcError:
            return False
        return True

"""Lease renewals that the leader serves from memory, whichever member the client has called.

A follower sends many renewals to the leader in one request, and the leader checks their
permissions. The leader declines each renewal that it cannot grant at once, and the follower then
sends that renewal again in a separate request.
"""

import asyncio
from collections import deque
from contextlib import suppress
from struct import Struct
from typing import Final, NamedTuple

from pykvd.api.v3.access import Caller
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import CALLS_AT_ONCE, Peers
from pykvd.cluster.node.read.local_reads import LocalReads
from pykvd.cluster.node.read.reads import BATCH_DELAY_MAX_S
from pykvd.common.etcd.errors import RpcError
from pykvd.common.tasks import Tasks
from pykvd.store.apply.applier import Applier
from pykvd.store.auth.identity import Identity

#: The call by which a follower asks the leader to renew a batch of leases. The request has each
#: lease's id and the user who renews it; the response has a TTL for each lease.
RENEW_BATCH: Final = "lease-renew-batch"
_INT64: Final = Struct(">q")
#: _NOBODY stands for the caller while auth is off. _DECLINED replaces the TTL of a renewal that the
#: leader could not serve in a batch.
_NOBODY: Final = Identity("", 0)
_DECLINED: Final = -1


class _Queued(NamedTuple):
    request: bytes
    ttl: asyncio.Future[int | None]


class Renewals:
    """The fast path of lease renewals: in memory on the leader, in batches from a follower.

    A result is the new TTL, or None for a renewal that needs a request of its own. That request may
    wait for the log or for a leader, and it reports errors. A batch never waits at the leader, so
    no renewal delays another.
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
        self._stopped = False
        peers.serve(RENEW_BATCH, self._serve_batch)

    def renew_here(self, lease_id: int) -> int | None:
        """Renew a lease in memory, if this member leads and needs no quorum check or disk write."""
        lessor = self._applier.lessor
        now = self._loop.time()
        lease = lessor.leases.get(lease_id) if self._local.renews_leases(now) else None
        if lease is None or lease.recorded or lessor.frozen or self._local.covers_renewal:
            self.extend_on_arrival(lease_id)
            return None
        return lessor.renew(lease_id, now)

    def extend_on_arrival(self, lease_id: int) -> None:
        """On the leader, restart the clock of a lease whose renewal has to wait.

        The renewal has come in time, so the lease must not expire during a wait for the followers.
        Only the response promises anything to the client.
        """
        lessor = self._applier.lessor
        if lessor.primary:
            lessor.extend(lease_id, self._loop.time())

    async def forward(self, lease_id: int, caller: Caller) -> int | None:
        """Ask the leader, if it is another member, to renew a lease from its memory.

        Renewals that arrive while a batch is in flight share the next batch.
        """
        if self._stopped or not self._local.leader or self._local.is_leader:
            return None
        ttl: asyncio.Future[int | None] = self._loop.create_future()
        self._queue.append(_Queued(_INT64.pack(lease_id) + (caller or _NOBODY).encode(), ttl))
        if self._next_batch is None:
            self._next_batch = self._loop.call_soon(self._start_batch)
        return await ttl

    def stop(self) -> None:
        """End the requests to the leader."""
        self._stopped = True
        self._queue.clear()
        self._tasks.cancel()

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
            request = b"".join([each.request for each in batch])
            # After any error each renewal is sent on its own.
            with suppress(RpcError):
                if response := await self._peers.try_at_leader(RENEW_BATCH, request):
                    ttls = [None if n == _DECLINED else n for (n,) in _INT64.iter_unpack(response)]
        finally:
            for each, ttl in zip(batch, ttls, strict=True):
                if not each.ttl.done():
                    each.ttl.set_result(ttl)
        self._start_batch()

    async def _serve_batch(self, request: bytes) -> bytes:
        ttls = []
        offset = 0
        while offset < len(request):
            (lease_id,) = _INT64.unpack_from(request, offset)
            caller, offset = Identity.decode(request, offset + _INT64.size)
            ttl = self.renew_here(lease_id) if self._may_renew(caller, lease_id) else None
            ttls.append(_INT64.pack(_DECLINED if ttl is None else ttl))
        return b"".join(ttls)

    def _may_renew(self, caller: Identity, lease_id: int) -> bool:
        """Whether the caller, as the follower identified it, may write the lease's keys."""
        auth = self._applier.auth
        if caller == _NOBODY:
            return not auth.enabled
        if caller.revision != auth.revision or not self._reads.is_caught_up:
            return False
        try:
            self._applier.permissions.check_lease_writes(caller, lease_id)
        except RpcError:
            return False
        return True

"""The common part of locks and elections: keys below a name, of which the oldest wins.

A contender's key is `<name>/<its lease in hexadecimal>`; it lives as long as the lease. The owner
of the key with the lowest create revision holds the name, and that revision is the fencing token: a
key that was lost and made again has a higher one. Each contender waits only for the deletion of its
predecessor, so that a release wakes only the next contender.

etcd's own client library makes the same keys, so its clients compete for the same locks.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import dataclass

from pykvd.api.v3.local import LocalClient
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import RpcError
from pykvd.common.etcd.lock_txns import created, entered, entering, leaving
from pykvd.common.tasks import shield
from pykvd.pb import kv_pb2 as kvpb
from pykvd.pb import rpc_pb2 as rpc

Holder = tuple[rpc.ResponseHeader, kvpb.KeyValue]

#: TTL in seconds of the lease that is granted when the client gives none.
LEASE_TTL_S = 60


@dataclass(frozen=True)
class Contender:
    """The key with which a client competes for a lock; `revision` is its create revision."""

    key: bytes
    revision: int
    lease: int
    value: bytes
    header: rpc.ResponseHeader
    is_new: bool
    """Whether this call made the key; the lease may have had one before."""
    holds: bool
    """Whether the contender already held the lock when it entered."""


class LockRecipe:
    """The lock or election of one name, for one caller. All methods raise RpcError."""

    def __init__(self, client: LocalClient, name: bytes) -> None:
        self._client = client
        self._prefix = name + b"/"
        # The byte "0" follows "/", so this range end covers all keys below the name.
        self._end = name + b"0"

    async def own_lease(self, lease: int) -> int:
        """Return `lease`, or grant a new one if it is 0; the client has to keep it alive."""
        if lease:
            return lease
        request = rpc.LeaseGrantRequest(TTL=LEASE_TTL_S)
        return (
            await self._client.call(methods.LEASE_GRANT.path, request, rpc.LeaseGrantResponse)
        ).ID

    async def enter(self, lease: int, value: bytes = b"") -> Contender:
        """Create or find this lease's key for the lock; a cancelled call deletes a new key."""
        key = self._prefix + f"{lease:x}".encode()
        entering = asyncio.ensure_future(self._enter(key, lease, value))
        try:
            return await shield(entering)
        except asyncio.CancelledError:
            contender = await entering
            if contender.is_new:
                await self._give_up(contender)
            raise

    async def _enter(self, key: bytes, lease: int, value: bytes) -> Contender:
        response = await self._txn(entering(key, lease, value, self._oldest()))
        revision, holds = entered(response)
        if not response.succeeded:
            value = response.responses[0].response_range.kvs[0].value
        return Contender(key, revision, lease, value, response.header, response.succeeded, holds)

    async def leave(self, key: bytes, revision: int) -> rpc.ResponseHeader:
        """Delete a contender's key, unless it has been created anew since."""
        response = await self._txn(leaving(key, revision))
        return response.header

    async def win(self, contender: Contender) -> rpc.ResponseHeader | None:
        """Wait until the contender holds the lock; return None if its key or lease ends first.

        Returns the header of the read that found the key to be the oldest: its revision rises from
        holder to holder. If the wait fails or is cancelled the key is deleted.
        """
        if contender.holds:
            return contender.header
        try:
            while (ahead := await self._next_ahead(contender.revision)) is not None:
                await self._deleted(*ahead)
            return await self._confirm(contender)
        except BaseException:
            await self._give_up(contender)
            raise

    async def _give_up(self, contender: Contender) -> None:
        try:
            await self.leave(contender.key, contender.revision)
        except RpcError:
            # Ignore a failure to delete the contender's lock key: the key vanishes with its lease,
            # and the caller should see the error that made it give up the lock.
            return

    async def _confirm(self, contender: Contender) -> rpc.ResponseHeader | None:
        """Return a header if the contender's key still exists and its lease has time left.

        An expired lease and its keys stay until its revocation is committed.
        """
        response = await self._txn(
            rpc.TxnRequest(compare=[created(contender.key, contender.revision)])
        )
        if not response.succeeded:
            return None
        request = rpc.LeaseTimeToLiveRequest(ID=contender.lease)
        lease = await self._client.call(
            methods.LEASE_TIME_TO_LIVE.path, request, rpc.LeaseTimeToLiveResponse
        )
        return response.header if lease.TTL >= 0 else None

    async def _next_ahead(self, revision: int) -> tuple[bytes, int] | None:
        """Return the key of the contender ahead of `revision`, and the revision of that read."""
        request = self._oldest()
        request.sort_order = rpc.RangeRequest.DESCEND
        request.max_create_revision = revision - 1
        response = await self._client.call(methods.RANGE.path, request, rpc.RangeResponse)
        return (response.kvs[0].key, response.header.revision) if response.kvs else None

    async def _deleted(self, key: bytes, revision: int) -> None:
        """Wait until a key that existed at `revision` is deleted, or may have been."""
        request = rpc.WatchCreateRequest(
            key=key, start_revision=revision + 1, filters=[rpc.WatchCreateRequest.NOPUT]
        )
        async with self._client.watch(request) as responses:
            # A response without events means that a compaction removed them; the caller then reads
            # the contenders again.
            await anext(responses)

    async def holder(self) -> rpc.RangeResponse:
        """Read the key and value of the lock's holder, which is the oldest contender, if any."""
        return await self._client.call(methods.RANGE.path, self._oldest(), rpc.RangeResponse)

    async def holders(self) -> AsyncGenerator[Holder, None]:
        """Yield the holder, each new value of its key, and its successors.

        A compaction while we lag behind may skip intermediate values, but never the last.
        """
        while True:
            found = await self.holder()
            header = found.header
            leader = found.kvs[0] if found.kvs else None
            if leader is None:
                leader = await self._first_entry(header)
            if leader is not None:
                yield header, leader
                async with aclosing(self._values(leader.key, header)) as values:
                    async for value in values:
                        yield value

    async def _first_entry(self, header: rpc.ResponseHeader) -> kvpb.KeyValue | None:
        """Wait for the first contender's key after `header`; advance `header` to its revision."""
        request = rpc.WatchCreateRequest(
            key=self._prefix,
            range_end=self._end,
            start_revision=header.revision + 1,
            filters=[rpc.WatchCreateRequest.NODELETE],
        )
        async with self._client.watch(request) as responses:
            async for response in responses:
                if response.compact_revision:
                    return None
                if response.events:
                    header.revision = response.events[0].kv.mod_revision
                    return response.events[0].kv
        return None

    async def _values(self, key: bytes, seen: rpc.ResponseHeader) -> AsyncGenerator[Holder, None]:
        """Yield the changes of `key` after `seen`, until it is deleted."""
        request = rpc.WatchCreateRequest(key=key, start_revision=seen.revision + 1)
        async with self._client.watch(request) as responses:
            async for response in responses:
                if response.compact_revision:
                    return
                for event in response.events:
                    if event.type == kvpb.Event.DELETE:
                        return
                    response.header.revision = event.kv.mod_revision
                    yield response.header, event.kv

    def _oldest(self) -> rpc.RangeRequest:
        return rpc.RangeRequest(
            key=self._prefix,
            range_end=self._end,
            sort_order=rpc.RangeRequest.ASCEND,
            sort_target=rpc.RangeRequest.CREATE,
            limit=1,
        )

    async def write(
        self, key: bytes, revision: int, lease: int, value: bytes
    ) -> rpc.ResponseHeader | None:
        """Change the value of a contender's key; None if the key was deleted or replaced."""
        put = rpc.PutRequest(key=key, value=value, lease=lease)
        response = await self._txn(
            rpc.TxnRequest(
                compare=[created(key, revision)],
                success=[rpc.RequestOp(request_put=put)],
            )
        )
        return response.header if response.succeeded else None

    async def _txn(self, request: rpc.TxnRequest) -> rpc.TxnResponse:
        return await self._client.call(methods.TXN.path, request, rpc.TxnResponse)

"""The two ways in which `migrate-from` applies the source's changes to the destination."""

import asyncio
import secrets
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import groupby
from typing import TYPE_CHECKING

from pykvctl.errors import CommandError
from pykvctl.tasks.clusters import LONG_S, WINDOW, call
from pykvd.client import AsyncClient, EtcdError, Event, errors, txn
from pykvd.client.txn import Operation
from pykvd.common.etcd import methods
from pykvd.common.etcd.methods import LEASE_REVOKE, LEASE_TIME_TO_LIVE, STORE_REVISION, Method
from pykvd.pb import kv_pb2
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.migration_pb2 import Changes, FillRequest, FillResponse

if TYPE_CHECKING:
    from pykvd.client.aio.lease import Lease

FILL = Method(methods.MIGRATION_FILL, FillRequest, FillResponse)
#: The most bytes of changes in one Fill request, because larger log entries delay heartbeats.
PART_BYTES = 1 << 20
#: Seconds between two searches for leases to renew; etcd's shortest TTL is 2 seconds.
RENEWAL_S = 0.5


@dataclass
class ChangeBatch:
    """A batch of the source cluster's changes, to apply in the order of this class's fields.

    It corresponds to `migration_pb2.Changes`.
    """

    grants: dict[int, int] = field(default_factory=dict)
    """TTLs by lease."""
    events: list[Event] = field(default_factory=list)
    revokes: set[int] = field(default_factory=set)
    compact_revision: int = 0


class FilledDestination:
    """Copies a source cluster's changes to a pykvd through Fill, its gRPC method for migrations.

    Such a destination freezes its leases, and takes revisions of any size.
    """

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._session = 0
        self._part_bytes = PART_BYTES

    async def begin(self, revision: int) -> None:
        """Begin the migration under a new session ID, so that late requests of old runs fail."""
        self._session = secrets.randbits(64)
        response = await self._fill(FillRequest(action=FillRequest.BEGIN, revision=revision))
        self._part_bytes = min(PART_BYTES, response.max_data_bytes)

    async def apply(self, batch: ChangeBatch, revision: int) -> None:
        """Apply changes to a destination that must be at `revision`."""
        data = Changes(
            grants=[rpc.LeaseGrantRequest(ID=each, TTL=ttl) for each, ttl in batch.grants.items()],
            events=map(_event_message, batch.events),
            revokes=batch.revokes,
            compact_revision=batch.compact_revision,
        ).SerializeToString()
        for offset in range(0, len(data), self._part_bytes):
            end = offset + self._part_bytes
            request = FillRequest(action=FillRequest.REPEAT, revision=revision, offset=offset)
            request.data = data[offset:end]
            request.more = end < len(data)
            await self._fill(request)

    async def restart_leases(self) -> None:
        """Do nothing: this destination itself resets all lease TTLs when the migration ends."""

    async def finish(self, revision: int) -> None:
        """End the migration, so that the destination's leases can expire again."""
        await self._fill(FillRequest(action=FillRequest.FINISH, revision=revision))

    async def _fill(self, request: FillRequest) -> FillResponse:
        request.session = self._session
        # A large batch of changes is split over several Fill requests, and may take long to apply,
        # so the requests after its first get the long timeout. A batch that fits in one request is
        # applied within the default timeout.
        return await call(self._client, FILL, request, LONG_S if request.offset else None)


def _event_message(event: Event) -> kv_pb2.Event:
    kv = event.kv
    pair = kv_pb2.KeyValue(key=kv.key, value=kv.value, lease=kv.lease, mod_revision=kv.mod_revision)
    return kv_pb2.Event(type=kv_pb2.Event.DELETE if event.deleted else kv_pb2.Event.PUT, kv=pair)


class PlainDestination:
    """Writes a migration to etcd or an older pykvd, as one transaction for each revision.

    A transaction has at most `ops_max` operations. The destination's leases only live while `renew`
    runs. If it `compares`, a transaction requires the revision before it. etcd takes that as true,
    so another writer is noticed right after its first change.
    """

    def __init__(self, client: AsyncClient, ops_max: int, *, compares: bool) -> None:
        self._client = client
        self._ops_max = ops_max
        self._renewed: dict[int, Lease] = {}
        self._compares = compares

    async def begin(self, _revision: int) -> None:
        """Do nothing, because this kind of destination cannot freeze its leases."""

    async def renew(self) -> None:
        """Keep all leases alive until cancelled, also while either side cannot be reached."""
        while True:
            # Ignore failed renewals and try again; the `Replicator` reports an unreachable
            # destination.
            with suppress(EtcdError):
                present = await self._client.leases()
                alive = {each for each, lease in self._renewed.items() if lease.alive}
                self._renewed = {each: self._renewed[each] for each in alive}
                await self._adopt_all([each for each in present if each not in alive])
            await asyncio.sleep(RENEWAL_S)

    async def restart_leases(self) -> None:
        """Give each lease its whole TTL, which the source may just have promised to its holder."""
        await self._adopt_all(await self._client.leases())

    async def _adopt_all(self, lease_ids: list[int]) -> None:
        for start in range(0, len(lease_ids), WINDOW):
            await asyncio.gather(*map(self._adopt, lease_ids[start : start + WINDOW]))

    async def _adopt(self, lease_id: int) -> None:
        with suppress(errors.LeaseNotFound):
            lease = await self._client.existing_lease(lease_id)
            await lease.refresh()
            lease.keep_alive()
            self._renewed[lease_id] = lease

    async def apply(self, batch: ChangeBatch, _revision: int) -> None:
        """Apply a batch of changes; raises MovedOnError if a change gets another revision."""
        grants = list(batch.grants.items())
        for start in range(0, len(grants), WINDOW):
            await asyncio.gather(*(self._grant(*each) for each in grants[start : start + WINDOW]))
        for own, events in groupby(batch.events, lambda event: event.revision):
            if await self._write(list(events)) != own:
                raise MovedOnError(own)
        for lease_id in batch.revokes:
            with suppress(errors.LeaseNotFound):
                lease = await self._client.existing_lease(lease_id)
                if not (await lease.info(keys=True)).keys:
                    await lease.revoke()
        if batch.compact_revision:
            with suppress(errors.Compacted):
                await self._client.compact(batch.compact_revision)

    async def finish(self, _revision: int) -> None:
        """Do nothing, because this kind of destination has no frozen leases to release."""

    async def _grant(self, lease_id: int, ttl: int) -> None:
        with suppress(errors.LeaseExists):
            self._renewed[lease_id] = await self._client.lease(ttl, id=lease_id)
            self._renewed[lease_id].keep_alive()

    async def _write(self, events: list[Event]) -> int:
        """Apply the changes of one revision; returns the revision that they got, 0 for none."""
        revision = events[0].revision
        operations = [_operation(event) for event in events]
        if len(operations) > self._ops_max:
            if ended := await self._revoke_for(events):
                return ended
            operations = await self._joined(events)
        conditions = [_store_is_at(revision - 1)] if self._compares else []
        try:
            done = await self._client.txn().when(*conditions).then(*operations).commit()
        except errors.LeaseNotFound:
            # A lease has expired at the destination. Raise a retryable error, because the next
            # attempt grants the lease again. That fails only if the expiry has deleted keys, which
            # puts the destination's revisions out of step with the source's.
            raise errors.Unavailable("a lease has expired at the destination") from None
        except (errors.NoSpace, errors.TooManyRequests):
            raise
        except (errors.RequestTooLarge, errors.TooManyOps, errors.ResourceExhausted) as error:
            raise CommandError(
                f"revision {revision} is too large for the destination ({error}): raise its "
                "--max-request-bytes or --max-txn-ops"
            ) from None
        return done.revision if done.succeeded else 0

    async def _revoke_for(self, events: list[Event]) -> int:
        """If the events delete exactly the keys of one lease, replay them by revoking it.

        Returns the revision of the revocation, or 0 if the events are of another kind.
        """
        first = await self._client.range(events[0].key)
        if not (first.kvs and first[0].lease and all(event.deleted for event in events)):
            return 0
        request = rpc.LeaseTimeToLiveRequest(ID=first[0].lease, keys=True)
        lease = await call(self._client, LEASE_TIME_TO_LIVE, request)
        if sorted(lease.keys) != [event.key for event in events]:
            return 0
        ended = await call(self._client, LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=lease.ID), LONG_S)
        # The lease was revoked only to delete its keys in one revision. Grant it again, because at
        # the source it may still exist and get new keys later.
        await self._grant(lease.ID, lease.grantedTTL)
        return ended.header.revision

    async def _joined(self, events: Sequence[Event]) -> list[Operation]:
        """Merge neighbouring deletions into ranges, to need fewer operations."""
        puts = [event.key for event in events if not event.deleted]
        operations: list[Operation] = []
        for deleted, group in groupby(events, key=lambda event: event.deleted):
            if deleted:
                operations += await self._deletions([event.key for event in group], puts)
            else:
                operations += map(_operation, group)
        if len(operations) > self._ops_max:
            raise CommandError(
                f"revision {events[0].revision} has {len(operations)} changes: raise --max-txn-ops "
                "here and at the destination"
            )
        return operations

    async def _deletions(self, keys: list[bytes], puts: list[bytes]) -> list[Operation]:
        """Delete keys in this order, as ranges where nothing else is between them."""
        if len(keys) == 1:
            return [txn.delete(keys[0])]
        end = keys[-1] + b"\0"
        may_join = keys == sorted(keys) and not any(keys[0] <= put < end for put in puts)
        if may_join and await self._client.count(keys[0], end) == len(keys):
            return [txn.delete(keys[0], end)]
        middle = len(keys) // 2
        return await self._deletions(keys[:middle], puts) + await self._deletions(
            keys[middle:], puts
        )


class MovedOnError(Exception):
    """Something else has changed the destination, so a change cannot keep its `revision`."""

    def __init__(self, revision: int) -> None:
        super().__init__(f"revision {revision} cannot be kept")
        self.revision = revision


def _store_is_at(revision: int) -> rpc.Compare:
    """The condition that the store is at a revision."""
    return rpc.Compare(
        key=b"\0",
        # STORE_REVISION is pykvd's own compare target, which protobuf's open enum accepts.
        target=STORE_REVISION,  # type: ignore[arg-type]
        result=rpc.Compare.EQUAL,
        mod_revision=revision,
    )


def _operation(event: Event) -> Operation:
    if event.deleted:
        return txn.delete(event.key)
    return txn.put(event.key, event.value, lease=event.kv.lease or None)

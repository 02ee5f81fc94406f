"""Repeats the changes of one cluster in another at their own revisions.

The destination holds the same history up to some revision, for instance because it was restored
from a snapshot. Each later revision of the source becomes one transaction there that depends on the
destination being at the revision before: a change that cannot keep its revision is refused. etcd
does not know that condition (`methods.STORE_REVISION`), so there one transaction waits for the
other, and a foreign change is noticed right behind it.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import groupby
from typing import TYPE_CHECKING

from pykvctl.errors import CommandError
from pykvd.client import AsyncClient, Event, txn
from pykvd.client.errors import Compacted, LeaseExists, LeaseNotFound
from pykvd.client.txn import Operation
from pykvd.methods import STORE_REVISION
from pykvd.pb import rpc_pb2 as rpc
from pykvd.shield import shield

if TYPE_CHECKING:
    from pykvd.client.aio.lease import Lease

#: Concurrent transactions, if each can check that it is its turn.
WINDOW = 64
#: Seconds to wait for an event that has come already.
AT_ONCE = 1e-6
#: A copy is level when it has got within this time to where the source was.
LEVEL_S = 1.0
#: Seconds between looks at the leases.
LEASES_S = 1.0
#: For a lease whose source is gone already; the deletion of its keys follows.
SHORT_TTL = 60

Tell = Callable[[str], object]


class Follower:
    """Keeps `destination` at the revision of `source`. A transaction has `ops_max` operations."""

    def __init__(
        self, source: AsyncClient, destination: AsyncClient, ops_max: int, tell: Tell
    ) -> None:
        self._source = source
        self._destination = destination
        self._ops_max = ops_max
        self._tell = tell
        self._leases: dict[int, Lease] = {}
        self._window: deque[asyncio.Task[None]] = deque()
        self._limit = 1
        self.applied = 0
        """The last revision that the destination has; 0 before it was looked at."""
        self._moved = asyncio.Event()
        self._failure: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def run(self, *, until_level: bool) -> None:
        """Follow until cancelled, or only until the destination is level.

        Raises CommandError where the revisions cannot be kept, and EtcdError.
        """
        await self._check_history()
        self._tell(f"following from revision {self.applied + 1}")
        jobs = [self._follow(), self._keep_leases(), self._watch_level(until_level=until_level)]
        tasks = [self._failure, *(asyncio.ensure_future(job) for job in jobs)]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
        finally:
            for task in (*tasks, *self._window):
                task.cancel()
            await asyncio.gather(*tasks, *self._window, return_exceptions=True)

    async def _check_history(self) -> None:
        """Refuse a destination whose content differs from the source's at the same revision."""
        source, copy = self._source.maintenance, self._destination.maintenance
        at = await _revision(self._destination)
        newest = await _revision(self._source)
        if at > newest:
            raise CommandError(
                f"the destination is at revision {at}, the source at {newest}: it is not a copy, "
                "or was written to by others"
            )
        try:
            there = await source.hash_kv(at)
            here = await copy.hash_kv(at)
            if there.compact_revision > max(here.compact_revision, 0):
                # What both have compacted is hashed alike.
                await self._destination.compact(there.compact_revision)
                here = await copy.hash_kv(at)
        except Compacted:
            raise CommandError(
                f"the source has compacted revision {at}, where the destination is: start again "
                "with an empty --data-dir"
            ) from None
        if there.compact_revision == here.compact_revision and there.hash != here.hash:
            raise CommandError(f"source and destination differ at revision {at}: it is not a copy")
        self.applied = at
        # Only a server that knows the condition finds that it does not hold.
        probe = await self._destination.txn().when(_store_is_at(0)).commit()
        self._limit = 1 if probe.succeeded else WINDOW

    # Changes

    async def _follow(self) -> None:
        watch = await self._source.watch(
            "", prefix=True, start_revision=self.applied + 1, patience=None
        )
        events: list[Event] = []
        while True:
            try:
                # All events of a revision come together.
                event = await watch.get(AT_ONCE if events else None)
            except TimeoutError:
                await self._repeat(events)
                events = []
            else:
                if events and event.revision != events[0].revision:
                    await self._repeat(events)
                    events = []
                events.append(event)

    async def _repeat(self, events: list[Event]) -> None:
        """Apply the changes of one revision, once there is a free slot."""
        revision = events[0].revision
        for event in events:
            if event.kv.lease and event.kv.lease not in self._leases:
                await self._grant(event.kv.lease)
        operations = [_operation(event) for event in events]
        if len(operations) > self._ops_max:
            await self._drain(0)
            operations = await self._joined(events)
        await self._drain(self._limit - 1)
        before = self._window[-1] if self._window else None
        task = asyncio.create_task(self._write(revision, operations, before))
        task.add_done_callback(self._written)
        self._window.append(task)

    def _written(self, task: asyncio.Task[None]) -> None:
        """Have the first failure end everything: the next change may be long in coming."""
        error = None if task.cancelled() else task.exception()
        if error and not self._failure.done():
            self._failure.set_exception(error)

    async def _drain(self, left: int) -> None:
        """Wait until at most `left` transactions are in progress."""
        while len(self._window) > left:
            await self._window[0]
            self._window.popleft()

    async def _write(
        self, revision: int, operations: list[Operation], before: asyncio.Task[None] | None
    ) -> None:
        transaction = self._destination.txn().when(_store_is_at(revision - 1)).then(*operations)
        done = await transaction.commit()
        if not done.succeeded and before:
            # It may have overtaken the one before it.
            await shield(before)
            done = (
                await self._destination.txn()
                .when(_store_is_at(revision - 1))
                .then(*operations)
                .commit()
            )
        if not done.succeeded or (self._limit == 1 and done.revision != revision):
            raise CommandError(
                f"revision {revision} cannot be kept: the destination is at {done.revision}, "
                "another client writes to it"
            )
        self.applied = max(self.applied, revision)
        self._moved.set()

    async def _joined(self, events: Sequence[Event]) -> list[Operation]:
        """Fewer operations, neighbouring deletions being one; all before must have been made."""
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
        if may_join and await self._destination.count(keys[0], end) == len(keys):
            return [txn.delete(keys[0], end)]
        middle = len(keys) // 2
        return await self._deletions(keys[:middle], puts) + await self._deletions(
            keys[middle:], puts
        )

    # Leases

    async def _grant(self, lease_id: int) -> None:
        """Have the destination know a lease of the source, and keep it alive there."""
        try:
            ttl = (await self._source.existing_lease(lease_id)).ttl
        except LeaseNotFound:
            ttl = SHORT_TTL
        try:
            lease = await self._destination.lease(ttl, id=lease_id)
        except LeaseExists:
            lease = await self._destination.existing_lease(lease_id)
        lease.keep_alive()
        self._leases[lease_id] = lease

    async def _keep_leases(self) -> None:
        """Give the destination the source's leases; only the source may end one that has keys."""
        while True:
            there = set(await self._source.leases())
            new = list((there | set(await self._destination.leases())) - self._leases.keys())
            for start in range(0, len(new), WINDOW):
                await asyncio.gather(*map(self._grant, new[start : start + WINDOW]))
            for lease_id in self._leases.keys() - there:
                await self._end_lease(lease_id)
            await asyncio.sleep(LEASES_S)

    async def _end_lease(self, lease_id: int) -> None:
        """Revoke a lease that has ended at the source, after all its puts are copied."""
        with suppress(LeaseNotFound):
            await self._source.existing_lease(lease_id)
            return
        if self.applied < await _revision(self._source):
            return
        lease = self._leases[lease_id]
        if not (await lease.info(keys=True)).keys:
            del self._leases[lease_id]
            with suppress(LeaseNotFound):
                await lease.revoke()

    # Progress

    async def _watch_level(self, *, until_level: bool) -> None:
        """Print when the destination has caught up with the source, and when it falls behind."""
        was_level = False
        while True:
            started = time.monotonic()
            newest = await _revision(self._source)
            while self.applied < newest and time.monotonic() < started + LEVEL_S:
                self._moved.clear()
                try:
                    await asyncio.wait_for(self._moved.wait(), LEVEL_S)
                except TimeoutError:
                    break
            is_level = self.applied >= newest
            if is_level and not was_level:
                self._tell(f"level at revision {self.applied}")
            elif was_level and not is_level:
                self._tell(f"behind: at revision {self.applied} of {newest}")
            was_level = is_level
            if is_level and until_level:
                return
            await asyncio.sleep(max(0.0, started + LEVEL_S - time.monotonic()))


async def _revision(client: AsyncClient) -> int:
    return (await client.range("\0", limit=1)).revision


def _store_is_at(revision: int) -> rpc.Compare:
    """The condition that the store is at a revision."""
    return rpc.Compare(
        key=b"\0",
        target=STORE_REVISION,  # type: ignore[arg-type]  # an open enum
        result=rpc.Compare.EQUAL,
        mod_revision=revision,
    )


def _operation(event: Event) -> Operation:
    if event.deleted:
        return txn.delete(event.key)
    return txn.put(event.key, event.value, lease=event.kv.lease or None)

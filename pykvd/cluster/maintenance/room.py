"""Keeps room for writes on a member without an operator: reserves disk space, and drops history."""

from __future__ import annotations

import asyncio
import math
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from pykvd.cluster.maintenance.periodic import PeriodicTask
from pykvd.cluster.maintenance.space import INTERVAL, PAUSE_AFTER_FAILURE
from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.common.etcd.quota import SHORT
from pykvd.common.logs import get_logger
from pykvd.common.logs.repeats import Repeats
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from pykvd.store.datadir.reserve import free_bytes

if TYPE_CHECKING:
    from collections.abc import Iterator

    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.cluster.node.write.proposals import Proposals
    from pykvd.store.apply.applier import Applier
    from pykvd.store.datadir.reserve import Reserve
    from pykvd.store.datadir.sweeper import Sweeper

#: Above this part of its capacity the store drops the older half of its history.
CROWDED = 0.7
#: It does so again when it has grown by this part.
GROWTH = 0.05
#: The part of the disk's room that counts as capacity; the log and copies need the rest.
DISK_SHARE = 0.5
#: The capacity on any disk: a smaller store is not what fills it.
SMALL_BYTES = 16 << 20
#: Disk space is reserved for this many bytes of writes at a time.
CREDIT_BYTES = 256 << 10
#: Seconds that writes wait at most, for the disk or for history that is still being read.
WAIT_S = 30.0
WAITING_BYTES_MAX = 256 << 20

_log = get_logger("quota")


class RoomKeeper(PeriodicTask):
    """The `Room` of a quota of `limit` bytes. It compacts only if `drops_history`."""

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        proposals: Proposals,
        sweeper: Sweeper,
        reserve: Reserve,
        *,
        limit: int,
        drops_history: bool,
    ) -> None:
        super().__init__()
        self._local = local
        self._applier = applier
        self._store = applier.store
        self._backend = applier.store.backend
        self._proposals = proposals
        self._sweeper = sweeper
        self._reserve = reserve
        self._limit = limit if limit > 0 else math.inf
        self.drops_history = drops_history
        self._credit = self._waiting = 0
        self._holds_writes = self._is_disk_full = False
        #: The least size in use since history was last dropped.
        self._least = 0
        self._reserved_at = (0, 0)
        self._dropping, self._reserving = asyncio.Lock(), asyncio.Lock()
        self._repeats = Repeats()

    async def start(self) -> None:
        """Reserve the spare space, and start the periodic checks."""
        await self._reserve.take(0)
        self._every(INTERVAL, self._look)

    def fits(self, cost: int) -> bool:
        """See `Room`. Free pages are reused, so no write has to wait for a smaller file."""
        return self._backend.size_in_use + cost < self._limit and not self._holds_writes

    def take(self, cost: int) -> bool:
        """See `Room`."""
        if cost > self._credit:
            return False
        self._credit -= cost
        return True

    async def reserve(self, cost: int, *, spare: bool) -> None:
        """See `Room`."""
        try:
            with self._counting(cost):
                async with asyncio.timeout(WAIT_S), self._reserving:
                    if not self.take(cost):
                        await self._renew_credit(cost, spare=spare)
        except TimeoutError:
            raise Failure.TIMEOUT.error() from None

    async def _renew_credit(self, cost: int, *, spare: bool) -> None:
        if self._is_crowded():
            self._spawn(self._drop_half())
        # If the disk has the room, one turn of the thread serves all writes that wait.
        for credit in sorted({CREDIT_BYTES + self._waiting - cost, CREDIT_BYTES}, reverse=True):
            if await self._reserve.take(cost + credit):
                self._credit, self._is_disk_full = credit, False
                return
        self._credit, self._is_disk_full = 0, True
        if spare and await self._reserve.take(cost, spare=True):
            return
        if self._repeats.wants(text := "no space left on device; refusing writes"):
            _log.warn(text, path=self._local.directory)
        raise Failure.NO_SPACE.error()

    async def make(self, cost: int) -> bool:
        """See `Room`."""
        try:
            with self._counting(cost):
                async with asyncio.timeout(WAIT_S), self._dropping:
                    return self.fits(cost) or await self._drop_for(cost)
        except TimeoutError:
            return self._backend.size_in_use + cost < self._limit

    @contextmanager
    def _counting(self, cost: int) -> Iterator[None]:
        if self._waiting > WAITING_BYTES_MAX:
            raise Failure.TOO_MANY_REQUESTS.error()
        self._waiting += cost
        try:
            yield
        finally:
            self._waiting -= cost

    async def _drop_for(self, cost: int) -> bool:
        """Other writes wait meanwhile, so that what is left at the end is live data."""
        self._holds_writes = True
        try:
            for part in (0.5, 1, 1):  # the last one is for writes that were in flight
                await self._drop(part)
                if self._backend.size_in_use + cost < SHORT * self._limit:
                    return True
        finally:
            self._holds_writes = False
        return self.fits(cost)

    async def _look(self) -> None:
        async with self._reserving:
            self._reserve.settle()
            self._credit = min(self._credit, CREDIT_BYTES)
            # Deletions and other members' writes use the spare space; a defragmented file has none.
            if self._reserved_at != (state := (self._store.revision, self._backend.size)):
                self._reserved_at = state if await self._reserve.take(0) else (0, 0)
        fills_disk = self._is_disk_full and self._backend.size > SMALL_BYTES
        is_alarmed = (self._local.member_id, rpc.NOSPACE) in self._applier.alarms
        is_short = is_alarmed and self._backend.size_in_use >= CROWDED * self._limit
        if self.drops_history and (fills_disk or is_short):
            async with self._dropping:
                await self._drop(1)
        if fills_disk:
            await self._shrink()
        await self._drop_half()

    async def _shrink(self) -> None:
        """Give the disk its room back, if the file is mostly empty and a copy fits."""
        backend = self._backend
        if backend.size_in_use < min(backend.size / 2, free_bytes(self._local.directory)):
            try:
                await backend.defragment()
            except Exception as error:  # noqa: BLE001 - the member keeps using its present file
                _log.warn("could not defragment; trying again later", error=str(error))
                await self._pause(PAUSE_AFTER_FAILURE)

    def _is_crowded(self) -> bool:
        used = self._backend.size_in_use
        self._least = min(self._least, used)
        if not self.drops_history or self._dropping.locked():
            return False
        disk = self._backend.size + free_bytes(self._local.directory)
        capacity = min(self._limit, max(DISK_SHARE * disk, SMALL_BYTES))
        return used > max(CROWDED * capacity, self._least + GROWTH * capacity)

    async def _drop_half(self) -> None:
        if self._is_crowded():
            async with self._dropping:
                await self._drop(0.5)

    async def _drop(self, part: float) -> None:
        """Compact the older `part` of the revisions, and wait until their pages are free."""
        oldest, used = max(1, self._store.compact_revision), self._backend.size_in_use
        revision = oldest + math.ceil(part * (self._store.revision - oldest))
        if revision > oldest and not self._applier.migration.active:
            _log.info("compacting early, as space is short", revision=revision, size_in_use=used)
            self._sweeper.urgent = revision
            with suppress(RpcError):  # another member may have been first
                request = rpc.CompactionRequest(revision=revision)
                await self._proposals.execute(Command.COMPACT, request)
        if self._sweeper.sweeping or self._backend.removing:
            with suppress(RpcError):  # the member stops
                await self._sweeper.swept()
        self._least = min(used, self._backend.size_in_use)

"""Admits the writes that fit the quota and the disk, and asks `freeing` for room for the others.

Each member checks its own store file against the quota, and raises the alarm NOSPACE if a write
does not fit. A member that runs unattended (`server/unattended.py`) also preallocates disk space.
The *spare room* is extra space above the quota for writes that lead to deletions, such as those by
which workers claim, and so remove, the jobs of a queue.

Invariants:

- A write is admitted only below the quota, or within the spare room if it serves to free space.
  Writes in flight are not counted yet, so the store may end somewhat above either limit.
- The spare room begins at the quota or, if higher, at `_full_at`, the size that the store had at
  the alarm. `_full_at` rises only while `_is_filling`, which is true from when the store is below
  the quota until the next alarm. So writes into the spare room cannot move that room upwards.
- `_waiting`, the bytes of the writes that wait in `make_room`, exceeds WAITING_BYTES_MAX by one
  write at most.
"""

from __future__ import annotations

import asyncio
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from pykvd.cluster.maintenance.periodic import PeriodicTask
from pykvd.cluster.space.freeing import CAPACITY_MIN_BYTES, CROWDED
from pykvd.cluster.space.reserve import Reserve
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.common.etcd.quota import DEFAULT_BYTES
from pykvd.common.logs import get_logger
from pykvd.common.threads import off_loop
from pykvd.store.datadir.committer import POSTPONED_BYTES_MAX
from pykvd.store.mvcc.backend import spool
from pykvd.store.mvcc.backend.backend import PAGE_FACTOR

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.cluster.node.responder import WaitingCall
    from pykvd.cluster.space.alarm import SpaceAlarm
    from pykvd.cluster.space.freeing import Freeing
    from pykvd.cluster.space.usage import Usage
    from pykvd.store.apply.applier import Applier
    from pykvd.store.datadir.committer import Committer
    from pykvd.store.wal import Wal

#: The largest backend quota that etcd recommends, in bytes; a larger quota logs a warning.
RECOMMENDED_BYTES = 8 << 30
#: Writes that serve to free space may exceed the quota by the quota divided by this number.
SPARE_PART = 10
#: Writes that serve to free space may exceed even a small quota by this many bytes. That is enough
#: for the consumers of a queue to claim its items, and so empty it.
SPARE_MIN = 1 << 20
#: If more bytes than this are uncommitted when NOSPACE is raised, the store is flushed and its size
#: measured. An estimate would be too rough, since writes that free space may exceed that size by as
#: little as SPARE_MIN.
ESTIMATED_BYTES_MAX = SPARE_MIN // 10
#: Seconds between two checks of the store's size against the quota and the disk.
INTERVAL = 1.0
#: Seconds that a write waits at most for disk space, or for a compaction to free pages.
WAIT_S = 30.0
#: Writes that wait for space stay in memory, so further writes are refused above this many bytes.
WAITING_BYTES_MAX = 256 << 20

_log = get_logger("quota")


class Space(PeriodicTask):
    """Enforces the backend quota on this member's store, and checks the store's size regularly.

    `quota` is in bytes; 0 or less means no limit. A write that serves to free space may use `spare`
    room above the quota (`WriteRequest.spare_room`).
    """

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        committer: Committer,
        *,
        quota: int,
        usage: Usage,
        alarm: SpaceAlarm,
        freeing: Freeing,
    ) -> None:
        super().__init__()
        self._local = local
        self._applier = applier
        self._store = applier.store
        self._backend = applier.store.backend
        self._committer = committer
        self.quota = max(0, quota)
        self.usage = usage
        self.alarm = alarm
        self._freeing = freeing
        self._reserve: Reserve | None = None
        #: The total bytes of the writes that wait in `make_room` for space.
        self._waiting = 0
        #: The smallest number of bytes in use since the store reached its quota.
        self._full_at = 0
        #: Whether the store has been below the quota at some time since the start and the last
        #: alarm.
        self._is_filling = False
        committer.needs_size = self._needs_size
        self._note_use()
        _report(quota)

    def reserve_disk(self, wal: Wal) -> None:
        """From now on, preallocate disk space for writes, and compact also if the disk is full."""
        self._reserve = Reserve(wal, self._backend)
        self._freeing.watches_disk = True

    async def start(self) -> None:
        """Start the periodic checks of the store's size; call it after the node has started."""
        self.alarm.start()
        self._every(INTERVAL, self.check)
        if self._reserve:
            await self._reserve.refresh(self._store.revision)
            self._every(INTERVAL, self._check_disk)
        if self._freeing.compacts_early:
            self._every(INTERVAL, self._check_history)

    # The methods below admit writes against the quota and the disk.

    def has_room(self, cost: int) -> bool:
        """Return whether a write of `cost` bytes fits at once, so that `admit` can be skipped."""
        freeing = self._freeing
        return self._reserve is None and freeing.fits(cost) and not freeing.holds_writes

    def admit(self, cost: int, *, spare: bool = False) -> bool:
        """Admit a write of `cost` bytes; return False if it must first wait in `make_room`.

        Raises NO_SPACE if the write exceeds the quota. A cost of 0 always fits.
        """
        if spare:
            self._begin_spare_room()
        if not self._fits(cost, spare=spare):
            if self._freeing.may_make_room():
                return False
            self._exceed_quota(cost, spare=spare)
        return self._reserve is None or self._reserve.take(cost)

    async def make_room(self, cost: int, *, spare: bool = False) -> None:
        """Wait until a write fits: compact history and reserve disk space. Raises RpcError."""
        with self._counting(cost):
            if spare:
                self._begin_spare_room()
            if not self._fits(cost, spare=spare):
                await self._compact_for(cost, spare=spare)
            if self._reserve is None:
                return
            if self._freeing.is_crowded():
                self._spawn(self._freeing.compact_if_crowded())
            try:
                async with asyncio.timeout(WAIT_S):
                    await self._reserve.wait(cost, lambda: self._waiting, spare=spare)
            except TimeoutError:
                raise Failure.TIMEOUT.error() from None

    async def write_later(
        self, call: WaitingCall, cost: int, write: Callable[[], object], *, spare: bool = False
    ) -> None:
        """Wait for space and then call `write`, unless the client has left. Raises RpcError."""
        await self.make_room(cost, spare=spare)
        if call.done:
            raise RpcError(Code.CANCELLED, "context canceled")
        write()

    @contextmanager
    def _counting(self, cost: int) -> Iterator[None]:
        if self._waiting > WAITING_BYTES_MAX:
            raise Failure.TOO_MANY_REQUESTS.error()
        self._waiting += cost
        try:
            yield
        finally:
            self._waiting -= cost

    def _fits(self, cost: int, *, spare: bool) -> bool:
        """Return whether a write can be admitted without compacting or raising NOSPACE."""
        if spare and self._freeing.compacts_early and self._has_spare_room(cost):
            return True
        return not cost or (self._freeing.fits(cost) and not self._freeing.holds_writes)

    async def _compact_for(self, cost: int, *, spare: bool) -> None:
        """Wait for the compactions that may make a write fit. Raises NO_SPACE."""
        if self._freeing.may_make_room():
            with suppress(TimeoutError):
                async with asyncio.timeout(WAIT_S):
                    await self._freeing.compact_for(cost, self._limit_for(spare=spare))
        if not self._freeing.fits(cost):
            self._exceed_quota(cost, spare=spare)

    def _limit_for(self, *, spare: bool) -> float:
        """The bytes in use below which a write is accepted; during NOSPACE, no ordinary one is."""
        limit = self.usage.limit
        if spare:
            return max(limit, self._full_at) + max(SPARE_MIN, limit / SPARE_PART)
        return 0 if self._applier.space_exceeded else limit

    def _exceed_quota(self, cost: int, *, spare: bool) -> None:
        """Raise the alarm NOSPACE, and refuse the write unless it may use the spare room."""
        self.alarm.activate()
        if not (spare and self._has_spare_room(cost)):
            raise Failure.NO_SPACE.error()

    def _begin_spare_room(self) -> None:
        """Record the store size from which space-freeing writes may exceed the quota a little.

        It is called before a write uses that spare room.
        """
        self._note_use()
        # The spare room is counted from the store's size at the alarm NOSPACE. With
        # --early-compaction, the store drops history instead and may never raise that alarm. So
        # freeze that starting size here, by clearing `_is_filling`. Otherwise each write into the
        # spare room would raise it, and so make room for the next.
        if self._freeing.compacts_early:
            self._is_filling = False

    def _has_spare_room(self, cost: int) -> bool:
        """Return whether a space-freeing write fits into the spare room above the quota.

        Free pages count as room, so a compaction gives back what history has taken.
        """
        return self.usage.used + cost < self._limit_for(spare=True)

    def _note_use(self) -> None:
        """Update `_full_at`, the store size that writes which free space may exceed a little.

        Writes in flight may pass the quota, and the spare room begins where they have ended. All
        members note that size just before the alarm. A member that finds the store full, after a
        start or a snapshot, cannot know what has filled it, and counts from the quota.
        """
        backend = self._backend
        used = backend.size_in_use + PAGE_FACTOR * backend.uncommitted_bytes
        may_fill = self._is_filling or self.usage.used < self.usage.limit
        self._is_filling = may_fill and not self._applier.space_exceeded
        self._full_at = used if self._is_filling else min(self._full_at, used)

    def before_alarm(self) -> None:
        """Record the store's size at an alarm; space-freeing writes may exceed it a little."""
        self._note_use()
        if self._is_filling and self._backend.uncommitted_bytes > ESTIMATED_BYTES_MAX:
            self._spawn(self._measure_use())

    def after_alarm(self) -> None:
        """After an alarm or snapshot, freeze how far space-freeing writes may exceed the quota.

        The periodic check may have missed a short alarm, or an alarm inside a snapshot.
        """
        self._is_filling = False
        self._note_use()

    async def _measure_use(self) -> None:
        """Flush the store, to replace the estimated size at the alarm with a measured size.

        A later measurement would include what other writes have put into the spare room.
        """
        # Ignore a failed flush, which only happens if the member is stopping.
        with suppress(RpcError):
            await self._committer.flush()
            self._note_use()

    # The methods below check the store's size.

    def _needs_size(self) -> bool:
        """Return whether space is short, or may be after a postponed commit of the store."""
        is_disk_full = self._reserve is not None and self._reserve.is_disk_full
        size = self.usage.size + PAGE_FACTOR * POSTPONED_BYTES_MAX
        return is_disk_full or self._applier.space_exceeded or size >= CROWDED * self.usage.limit

    async def check(self) -> None:
        """Check the store's size; defragment and lift alarms where possible. Logs errors."""
        self._note_use()
        # The log and other programs can fill the disk between two commits of the store. So check
        # here too whether temporary spool files must give their space back.
        if spool.is_in_the_way(self._local.directory):
            await off_loop(spool.make_room, self._local.directory)
        await self._freeing.defragment_for_quota()
        await self.alarm.check()

    async def _check_history(self) -> None:
        if self.alarm.is_active():
            await self._freeing.compact_for_alarm()
        await self._freeing.compact_if_crowded()

    async def _check_disk(self) -> None:
        assert self._reserve
        await self._reserve.refresh(self._store.revision)
        fills_disk = self._reserve.is_disk_full and self._backend.size > CAPACITY_MIN_BYTES
        if fills_disk:
            await self._freeing.compact_all()
        if self._reserve.is_disk_full:
            await self._reserve.give_back()
        if fills_disk:
            await self._freeing.defragment_for_disk()


def _report(limit: int) -> None:
    """Log the configured backend quota when the member starts."""
    if limit <= 0:
        _log.info("disabled backend quota", quota_size_bytes=limit)
    elif limit > RECOMMENDED_BYTES:
        _log.warn(
            "quota exceeds the maximum value",
            quota_size_bytes=limit,
            quota_maximum_size_bytes=RECOMMENDED_BYTES,
        )
    else:
        usual = " with default value" if limit == DEFAULT_BYTES else ""
        _log.info(f"enabled backend quota{usual}", quota_size_bytes=limit)

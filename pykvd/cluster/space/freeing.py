"""Frees space in a member's store, by compacting its history and defragmenting its file.

History is *expired* once it is older than the retention, and may then be compacted at any time. An
*early compaction* drops younger history too, and happens only with --early-compaction. The store's
*capacity* is its quota, or less if the member also watches the disk and that has less room.

In a full store, history goes early only if that makes enough room: for the write that waits, or to
end the alarm NOSPACE. Otherwise it stays, so that a mistaken deletion can still be undone.

Invariant: one task at a time compacts, under the lock `_compacting`, and only that task sets
`holds_writes`, which makes other writes wait.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from pykvd.cluster.space.history_size import compaction_frees
from pykvd.cluster.space.reserve import SPARE_BYTES, free_bytes
from pykvd.common.etcd.errors import RpcError
from pykvd.common.etcd.quota import SHORT
from pykvd.common.logs import get_logger
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from pykvd.store.mvcc.backend import spool

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.cluster.node.write.proposals import Proposals
    from pykvd.cluster.space.usage import Usage
    from pykvd.store.apply.applier import Applier
    from pykvd.store.datadir.committer import Committer
    from pykvd.store.datadir.sweeper import Sweeper

#: An automatic defragmentation copies the whole store, so it runs only if it frees at least this
#: fraction of the quota.
WORTH = 0.1
#: An automatic defragmentation runs only if, beside its copy of the store, the disk keeps this
#: fraction of the quota free for the write-ahead log.
LOG_MARGIN = 0.1
#: The pause after an automatic defragmentation, as a multiple of its duration. Copying the store
#: thus takes under a tenth of the member's time.
REST = 10
#: Seconds before a failed defragmentation is retried; a full disk may be the cause.
PAUSE_AFTER_FAILURE = 60.0
#: With early compaction, the older half of the history is compacted once the store uses more than
#: this fraction of its capacity. The rest of the capacity is for the writes that arrive until the
#: compaction has freed pages.
CROWDED = 0.7
#: After an early compaction, the store must grow by this fraction of its capacity before the next.
#: Otherwise a store that is nearly full of live keys, which no compaction removes, would compact at
#: every check.
GROWTH = 0.05
#: The store's capacity is at most this fraction of its file's size plus the free disk space. The
#: write-ahead log and copies of the store need the rest.
DISK_SHARE = 0.5
#: A full disk never lowers the store's capacity below this many bytes: compacting so small a store
#: would lose history and free next to nothing.
CAPACITY_MIN_BYTES = 16 << 20

_log = get_logger("quota")


class Freeing:
    """Compacts and defragments when space is short.

    `defragments` allows defragmenting near the quota. `expired` returns the revision up to which
    history has outlived the retention; it is None without a retention.
    """

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        proposals: Proposals,
        usage: Usage,
        *,
        committer: Committer,
        sweeper: Sweeper,
        defragments: bool,
        compacts_early: bool,
        expired: Callable[[], int] | None,
    ) -> None:
        self._local = local
        self._applier = applier
        self._store = applier.store
        self._backend = applier.store.backend
        self._proposals = proposals
        self._usage = usage
        self._committer = committer
        self._sweeper = sweeper
        self._defragments = defragments
        self._expired = expired
        self.compacts_early = compacts_early
        #: Whether the room on the disk limits the store's capacity, beside the quota.
        self.watches_disk = False
        #: Whether ordinary writes must wait, while history is compacted for a write that did not
        #: fit.
        self.holds_writes = False
        self._compacting = asyncio.Lock()
        #: The smallest number of bytes in use since history was last compacted to make room.
        self._compacted_to = 0
        self._rest_until = 0.0
        #: The store's revision, its compact revision, and the bytes that its history could not
        #: free, at the last measurement that found too little.
        self._too_little = (0, 0, 0.0)
        #: Until when `compact_for_alarm` rests after a measurement.
        self._measures_after = 0.0

    def fits(self, cost: int) -> bool:
        """Return whether a write of `cost` bytes fits the quota without a compaction.

        Free pages inside the file count as room if this member defragments or compacts early by
        itself. Otherwise the file's whole size counts against the quota, as in etcd.
        """
        usage = self._usage
        taken = usage.used if self._defragments or self.compacts_early else usage.size
        return taken + cost < usage.limit

    # The methods below compact.

    def may_make_room(self) -> bool:
        """Return whether a write that does not fit should wait for `compact_for`."""
        if self.compacts_early or self.holds_writes:
            return True
        if self._expired is None or self._applier.space_exceeded:
            return False
        return self._is_sweeping() or self._may_compact(self._expired())

    async def compact_for(self, cost: int, limit: float) -> None:
        """Compact expired history, with --early-compaction also younger, until `cost` bytes fit.

        Younger history goes only if the store and the write together then stay below `limit` bytes.
        Other writes wait meanwhile, so that they do not take the room that is made.
        """
        async with self._compacting:
            if self.fits(cost):
                return
            self.holds_writes = True
            try:
                await self._compact_expired()
                # Compact the older half of the history. If that frees too little, compact all of
                # it, and then once more, for the writes that were still in flight.
                for part in (0.5, 1, 1) if self.compacts_early else ():
                    if self._usage.used + cost < SHORT * self._usage.limit:
                        break
                    if await self._would_free(self._usage.used + cost - limit):
                        await self._compact_early(part)
                    else:
                        # Another member may have compacted meanwhile.
                        await self._wait_for_sweep()
            finally:
                self.holds_writes = False

    async def compact_for_alarm(self) -> None:
        """During NOSPACE, compact all history if only then the file can shrink enough to end it."""
        clock = asyncio.get_running_loop().time
        started = clock()
        usage = self._usage
        is_crowded = self._backend.size_in_use >= CROWDED * usage.limit
        if not is_crowded or self._is_sweeping() or started < self._measures_after:
            return
        # The alarm ends below SHORT, after a defragmentation, which must be worth its cost.
        goal = min(SHORT * usage.limit, usage.size - WORTH * usage.limit)
        if usage.used < goal and self._has_room_for_copy(self._log_margin()):
            return
        if await self._would_free(usage.used - goal):
            await self.compact_all()
        else:
            self._measures_after = clock() + REST * (clock() - started)

    async def _would_free(self, wanted: float) -> bool:
        """Whether dropping all history would free `wanted` bytes."""
        state = (self._store.revision, self._store.compact_revision)
        *measured_at, lacking = self._too_little
        if wanted > self._usage.used or (tuple(measured_at) == state and wanted >= lacking):
            return False
        if await compaction_frees(self._store, wanted):
            return True
        self._too_little = (*state, wanted)
        return False

    def is_crowded(self) -> bool:
        """Return whether the store is so full that it should compact early, before writes stall."""
        used = self._backend.size_in_use
        self._compacted_to = min(self._compacted_to, used)
        # A compaction frees its pages gradually. While one is at work, perhaps one that another
        # member has proposed, the size does not yet show whether another is needed.
        if not self.compacts_early or self._compacting.locked() or self._is_sweeping():
            return False
        # During NOSPACE `compact_for_alarm` decides, since no ordinary write needs the room.
        if self._applier.space_exceeded:
            return False
        capacity = self._capacity()
        return used > max(CROWDED * capacity, self._compacted_to + GROWTH * capacity)

    async def compact_if_crowded(self) -> None:
        """If `is_crowded`, compact expired history; if that is too little, half of the rest too."""
        if not self.is_crowded():
            return
        async with self._compacting:
            await self._compact_expired()
            if self._backend.size_in_use > CROWDED * self._capacity():
                await self._compact_early(0.5)
            else:
                self._compacted_to = self._backend.size_in_use

    async def compact_all(self) -> None:
        """Compact all history, if early compaction is on."""
        if self.compacts_early:
            async with self._compacting:
                await self._compact_early(1)

    def _capacity(self) -> float:
        if not self.watches_disk:
            return self._usage.limit
        disk = self._backend.size + self._free_bytes()
        return min(self._usage.limit, max(DISK_SHARE * disk, CAPACITY_MIN_BYTES))

    def _is_sweeping(self) -> bool:
        return self._sweeper.sweeping or self._backend.removing

    def _may_compact(self, revision: int) -> bool:
        # While `pykvctl migrate-from` copies another cluster into this one, it repeats that
        # cluster's compactions here, and no other compaction is allowed.
        is_new = revision > max(1, self._store.compact_revision)
        return is_new and not self._applier.migration.active

    async def _compact_expired(self) -> None:
        revision = self._expired() if self._expired else 0
        if self._may_compact(revision):
            _log.info("compacting expired history, as space is short", revision=revision)
        await self._compact(revision)

    async def _compact_early(self, part: float) -> None:
        """Compact the oldest revisions, even unexpired ones; `part` is the fraction to drop."""
        used = self._backend.size_in_use
        revision = self._store.revision_before(int((1 - part) * self._store.kept_revisions))
        if self._may_compact(revision):
            _log.warn(
                "compacting early, as space is short: history goes that the retention would keep",
                revision=revision,
                size_in_use=used,
            )
        await self._compact(revision)
        self._compacted_to = min(used, self._backend.size_in_use)

    async def _compact(self, revision: int) -> None:
        """Compact to a revision if that is possible, and wait until the pages are free."""
        if self._may_compact(revision):
            self._sweeper.urgent = revision
            # Ignore a failed compaction: another member may have compacted to this revision
            # already.
            with suppress(RpcError):
                request = rpc.CompactionRequest(revision=revision)
                await self._proposals.execute(Command.COMPACT, request)
        await self._wait_for_sweep()

    async def _wait_for_sweep(self) -> None:
        if self._is_sweeping():
            # The wait for the compaction to free its pages fails only if the member is stopping, so
            # ignore that error.
            with suppress(RpcError):
                await self._sweeper.swept()

    # The methods below defragment.

    async def defragment_for_quota(self) -> None:
        """Defragment if space is short and that frees enough of the quota. Logs errors."""
        if not self._defragments or not self._usage.is_short() or self._sweeper.sweeping:
            return
        if self._wasted_bytes() >= WORTH * self._usage.limit:
            await self._defragment(margin=self._log_margin())

    def _log_margin(self) -> int:
        # The write-ahead log grows during the copy, and a full disk would stop the member. So leave
        # a margin, unless disk space is preallocated for the log (`watches_disk`).
        return 0 if self.watches_disk else max(SPARE_BYTES, int(LOG_MARGIN * self._usage.limit))

    def _has_room_for_copy(self, margin: int) -> bool:
        return self._backend.size_in_use + margin <= self._free_bytes()

    async def defragment_for_disk(self) -> None:
        """Defragment a mostly empty file to give its space back to a full disk. Logs errors."""
        if self._backend.size_in_use < min(self._backend.size / 2, self._free_bytes()):
            await self._defragment(margin=0)

    def _wasted_bytes(self) -> float:
        """Estimate the bytes that a defragmentation would free."""
        backend = self._backend
        free_pages = backend.size - backend.size_in_use
        if not (self._applier.space_exceeded and backend.removed_records):
            return free_pages
        # Removing small records from between live ones frees no page, so `free_pages` misses that
        # waste. Estimate it from the share of removed records. That estimate is rough, and a
        # needless defragmentation slows writes. So use it only while NOSPACE stops writes anyway.
        records = backend.removed_records + len(self._store.index.live)
        return max(free_pages, backend.size * backend.removed_records / records)

    def _free_bytes(self) -> int:
        return free_bytes(self._local.directory) + spool.borrowed_bytes(self._local.directory)

    async def _defragment(self, *, margin: int) -> None:
        """Defragment, if the copy leaves `margin` bytes of the disk free."""
        clock = asyncio.get_running_loop().time
        started = clock()
        before = self._backend.size
        if started < self._rest_until:
            return
        if not self._has_room_for_copy(margin):
            self._postpone("the disk has no room for a copy of the store")
            return
        try:
            await self._committer.flush()
            await self._backend.defragment()
        except Exception as error:  # noqa: BLE001 - the member keeps using its present file
            self._postpone(str(error))
            return
        self._rest_until = clock() + REST * (clock() - started)
        _log.info("defragmented, as space was short", before=before, after=self._backend.size)

    def _postpone(self, reason: str) -> None:
        self._rest_until = asyncio.get_running_loop().time() + PAUSE_AFTER_FAILURE
        _log.warn("could not defragment; trying again later", error=reason)

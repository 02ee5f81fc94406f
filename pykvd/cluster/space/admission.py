"""Admits writes within the quota, raises and lifts the alarm NOSPACE, and frees space.

Every member watches its own file. Only the leader lifts alarms; the others ask it to. A member
without an operator also reserves disk space, and may *drop history*: compact early to make room.
The *spare room* is space above the quota for writes that lead to deletions, such as the claims that
empty a queue. The store is *filling* from a moment below the quota until the next alarm.

Invariants:

- A write is admitted only below the quota, or within the spare room if it serves to free space.
  Writes in flight are not counted yet, so the store may end somewhat above either.
- The spare room begins at `max(_limit, _full_at)`. `_full_at` rises only while `_is_filling`, and
  under the alarm it can only fall: using the spare room never makes more of it.
- A member has its own alarm lifted only if its file is smaller than `_alarmed_at` and below SHORT
  of the quota, so that the next write does not raise the alarm again.
- One task at a time drops history, under `_dropping`, and only that task sets `_holds_writes`.
- `_waiting` is the cost of the writes in `make_room`. It passes its limit by one write at most.
"""

from __future__ import annotations

import asyncio
import math
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from pykvd.cluster.maintenance.periodic import PeriodicTask
from pykvd.cluster.node.responder import IGNORED
from pykvd.cluster.space.reserve import Reserve, free_bytes
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.common.etcd.quota import DEFAULT_BYTES, SHORT
from pykvd.common.logs import get_logger
from pykvd.common.logs.repeats import Repeats
from pykvd.common.threads import off_loop
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from pykvd.store.datadir.committer import POSTPONED_BYTES_MAX
from pykvd.store.mvcc.backend import spool
from pykvd.store.mvcc.backend.backend import PAGE_FACTOR

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.cluster.node.peers import Peers
    from pykvd.cluster.node.responder import WaitingCall
    from pykvd.cluster.node.write.proposals import Proposals
    from pykvd.store.apply.applier import Applier
    from pykvd.store.datadir.committer import Committer
    from pykvd.store.datadir.sweeper import Sweeper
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
#: An automatic defragmentation copies the whole store, so it runs only if it frees at least this
#: fraction of the quota.
WORTH = 0.1
#: The pause after an automatic defragmentation, as a multiple of its duration. Copying the store
#: thus takes under a tenth of the member's time.
REST = 10
#: Seconds before a failed defragmentation is retried; a full disk may be the cause.
PAUSE_AFTER_FAILURE = 60.0
#: The peer call by which a member with free space asks the leader to lift its alarm.
DISARM = "disarm"
#: Above this fraction of its capacity, the store compacts the older half of its history. The rest
#: of the capacity is for the writes that arrive until the compaction has freed pages.
CROWDED = 0.7
#: After an early compaction, the store must grow by this fraction of its capacity before the next.
#: Otherwise a store that is crowded by live keys would compact at every check.
GROWTH = 0.05
#: The fraction of the available disk space that counts as the store's capacity; the log and copies
#: of the store need the rest.
DISK_SHARE = 0.5
#: The store's least capacity in bytes, however full the disk is: a smaller store is not what fills
#: a disk.
CAPACITY_MIN_BYTES = 16 << 20
#: Seconds that a write waits at most for disk space, or for a compaction to free pages.
WAIT_S = 30.0
#: Writes that wait for space stay in memory, so further writes are refused above this many bytes.
WAITING_BYTES_MAX = 256 << 20

_log = get_logger("quota")


class Space(PeriodicTask):
    """Enforces the backend quota on this member's store, and manages its alarm NOSPACE.

    `limit` is the quota in bytes; 0 or less means no limit. `auto_disarm` allows lifting this
    member's alarm, and `defragments` allows defragmenting. A write that serves to free space may
    use `spare` room above the quota (`WriteRequest.spare_room`).
    """

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        proposals: Proposals,
        peers: Peers,
        *,
        committer: Committer,
        sweeper: Sweeper,
        limit: int,
        auto_disarm: bool,
        defragments: bool,
    ) -> None:
        super().__init__()
        self._local = local
        self._applier = applier
        self._store = applier.store
        self._backend = applier.store.backend
        self._proposals = proposals
        self._peers = peers
        self._committer = committer
        self._sweeper = sweeper
        self.quota = max(0, limit)
        self._limit = self.quota or math.inf
        self._auto_disarm = auto_disarm
        self._defragments = defragments
        self._reserve: Reserve | None = None
        self._drops_history = False
        #: Whether ordinary writes must wait, while history is compacted for a write that did not
        #: fit.
        self._holds_writes = False
        self._dropping = asyncio.Lock()
        #: The total bytes of the writes that wait in `make_room` for space.
        self._waiting = 0
        #: The store's size in bytes when this member last raised the alarm; 0 if it never did.
        self._alarmed_at = 0.0
        #: The smallest number of bytes in use since the store reached its quota.
        self._full_at = 0
        #: The smallest number of bytes in use since history was last compacted to make room.
        self._dropped_to = 0
        #: Whether the store has been below the quota at some time since the start and the last
        #: alarm.
        self._is_filling = False
        self._rest_until = 0.0
        self._repeats = Repeats()
        #: The members that had an alarm when this member started. After a restore, these are
        #: members of the old cluster, which will never lift their alarms.
        self._alarmed_before = {member for member, _ in applier.alarms}
        peers.serve(DISARM, self._disarm)
        committer.needs_size = self._needs_size
        self._note_use()
        _report(limit)

    def reserve_disk(self, wal: Wal, *, drops_history: bool) -> None:
        """Preallocate disk space for writes; with `drops_history`, compact when space is short."""
        self._reserve = Reserve(wal, self._backend)
        self._drops_history = drops_history

    async def start(self) -> None:
        """Start the periodic checks of the store's size; call it after the node has started."""
        if self._is_alarmed():
            # The NOSPACE alarm was raised before a restart, so the store's size at that time is
            # unknown; infinity stands for that.
            self._alarmed_at = math.inf
        self._every(INTERVAL, self.check)
        if self._reserve:
            await self._reserve.refresh(self._store.revision)
            self._every(INTERVAL, self._check_disk)

    # The methods below admit writes against the quota and the disk.

    def has_room(self, cost: int) -> bool:
        """Return whether a write of `cost` bytes fits at once, so that `admit` can be skipped."""
        return self._reserve is None and self._size + cost < self._limit

    def admit(self, cost: int, *, spare: bool = False) -> bool:
        """Admit a write of `cost` bytes; return False if it must first wait in `make_room`.

        Raises NO_SPACE if the write exceeds the quota. A cost of 0 always fits.
        """
        if spare:
            self._begin_spare_room()
            spare = self._has_spare_room(cost)
        if cost and self._drops_history:
            if not (spare or self._fits(cost)):
                return False
        elif cost and self._size + cost >= self._limit:
            self._raise_alarm()
            if not spare:
                raise Failure.NO_SPACE.error()
        return self._reserve is None or self._reserve.take(cost)

    async def make_room(self, cost: int, *, spare: bool = False) -> None:
        """Wait until a write fits: compact history and reserve disk space. Raises RpcError."""
        assert self._reserve
        with self._counting(cost):
            if spare and self._drops_history:
                self._begin_spare_room()
            needs_quota = self._drops_history and not (spare and self._has_spare_room(cost))
            if needs_quota and not (self._fits(cost) or await self._drop_for(cost)):
                self._raise_alarm()
                raise Failure.NO_SPACE.error()
            if self._is_crowded():
                self._spawn(self._drop_half())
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

    @property
    def _size(self) -> int:
        """A lower bound, in bytes, of the store file's size after the next commit."""
        return max(self._backend.size, self._used)

    @property
    def _used(self) -> int:
        """A lower bound of the bytes in use in the store's file after the next commit."""
        return self._backend.size_in_use + self._backend.uncommitted_bytes

    def _fits(self, cost: int) -> bool:
        """Return whether a write fits the quota, counting the file's free pages as room."""
        return self._backend.size_in_use + cost < self._limit and not self._holds_writes

    def _begin_spare_room(self) -> None:
        """Record the store size from which space-freeing writes may exceed the quota a little.

        It is called before a write uses that spare room.
        """
        self._note_use()
        # Writes that free space may exceed the quota a little, counted from the store's size when
        # NOSPACE was raised. A store that compacts by itself never raises NOSPACE, so freeze that
        # starting size here instead.
        if self._drops_history:
            self._is_filling = False

    def _has_spare_room(self, cost: int) -> bool:
        """Return whether a space-freeing write fits into the spare room above the quota.

        Free pages count as room, so a compaction gives back what history has taken.
        """
        spare = max(SPARE_MIN, self._limit / SPARE_PART)
        return self._used + cost < max(self._limit, self._full_at) + spare

    def _note_use(self) -> None:
        """Update `_full_at`, the store size that writes which free space may exceed a little.

        Writes in flight may pass the quota, and the spare room begins where they have ended. All
        members note that size just before the alarm. A member that finds the store full, after a
        start or a snapshot, cannot know what has filled it, and counts from the quota.
        """
        backend = self._backend
        used = backend.size_in_use + PAGE_FACTOR * backend.uncommitted_bytes
        may_fill = self._is_filling or self._used < self._limit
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

    # The methods below check the store's size and manage the alarm NOSPACE.

    def is_short(self) -> bool:
        """Return whether this member's quota is nearly used up, or any member has NOSPACE."""
        return self._applier.space_exceeded or self._size >= SHORT * self._limit

    def _needs_size(self) -> bool:
        """Return whether space is short, or may be after a postponed commit of the store."""
        is_disk_full = self._reserve is not None and self._reserve.is_disk_full
        size = self._size + PAGE_FACTOR * POSTPONED_BYTES_MAX
        return is_disk_full or self._applier.space_exceeded or size >= CROWDED * self._limit

    def _is_alarmed(self) -> bool:
        return (self._local.member_id, rpc.NOSPACE) in self._applier.alarms

    def may_disarm(self) -> bool:
        """Return whether this member's alarm NOSPACE is active although there is room again.

        There is room if the file is clearly below the quota, and smaller than at the alarm. An
        alarm that came from a large request, which did not fit although the file is small, stays
        until the file shrinks. So does an alarm that a client has raised.
        """
        return self._size < min(self._alarmed_at, SHORT * self._limit) and self._is_alarmed()

    def _raise_alarm(self) -> None:
        if self._is_alarmed():
            return
        self._alarmed_at = self._size
        _log.warn(
            "database space exceeded: `pykvctl doctor` says how to make room, and "
            "--auto-compaction-retention limits the history",
            size=self._size,
            quota=self.quota,
        )
        request = _alarm(self._local.member_id, rpc.AlarmRequest.ACTIVATE)
        self._proposals.propose(Command.ALARM, request.SerializeToString(), request, IGNORED)

    async def check(self) -> None:
        """Check the store's size; defragment and lift alarms where possible. Logs errors."""
        self._note_use()
        # The log and other programs can fill the disk between two commits of the store. So check
        # here too whether temporary spool files must give their space back.
        if spool.is_in_the_way(self._local.directory):
            await off_loop(spool.make_room, self._local.directory)
        is_worth_it = self._backend.size - self._backend.size_in_use >= WORTH * self._limit
        if self._defragments and self.is_short() and is_worth_it and not self._sweeper.sweeping:
            await self._defragment()
        if not self._auto_disarm:
            return
        try:
            await self._end_alarms()
        except RpcError as error:
            if self._repeats.wants(error.message):
                _log.warn("could not lift the alarm NOSPACE; trying again", error=error.message)

    async def _end_alarms(self) -> None:
        if self.may_disarm():
            own = self._local.member_id.to_bytes(8, "big")
            await (
                self._disarm(own) if self._local.is_leader else self._peers.ask_leader(DISARM, own)
            )
        if self._local.is_leader:
            for member, kind in sorted(self._applier.alarms):
                if kind == rpc.NOSPACE and self._is_gone(member):
                    await self._disarm(member.to_bytes(8, "big"))

    def _is_gone(self, member: int) -> bool:
        membership = self._local.membership
        inherited = member in self._alarmed_before and member not in membership.members
        return inherited or member in membership.removed

    async def _disarm(self, payload: bytes) -> bytes:
        """As leader, lift the alarm of a member that has room or was removed. Raises RpcError."""
        member = int.from_bytes(payload, "big")
        if not self._local.is_leader:
            raise Failure.NO_LEADER.error()
        await self._proposals.execute(Command.ALARM, _alarm(member, rpc.AlarmRequest.DEACTIVATE))
        _log.info(
            "lifted the alarm NOSPACE: there is room again",
            member_id=f"{member:x}",
            name=self._peers.name_of(member),
        )
        return b""

    # The methods below free space by defragmenting and compacting.

    async def _defragment(self) -> None:
        clock = asyncio.get_running_loop().time
        started = clock()
        before = self._backend.size
        if started < self._rest_until:
            return
        try:
            await self._committer.flush()
            await self._backend.defragment()
        except Exception as error:  # noqa: BLE001 - the member keeps using its present file
            self._rest_until = clock() + PAUSE_AFTER_FAILURE
            _log.warn("could not defragment; trying again later", error=str(error))
            return
        self._rest_until = clock() + REST * (clock() - started)
        after = self._backend.size
        _log.info("defragmented, as space was short", before=before, after=after, quota=self.quota)

    async def _check_disk(self) -> None:
        assert self._reserve
        backend = self._backend
        await self._reserve.refresh(self._store.revision)
        fills_disk = self._reserve.is_disk_full and backend.size > CAPACITY_MIN_BYTES
        is_short = self._is_alarmed() and backend.size_in_use >= CROWDED * self._limit
        if self._drops_history and (fills_disk or is_short):
            async with self._dropping:
                await self._drop(1)
        if self._reserve.is_disk_full:
            await self._reserve.give_back()
        # Give space back to the disk by defragmenting, if the file is mostly empty and its copy
        # fits.
        if fills_disk and backend.size_in_use < min(backend.size / 2, self._free_bytes()):
            await self._defragment()
        await self._drop_half()

    def _free_bytes(self) -> int:
        return free_bytes(self._local.directory) + spool.borrowed_bytes(self._local.directory)

    async def _drop_for(self, cost: int) -> bool:
        """Compact history until a write of `cost` bytes fits; return whether it does.

        Other writes wait meanwhile, so that what is left at the end is live data.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(WAIT_S), self._dropping:
                if self._fits(cost):
                    return True
                self._holds_writes = True
                try:
                    # Compact the older half of the history. If that frees too little, compact all
                    # of it, and then once more, for the writes that were still in flight.
                    for part in (0.5, 1, 1):
                        await self._drop(part)
                        if self._backend.size_in_use + cost < SHORT * self._limit:
                            break
                finally:
                    self._holds_writes = False
        return self._backend.size_in_use + cost < self._limit

    def _is_crowded(self) -> bool:
        used = self._backend.size_in_use
        self._dropped_to = min(self._dropped_to, used)
        if not self._drops_history or self._dropping.locked():
            return False
        disk = self._backend.size + self._free_bytes()
        capacity = min(self._limit, max(DISK_SHARE * disk, CAPACITY_MIN_BYTES))
        return used > max(CROWDED * capacity, self._dropped_to + GROWTH * capacity)

    async def _drop_half(self) -> None:
        if self._is_crowded():
            async with self._dropping:
                await self._drop(0.5)

    async def _drop(self, part: float) -> None:
        """Compact the older `part` of the revisions, and wait until their pages are free."""
        oldest = max(1, self._store.compact_revision)
        used = self._backend.size_in_use
        revision = self._store.revision_before(int((1 - part) * self._store.kept_revisions))
        if revision > oldest and not self._applier.migration.active:
            _log.info("compacting early, as space is short", revision=revision, size_in_use=used)
            self._sweeper.urgent = revision
            # Ignore a failed compaction: another member may have compacted to this revision
            # already.
            with suppress(RpcError):
                request = rpc.CompactionRequest(revision=revision)
                await self._proposals.execute(Command.COMPACT, request)
        if self._sweeper.sweeping or self._backend.removing:
            # Ignore a failure of the wait for the compaction's end, which only happens if the
            # member is stopping.
            with suppress(RpcError):
                await self._sweeper.swept()
        self._dropped_to = min(used, self._backend.size_in_use)


def _alarm(member: int, action: rpc.AlarmRequest.AlarmAction) -> rpc.AlarmRequest:
    return rpc.AlarmRequest(memberID=member, action=action, alarm=rpc.NOSPACE)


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

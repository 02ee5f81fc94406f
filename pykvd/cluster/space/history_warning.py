"""Warns while there is still time if history that nobody compacts fills the store or the memory.

History is the records that a compaction would remove. It is worth a warning once it takes as much
as is left: the member then has as long to live as the history took to grow.
"""

from __future__ import annotations

import asyncio
import math
from itertools import islice
from sys import getsizeof
from typing import TYPE_CHECKING

from pykvd.cluster.maintenance.periodic import PeriodicTask
from pykvd.cluster.space.history_size import STEP_PAUSE_S, STEP_RECORDS, history_bytes
from pykvd.cluster.space.reserve import free_bytes
from pykvd.common.logs import get_logger

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.store.apply.applier import Applier
    from pykvd.store.datadir.sweeper import Sweeper

#: Seconds between two checks whether history is filling the store or the memory.
INTERVAL = 1.0
#: Seconds after a compaction in which no warning is logged, because the next compaction is
#: expected. Kubernetes compacts every 300 seconds.
COMPACTED_S = 900.0
#: If history takes less than this fraction of all space or memory, live data cause the shortage,
#: and no warning about history is logged.
LEAST_SHARE = 0.1
#: The size of the uncompacted history is measured again once this fraction of the space or memory
#: that was free at the last measurement is used up.
RECHECK_SHARE = 0.2
#: After a warning about uncompacted history, its size is measured again once this fraction of the
#: then free space is used up. Warnings thus come when about a half, an eighth and a thirtieth of
#: all space is free.
REMINDER_SHARE = 0.75
#: The size of the uncompacted history is not measured again until usage has grown by at least this
#: fraction of all space or memory.
LEAST_STEP = 0.02
#: Bytes of memory that the index takes for each old version of a key.
RECORD_MEMORY_BYTES = 44
#: Bytes of memory that the index takes for each key with old versions, without the key's name.
KEY_MEMORY_BYTES = 160

_log = get_logger("quota")


class _Resource:
    """Decides when to measure the disk or memory that uncompacted history takes, and to warn."""

    def __init__(self, measure: Callable[[], Awaitable[int]]) -> None:
        self._measure = measure
        self._due_at = self._share = 0.0

    def reset(self) -> None:
        """Forget the earlier measurements and warnings, as after a compaction."""
        self._due_at = self._share = 0.0

    async def excess(self, used: int, left: int) -> int:
        """Return the bytes that uncompacted history takes if a warning is due now, else 0."""
        whole = used + left
        # Other programs may have taken some of the remaining space or memory, so the next
        # measurement may be due earlier than planned.
        self._due_at = min(self._due_at, used + max(self._share * left, LEAST_STEP * whole))
        if used < max(left, self._due_at):
            return 0
        history = await self._measure()
        is_excess = history >= max(left, LEAST_SHARE * whole)
        self._share = REMINDER_SHARE if is_excess else RECHECK_SHARE
        self._due_at = used + max(self._share * left, LEAST_STEP * whole)
        return history if is_excess else 0


class HistoryWarning(PeriodicTask):
    """Logs a warning when uncompacted history threatens to fill the quota, disk or memory.

    It runs on a member without automatic compaction. A `quota` of 0 leaves the disk as the limit.
    With `compacts_early` (--early-compaction) the member drops history when space is short, so
    history cannot fill the quota. `memory` returns the bytes that the process uses, and the bytes
    that are left for it.
    """

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        sweeper: Sweeper,
        *,
        quota: int,
        compacts_early: bool,
        memory: Callable[[], tuple[int, int] | None],
    ) -> None:
        super().__init__()
        self._local = local
        self._applier = applier
        self._store = applier.store
        self._sweeper = sweeper
        self._quota = quota or math.inf
        self._compacts_early = compacts_early
        self._memory_use = memory
        self._space = _Resource(lambda: history_bytes(self._store))
        self._memory = _Resource(self._in_memory)
        #: The store's revision at the last check.
        self._revision = 0
        #: The compaction revision at the last check. A compaction from before the member's start
        #: counts as if it had happened at the start.
        self._compacted = -1
        self._quiet_until = 0.0

    def start(self) -> None:
        """Start checking the size of the history once a second."""
        self._every(INTERVAL, self.check)

    async def check(self) -> None:
        """Check the store and the memory, and log a warning if history is filling either."""
        store = self._store
        now = asyncio.get_running_loop().time()
        if store.compact_revision > max(0, self._compacted):
            self._compacted = store.compact_revision
            self._quiet_until = now + COMPACTED_S
            self._space.reset()
            self._memory.reset()
        # A migration from another cluster replays the compactions of its source and allows no
        # others, so advice to compact would be useless.
        is_compacted = self._sweeper.sweeping or self._applier.migration.active
        if is_compacted or now < self._quiet_until or store.revision == self._revision:
            return
        self._revision = store.revision
        used = store.backend.size_in_use
        on_disk = store.backend.size + free_bytes(self._local.directory)
        left = max(0, int(min(self._quota, on_disk)) - used)
        can_fill = on_disk < self._quota or not self._compacts_early
        if can_fill and (history := await self._space.excess(used, left)):
            self._warn("the disk" if on_disk < self._quota else "the quota", history, left)
        if (memory := self._memory_use()) and (history := await self._memory.excess(*memory)):
            self._warn("the memory", history, left=memory[1])

    def _warn(self, what: str, history: int, left: int) -> None:
        _log.warn(
            f"history is filling {what}, and writes will stop: nothing compacts it. Restart with "
            "--auto-compaction-retention=1h and --early-compaction (in a Config, "
            "auto_compaction_retention and early_compaction), or discard the history up to now "
            f"with `pykvctl compaction {self._revision}`",
            history_bytes=history,
            left_bytes=left,
        )

    async def _in_memory(self) -> int:
        """Estimate the bytes that old versions of keys take in the in-memory index."""
        index = self._store.index
        size = 0
        keys = iter(list(index.past))
        while step := list(islice(keys, STEP_RECORDS)):
            for key in step:
                name = 0 if key in index.live else getsizeof(key)
                size += KEY_MEMORY_BYTES + name + RECORD_MEMORY_BYTES * len(index.past.get(key, ()))
            await asyncio.sleep(STEP_PAUSE_S)
        return size

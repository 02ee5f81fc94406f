"""Warns while there is still time if history that nobody compacts fills the store or the memory.

History is the records that a compaction would remove. It is worth a warning once it takes as much
as is left: the member then has as long to live as the history took to grow.
"""

from __future__ import annotations

import asyncio
import math
from itertools import chain, islice
from sys import getsizeof
from typing import TYPE_CHECKING

import lmdb

from pykvd.cluster.maintenance.periodic import PeriodicTask
from pykvd.cluster.space.reserve import free_bytes
from pykvd.common.logs import get_logger
from pykvd.store.mvcc.errors import CorruptStoreError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.store.apply.applier import Applier
    from pykvd.store.datadir.sweeper import Sweeper

#: Seconds between two looks.
INTERVAL = 1.0
#: Seconds after a compaction in which the next is expected. Kubernetes compacts every 300.
COMPACTED_S = 900.0
#: History below this share of the whole is not the cause of a shortage; live data are.
LEAST_SHARE = 0.1
#: History is measured again when this share of what was left is used up. After a warning it is
#: more, so that the lines come with about a half, an eighth and a thirtieth of the whole left.
RECHECK_SHARE = 0.2
REMINDER_SHARE = 0.75
#: It is never measured again before this share of the whole is used up.
LEAST_STEP = 0.02
#: Bytes of the file beside each record: its id, and LMDB's node.
RECORD_FILE_BYTES = 22
#: Bytes of the index for each old record, and for each key that has some, without a deleted name.
RECORD_MEMORY_BYTES = 44
KEY_MEMORY_BYTES = 160
#: Records that are measured in one step, and the seconds that requests get between two steps.
STEP_RECORDS = 256
STEP_PAUSE_S = 0.001

_log = get_logger("quota")


class _Resource:
    """Space or memory: decides when its history is measured, and whether that is too much."""

    def __init__(self, measure: Callable[[], Awaitable[int]]) -> None:
        self._measure = measure
        self._due_at = self._share = 0.0

    def reset(self) -> None:
        """Forget the earlier warnings."""
        self._due_at = self._share = 0.0

    async def excess(self, used: int, left: int) -> int:
        """The bytes of history if they call for a warning now, else 0."""
        whole = used + left
        # Others may have taken of what was left.
        self._due_at = min(self._due_at, used + max(self._share * left, LEAST_STEP * whole))
        if used < max(left, self._due_at):
            return 0
        history = await self._measure()
        is_excess = history >= max(left, LEAST_SHARE * whole)
        self._share = REMINDER_SHARE if is_excess else RECHECK_SHARE
        self._due_at = used + max(self._share * left, LEAST_STEP * whole)
        return history if is_excess else 0


class HistoryWarning(PeriodicTask):
    """For a member without automatic compaction; a `quota` of 0 leaves the disk as the limit.

    `memory` tells the bytes that the process uses, and those that are left for it.
    """

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        sweeper: Sweeper,
        *,
        quota: int,
        memory: Callable[[], tuple[int, int] | None],
    ) -> None:
        super().__init__()
        self._local = local
        self._applier = applier
        self._store = applier.store
        self._sweeper = sweeper
        self._quota = quota or math.inf
        self._memory_use = memory
        self._space = _Resource(self._in_file)
        self._memory = _Resource(self._in_memory)
        #: The revisions at the last look. A start counts as the time of an earlier compaction.
        self._revision = 0
        self._compacted = -1
        self._quiet_until = 0.0

    def start(self) -> None:
        """Start the periodic looks."""
        self._every(INTERVAL, self.look)

    async def look(self) -> None:
        """Log a warning if one is due."""
        store = self._store
        now = asyncio.get_running_loop().time()
        if store.compact_revision > max(0, self._compacted):
            self._compacted = store.compact_revision
            self._quiet_until = now + COMPACTED_S
            self._space.reset()
            self._memory.reset()
        # A migration repeats the compactions of its source, and allows no others.
        is_compacted = self._sweeper.sweeping or self._applier.migration.active
        if is_compacted or now < self._quiet_until or store.revision == self._revision:
            return
        self._revision = store.revision
        used = store.backend.size_in_use
        on_disk = store.backend.size + free_bytes(self._local.directory)
        left = max(0, int(min(self._quota, on_disk)) - used)
        if history := await self._space.excess(used, left):
            self._warn("the disk" if on_disk < self._quota else "the quota", history, left)
        if (memory := self._memory_use()) and (history := await self._memory.excess(*memory)):
            self._warn("the memory", history, left=memory[1])

    def _warn(self, what: str, history: int, left: int) -> None:
        _log.warn(
            f"history is filling {what}, and writes will stop: nothing compacts it. Restart with "
            "--auto-compaction-retention=1h (in a Config, auto_compaction_retention), or discard "
            f"the history up to now with `pykvctl compaction {self._revision}`",
            history_bytes=history,
            left_bytes=left,
        )

    async def _in_file(self) -> int:
        """The bytes of history in the file; 0 if it is compacted or replaced meanwhile."""
        store = self._store
        index = store.index
        compacted = store.compact_revision
        size = 0
        # Live keys and history may differ in size by any factor, so counts would not tell.
        ids = chain.from_iterable(list(index.past.values()))
        while step := list(islice(ids, STEP_RECORDS)):
            try:
                size += store.backend.size_of(step).total + RECORD_FILE_BYTES * len(step)
            except (CorruptStoreError, lmdb.Error) as error:
                _log.warn("cannot measure the history", error=str(error))
                return 0
            await asyncio.sleep(STEP_PAUSE_S)
            if store.index is not index or store.compact_revision != compacted:
                return 0
        return size

    async def _in_memory(self) -> int:
        """An estimate of the bytes of history in the index."""
        index = self._store.index
        size = 0
        keys = iter(list(index.past))
        while step := list(islice(keys, STEP_RECORDS)):
            for key in step:
                name = 0 if key in index.live else getsizeof(key)
                size += KEY_MEMORY_BYTES + name + RECORD_MEMORY_BYTES * len(index.past.get(key, ()))
            await asyncio.sleep(STEP_PAUSE_S)
        return size

"""Automatic compaction, by age (`periodic`) or by number of revisions (`revision`)."""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress

from pykvd.cluster.maintenance.periodic import PeriodicTask
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.write.proposals import Proposals
from pykvd.common import clocks
from pykvd.common.etcd.errors import RpcError
from pykvd.common.logs import get_logger
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.commands import Command
from pykvd.store.mvcc.errors import UncertainTimeError
from pykvd.store.mvcc.timeline import EMPTY

#: Seconds between two checks in revision mode (etcd's figure).
REVISION_INTERVAL = 300.0
#: Both modes check ten times as often whether compaction is urgent. Periodic mode also samples the
#: revision then: ten times an hour, or ten times per retention if that is shorter.
SAMPLES = 10
HOUR = 3600.0

_log = get_logger("compactor")


class AutoCompactor(PeriodicTask):
    """Compacts in the background; a retention of 0 turns it off.

    `retention` is in seconds in mode `periodic` and a number of revisions in mode `revision`, which
    checks every `interval` seconds. While `is_urgent()` is true it compacts at every check, but
    never what the retention keeps.
    """

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        proposals: Proposals,
        mode: str,
        retention: float,
        *,
        interval: float = REVISION_INTERVAL,
        is_urgent: Callable[[], bool] = lambda: False,
    ) -> None:
        super().__init__()
        self._local = local
        self._applier = applier
        self._proposals = proposals
        self._retention = retention
        self._interval = interval
        self._is_urgent = is_urgent
        self._mode = mode

    def start(self) -> None:
        """Start the compaction task, unless the retention is 0."""
        if self._retention > 0:
            work = self._periodic() if self._mode == "periodic" else self._by_revision()
            self._spawn(work)

    async def catch_up(self) -> None:
        """Compact at once; the stored times of revisions replace the samples that a start lacks."""
        if not self._retention:
            return
        newest, now = self._applier.store.revision, self._local.machine.time_ns()
        if self._mode != "periodic":
            await self._compact(newest - int(self._retention))
            return
        with suppress(UncertainTimeError):
            then = max(0, now - int(self._retention * 1e9))
            revision = self._applier.timeline.revision_at(then, newest, now)
            if revision and revision > EMPTY:
                await self._compact(revision)

    async def _periodic(self) -> None:
        """Compact every retention period, at most hourly, to the revision of a retention ago."""
        interval = min(self._retention, HOUR) / SAMPLES
        samples: deque[int] = deque(maxlen=round(self._retention / interval))
        ticks = 0
        while True:
            samples.append(self._applier.store.revision)
            await asyncio.sleep(interval)
            ticks += 1
            if len(samples) == samples.maxlen and self._is_due(ticks):
                await self._compact(samples[0])

    async def _by_revision(self) -> None:
        ticks = 0
        while True:
            await asyncio.sleep(self._interval / SAMPLES)
            ticks += 1
            if self._is_due(ticks):
                await self._compact(self._applier.store.revision - int(self._retention))

    def _is_due(self, ticks: int) -> bool:
        return ticks % SAMPLES == 0 or self._is_urgent()

    async def _compact(self, revision: int) -> None:
        if revision <= max(0, self._applier.store.compact_revision) or not self._local.is_leader:
            return
        if self._applier.migration.active:
            return  # migrate-from repeats the source's compactions
        mode = f"auto {self._mode} compaction"
        started = clocks.monotonic()
        _log.info(f"starting {mode}", revision=revision)
        try:
            await self._proposals.execute(Command.COMPACT, rpc.CompactionRequest(revision=revision))
        except RpcError as error:
            _log.warn(f"failed {mode}", revision=revision, error=error.message)
        else:
            took = f"{clocks.monotonic() - started:.6f}s"
            _log.info(f"completed {mode}", revision=revision, took=took)

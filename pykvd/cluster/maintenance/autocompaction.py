"""Automatic compaction, by age (`periodic`) or by number of revisions (`revision`)."""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from itertools import chain
from math import ceil

from pykvd.cluster.maintenance.periodic import PeriodicTask
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.write.proposals import Proposals
from pykvd.common import clocks
from pykvd.common.etcd.errors import RpcError
from pykvd.common.logs import get_logger
from pykvd.common.threads import in_thread
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.commands import Command
from pykvd.store.datadir.old_times import OldTimes
from pykvd.store.mvcc.errors import UncertainTimeError
from pykvd.store.mvcc.revision_times import EMPTY, RESOLUTION_NS

#: Seconds between two automatic compactions in mode `revision` (etcd's figure).
REVISION_INTERVAL = 300.0
#: Checks for a shortage of space between two regular compactions. Periodic mode also samples the
#: revision at each check: ten times an hour, or ten times per retention if that is shorter.
SAMPLES = 10
HOUR = 3600.0
#: The age of history is computed from the stored wall-clock times of writes. In those, a forward
#: jump of the clock looks like a long pause between two writes, and would make history expire
#: early. So a pause adds at most this fraction of the retention to the age.
PAUSE_PART = 0.1
#: Seconds for which the compaction at a start waits for the archive to save the history. After that
#: the member serves, and compacts in the background.
START_WAIT_S = 2.0
#: Seconds between two checks, during a start, whether the archive still needs the history.
START_POLL_S = 0.01
#: Seconds between two checks, after the start, whether the archive still needs the history.
POLL_S = 0.5

_log = get_logger("compactor")


class AutoCompactor(PeriodicTask):
    """Compacts the store's history in the background, by age or by number of revisions.

    `retention` is in seconds in mode `periodic` and a number of revisions in mode `revision`, which
    checks every `interval` seconds; 0 turns compaction off. While `is_urgent()` is true it compacts
    at every check, but never what the retention keeps. Otherwise it waits while
    `archive_needs_history()` is true.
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
        archive_needs_history: Callable[[], bool] = lambda: False,
    ) -> None:
        super().__init__()
        self._local = local
        self._applier = applier
        self._proposals = proposals
        self._retention = retention
        self._interval = interval
        self._is_urgent = is_urgent
        self._archive_needs_history = archive_needs_history
        self._mode = mode
        self._old_times = OldTimes(local.directory)
        #: After `resume`, the revision that the stored revision times show to be overdue for
        #: compaction. It is compacted once this member leads.
        self._overdue: int | None = None
        #: In mode `periodic`: all history after this revision is known to be younger than the
        #: retention. That is measured by the monotonic clock, so it holds even if the wall clock
        #: jumps.
        self._young_after: int | None = None

    def start(self) -> None:
        """Start the compaction task, unless the retention is 0."""
        if self._retention > 0:
            work = self._periodic() if self._mode == "periodic" else self._by_revision()
            self._spawn(work)

    async def catch_up(self) -> None:
        """At a start, compact all history beyond the retention, by the stored revision times."""
        await self._compact_at_start(self._expired_at(self._local.machine.time_ns()))

    async def resume(self) -> None:
        """At a start, compact the history that had exceeded the retention at the last write.

        The stored revision times also serve for the first retention period. What fell due since the
        last write stays for one period unless space is short: watches that resume need it, and the
        clock of a machine that has just booted may be wrong.
        """
        now = self._local.machine.time_ns()
        written = self._applier.revision_times.time_of(self._applier.store.revision, now)
        self._overdue = self._expired_at(now if self._is_urgent() else min(now, written or 0))
        await self._compact_at_start(self._overdue)

    def expired(self) -> int:
        """Return the revision up to which history is older than the retention now.

        A member compacts to that revision before it refuses a write for lack of space. Making room
        then matters more than guarding against a jump of the clock. So a long pause between writes
        counts in full towards the age here, and is not capped by `PAUSE_PART`.
        """
        revision = self._expired_at(self._local.machine.time_ns(), cuts_pauses=False)
        return revision if self._young_after is None else min(revision, self._young_after)

    async def _compact_at_start(self, revision: int) -> None:
        """Compact before the member serves if possible, since it may run only for moments."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + START_WAIT_S
        while self._waits_for_archive(revision):
            if clock() >= deadline:
                self._spawn(self._compact(revision))
                return
            await asyncio.sleep(START_POLL_S)
        await self._compact(revision)

    def _expired_at(self, time_ns: int, elapsed_s: float = 0.0, *, cuts_pauses: bool = True) -> int:
        """Return the revision up to which history is older than the retention; 0 or less if none.

        Ages are computed for the moment `elapsed_s` seconds after the wall-clock time `time_ns`.
        With `cuts_pauses`, a long pause between writes counts only in part, since it may be a jump
        of the clock (`PAUSE_PART`). While the store is short of space, pauses always count in full.
        """
        if not self._retention:
            return 0
        newest = self._applier.store.revision
        now = self._local.machine.time_ns()
        if self._mode != "periodic":
            return self._applier.store.revision_before(int(self._retention))
        with suppress(UncertainTimeError):
            age_ns = int((self._retention - elapsed_s) * 1e9)
            if cuts_pauses and not self._is_urgent():
                then = self._time_before(time_ns, age_ns)
            else:
                then = time_ns - age_ns
            # The wall clock may have been set back since `time_ns`. So compute the cutoff from the
            # present time too, and use the earlier cutoff, which keeps more history.
            then = max(0, min(then, now - int(self._retention * 1e9)))
            revision = self._applier.revision_times.revision_at(then, newest, now)
            if revision is None:
                revision = self._old_times.revision_at(then)
            if revision > EMPTY:
                return revision
        return 0

    def _time_before(self, time_ns: int, age_ns: int) -> int:
        """Return the wall-clock time that is `age_ns` before `time_ns`.

        A long pause between two writes counts only in part towards that age, since it may be a jump
        of the clock (`PAUSE_PART`).
        """
        # The times of writes are stored at most once per RESOLUTION_NS, so even constant writes
        # seem to have pauses of about that length. Those must count in full.
        longest = max(int(PAUSE_PART * self._retention * 1e9), 2 * RESOLUTION_NS)
        stored = chain(self._applier.revision_times.newest_first(), self._old_times.newest_first())
        for written in stored:
            if written < time_ns:
                pause = min(time_ns - written, longest)
                if pause >= age_ns:
                    break
                age_ns -= pause
                time_ns = written
        return time_ns - age_ns

    async def _keep_old_times(self) -> None:
        """Save the store's oldest (time, revision) sample to a file before the store drops it.

        A busy store's revision times may cover less than the retention.
        """
        sample = self._applier.revision_times.next_to_go()
        if sample and self._old_times.is_due(sample[0]):
            compacted = self._applier.store.compact_revision
            try:
                await in_thread(lambda: self._old_times.note(*sample, compacted=compacted))
            except OSError as error:
                _log.warn("cannot save the times of old revisions", error=str(error))

    async def _periodic(self) -> None:
        """Compact every retention period, at most hourly, to the revision of a retention ago."""
        interval = min(self._retention, HOUR) / SAMPLES
        # Round the number of revision samples up, so that the oldest sample is never younger than
        # the retention.
        samples: deque[int] = deque(maxlen=ceil(round(self._retention / interval, 6)))
        started = self._local.machine.time_ns()
        ticks = 0
        while True:
            samples.append(self._applier.store.revision)
            self._young_after = samples[0]
            await self._keep_old_times()
            await asyncio.sleep(interval)
            ticks += 1
            if len(samples) == samples.maxlen:
                if self._is_due(ticks):
                    await self._compact(samples[0])
            elif self._overdue is not None:
                if self._is_due(ticks):
                    # Never compact revisions written since this process started: they are younger
                    # than the retention.
                    self._overdue = min(self._expired_at(started, ticks * interval), samples[0])
                await self._compact(self._overdue)

    async def _by_revision(self) -> None:
        ticks = 0
        while True:
            await asyncio.sleep(self._interval / SAMPLES)
            ticks += 1
            if self._is_due(ticks):
                await self._compact(self._applier.store.revision_before(int(self._retention)))

    def _is_due(self, ticks: int) -> bool:
        return ticks % SAMPLES == 0 or self._is_urgent()

    def _is_wanted(self, revision: int) -> bool:
        if self._applier.migration.active:
            # Do not compact during a migration: migrate-from replays the compactions of its source.
            return False
        return self._local.is_leader and revision > max(0, self._applier.store.compact_revision)

    def _waits_for_archive(self, revision: int) -> bool:
        return self._is_wanted(revision) and self._archive_needs_history() and not self._is_urgent()

    async def _compact(self, revision: int) -> None:
        while self._waits_for_archive(revision):  # noqa: ASYNC110 - it has several causes to end
            await asyncio.sleep(POLL_S)
        if not self._is_wanted(revision):
            return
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

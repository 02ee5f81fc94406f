"""Collects all metrics of one server for a scrape, and keeps recent counts for the doctor."""

from __future__ import annotations

import asyncio
import zlib
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from itertools import chain, product
from typing import TYPE_CHECKING

from pykvd.api.metrics.health import HealthCounts
from pykvd.api.metrics.process import LoopLag
from pykvd.cluster.maintenance.consistency import CHECKS, OUTCOMES
from pykvd.common.exposition import Family, counter, counters, gauge, gauges, labels, render
from pykvd.doctor.windows import COUNTED, ELECTION_WINDOWS, WINDOW_S, Snapshots, lengths

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from pykvd.cluster.archiver.archive_state import ArchiveState
    from pykvd.cluster.maintenance.consistency import ConsistencyMonitor
    from pykvd.cluster.maintenance.key_comparison import KeyComparison
    from pykvd.cluster.maintenance.prober import Prober
    from pykvd.cluster.maintenance.scrubber import Scrubber
    from pykvd.cluster.node.node import Node
    from pykvd.config import Config
    from pykvd.net.tls.configured import MemberTls
    from pykvd.net.tls.loaded import LoadedFile
    from pykvd.net.transport.statistics import Counters

#: Seconds between two snapshots of the counters in the metrics history.
STEP_S = 5.0


class Metrics:
    """The metrics of one server; belongs to its event loop.

    `clients` are the counters of the client listeners; the health endpoints update `health`.
    `memory` tells the bytes that the process uses, and those that are left for it.
    """

    def __init__(
        self,
        node: Node,
        config: Config,
        prober: Prober,
        monitor: ConsistencyMonitor,
        scrubber: Scrubber,
        backups: ArchiveState | None = None,
        *,
        memory: Callable[[], tuple[int, int] | None],
        tls: MemberTls | None,
        key_comparison: KeyComparison,
    ) -> None:
        self._memory = memory
        self._tls = tls
        self._key_comparison = key_comparison
        self.clients: list[Counters] = []
        self.worker_pids: set[int] = set()
        #: The TLS files that each running worker process has loaded, by the worker's slot.
        self.worker_tls_files: dict[int, list[LoadedFile]] = {}
        self.health = HealthCounts()
        #: The state of the backup archiver; None if backups are off.
        self.backups = backups
        self._prober = prober
        self._monitor = monitor
        self._scrubber = scrubber
        self._node = node
        self._config = config
        self._lag = LoopLag()
        self.history = MetricsHistory(self._counts)

    def start(self) -> None:
        """Start measuring the event loop's lag, and keeping the history."""
        self._lag.start()
        self.history.start()

    def stop(self) -> None:
        """Stop measuring the event loop's lag, and stop keeping the history."""
        self._lag.stop()
        self.history.stop()

    def render(self) -> bytes:
        """Render all metrics; the content type is `exposition.CONTENT_TYPE`."""
        return render(self._families())

    def _counts(self) -> Iterator[Family]:
        """Yield the metrics that are cheap to read, which include all that the history keeps."""
        # Import the metric modules only when needed: a member starts sooner without them.
        from pykvd.api.metrics import calls, logs, network, server, storage  # noqa: PLC0415

        timed = self._config.metrics == "extensive"
        yield from calls.families(self.clients, timed=timed)
        node = self._node
        local = self._node.local
        yield from server.families(local, node.applier, node.clock, self._config)
        yield from server.consensus(
            local, node.driver, node.ticker, node.reads.queue, node.membership_follower
        )
        yield from server.requests(
            node.writes.proposals, node.committer, node.scheduler, node.timings
        )
        yield from storage.families(
            node.applier,
            log=node.log,
            disks=node.leader.leadership.disks,
            timings=node.timings,
            sweeper=node.sweeper,
            hub=node.hub,
            lease_keeper=node.leader.leases,
            clients=self.clients,
        )
        yield from network.families(
            local.member_id, node.peers.network, node.event_log, self._prober
        )
        yield from storage.quota_counts(self._node.applier)
        yield from logs.families(sum(each.log_lines_dropped for each in self.clients))
        yield from self._lag.families()

    def _families(self) -> Iterator[Family]:
        from pykvd.api.metrics import certificates, process, settings, storage  # noqa: PLC0415

        applier = self._node.applier
        yield from self._counts()
        yield from storage.quota_use(applier)
        yield from self._comparisons()
        if self.backups:
            from pykvd.api.metrics import backups  # noqa: PLC0415

            yield from backups.families(self.backups, self._config.backup_every)
        own_files = self._tls.loaded_files() if self._tls else []
        all_files = list(chain(own_files, *self.worker_tls_files.values()))
        yield from certificates.families(all_files, self.clients)
        yield from certificates.of_clients(self.clients)
        yield from settings.families(
            self._config, applier.tokens, own_files, has_auth=applier.auth.enabled
        )
        yield settings.v2_unprotected(applier)
        yield settings.differing_keys(self._key_comparison.differs)
        yield from process.resources(self._config, self._memory())
        yield from process.families(self.worker_pids)
        yield from self.health.families()

    def _comparisons(self) -> Iterator[Family]:
        """Yield the metrics of the leader's consistency checks, and of this member's own."""
        yield counters(
            "pykvd_consistency_checks_total",
            "Comparisons of this member, as leader, with the others.",
            (
                (labels(check=check, outcome=outcome), self._monitor.outcomes[check, outcome])
                for check, outcome in product(CHECKS, OUTCOMES)
            ),
        )
        yield counter(
            "pykvd_consistency_passes_total",
            "How often all stored records were read and compared.",
            self._monitor.passes,
        )
        yield gauge(
            "pykvd_consistency_last_pass_timestamp_seconds",
            "When this member, as leader, last finished comparing all records; else its start.",
            self._monitor.passed_at,
        )
        yield gauges(
            "pykvd_consistency_uncompared_seconds",
            "For how long this member, as leader, could not compare its data with a peer's.",
            (
                (labels(To=f"{member:x}"), seconds)
                for member, seconds in self._monitor.uncompared_seconds().items()
            ),
        )
        yield gauges(
            "pykvd_consistency_table_differs",
            "Whether this member, as leader, found other users, roles, leases or quotas at a peer.",
            (
                (labels(To=f"{member:x}", table=table), int(differs))
                for (member, table), differs in self._monitor.table_differences.verdicts().items()
            ),
        )
        yield gauge(
            "pykvd_scrub_last_pass_timestamp_seconds",
            "When this member last found its whole store to match its checksums.",
            self._scrubber.passed_at,
        )
        yield gauge(
            "pykvd_store_corrupt",
            "Whether this member knows that its data are corrupt, and serves no keys.",
            int(bool(self._node.local.corruption)),
        )


class MetricsHistory:
    """Keeps periodic snapshots of metrics, so that `doctor` can see how they changed recently.

    The snapshots reach back as far as the longest time span that the doctor examines.
    """

    def __init__(self, families: Callable[[], Iterable[Family]]) -> None:
        self._families = families
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        # The first snapshot is empty, because all counts are 0 at the start.
        first = self._loop.time(), zlib.compress(b"")
        self._kept = deque([first], maxlen=int(ELECTION_WINDOWS * WINDOW_S / STEP_S) + 1)

    def start(self) -> None:
        """Start taking snapshots."""
        self._timer = self._loop.call_later(STEP_S, self._keep)

    def stop(self) -> None:
        """Stop taking snapshots."""
        if self._timer:
            self._timer.cancel()

    def _keep(self) -> None:
        self.start()
        # A lazy import may fail for lack of a file descriptor; the next snapshot tries again.
        with suppress(OSError):
            self._kept.append((self._loop.time(), zlib.compress(self._take(), 1)))

    def _take(self) -> bytes:
        # Leave out counters that are 0, as most are. Keep empty histogram buckets, because
        # quantiles are computed from their bounds.
        return render(
            each._replace(help="", samples=[s for s in each.samples if s[1] or "le=" in s[0]])
            for each in self._families()
            if each.name in COUNTED
        )

    def snapshots(self, window_s: float) -> Snapshots:
        """Return the counters now, and at the start of each time span that `doctor` checks.

        Each span gets the newest snapshot that is at least that old, or else the oldest.
        """
        now = self._loop.time()
        chosen = dict(
            next((each for each in reversed(self._kept) if now - each[0] >= age), self._kept[0])
            for age in lengths(window_s)
        )
        earlier = [(now - at, zlib.decompress(text).decode()) for at, text in chosen.items()]
        return [(0.0, self._take().decode()), *earlier]

"""`Metrics`: collects all metrics of one server for a scrape."""

from __future__ import annotations

from itertools import product
from typing import TYPE_CHECKING

from pykvd.api.metrics import quotas
from pykvd.api.metrics.exposition import Family, counter, counters, labels, render
from pykvd.api.metrics.health import HealthCounts
from pykvd.api.metrics.process import LoopLag
from pykvd.cluster.maintenance.consistency import CHECKS, OUTCOMES

if TYPE_CHECKING:
    from collections.abc import Iterator

    from pykvd.cluster.maintenance.archive_state import ArchiveState
    from pykvd.cluster.maintenance.consistency import ConsistencyMonitor
    from pykvd.cluster.maintenance.prober import Prober
    from pykvd.cluster.node.node import Node
    from pykvd.config import Config
    from pykvd.net.transport.statistics import Counters


class Metrics:
    """The metrics of one server; belongs to its event loop.

    `clients` are the counters of the client listeners; the health endpoints update `health`.
    """

    def __init__(
        self,
        node: Node,
        config: Config,
        prober: Prober,
        monitor: ConsistencyMonitor,
        backups: ArchiveState | None = None,
    ) -> None:
        self.clients: list[Counters] = []
        self.health = HealthCounts()
        #: The archiver's state, if there is one.
        self.backups = backups
        self._prober = prober
        self._monitor = monitor
        self._node = node
        self._config = config
        self._lag = LoopLag()

    def start(self) -> None:
        """Start measuring the event loop's lag."""
        self._lag.start()

    def stop(self) -> None:
        """Stop measuring."""
        self._lag.stop()

    def render(self) -> bytes:
        """Render all metrics; the content type is `exposition.CONTENT_TYPE`."""
        return render(self._families())

    def _families(self) -> Iterator[Family]:
        # Import only at the first scrape.
        from pykvd.api.metrics import calls, certificates, network, process, server, storage  # noqa: PLC0415
        from pykvd.net.tls.inventory import member_files  # noqa: PLC0415

        timed = self._config.metrics == "extensive"
        yield from calls.families(self.clients, timed=timed)
        yield from server.families(self._node, self._config)
        yield from storage.families(self._node, self.clients)
        yield from network.families(self._node, self._prober)
        yield from quotas.families(self._node.applier.quotas.by_prefix.values())
        yield from self._comparisons()
        if self.backups:
            from pykvd.api.metrics import backups  # noqa: PLC0415

            yield from backups.families(self.backups, self._config.backup_every)
        yield from certificates.families(member_files(self._config))
        yield from process.families()
        yield from self.health.families()
        yield from self._lag.families()

    def _comparisons(self) -> Iterator[Family]:
        """Yield the metrics of the leader's consistency checks."""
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

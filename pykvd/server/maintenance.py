"""A member's background work: automatic compaction, comparisons, probes, backups, metrics."""

import asyncio
import random
from dataclasses import replace
from typing import TYPE_CHECKING

from pykvd.api.metrics import Metrics
from pykvd.api.v3.services import Services
from pykvd.cluster.archiver.archive_position import PositionKeeper
from pykvd.cluster.maintenance.autocompaction import AutoCompactor
from pykvd.cluster.maintenance.key_comparison import KeyComparison
from pykvd.cluster.maintenance.prober import Prober
from pykvd.cluster.maintenance.scrubber import Scrubber
from pykvd.cluster.maintenance.token_uses import TokenUses
from pykvd.cluster.node.node import Node
from pykvd.cluster.space.history_warning import HistoryWarning
from pykvd.common.logs import get_logger
from pykvd.common.threads import in_thread
from pykvd.config import Config, ConfigError
from pykvd.server.forming.addresses import Addresses
from pykvd.server.machine_memory import memory_use, memory_use_within_limits
from pykvd.server.wiring import (
    make_autopilot,
    make_monitor,
    make_space,
    source_of,
)
from pykvd.store.auth.tokens import SimpleTokens, Tokens
from pykvd.store.mvcc.errors import StoreDamagedError

if TYPE_CHECKING:
    from pykvd.api.v3.tracing import CallTracer
    from pykvd.cluster.archiver.archiver import Archiver
    from pykvd.net.tls.configured import MemberTls
    from pykvd.store.archive.objects import Archive

_MEBIBYTE = 1 << 20
_log = get_logger("server")


class MaintenanceTasks:
    """Owns a member's background tasks; create it before the member serves peer calls."""

    def __init__(
        self,
        node: Node,
        config: Config,
        tls: "MemberTls | None" = None,
        archive: "Archive | None" = None,
    ) -> None:
        """Create the member's background tasks, such as compaction and backups, unstarted."""
        self._node = node
        self._config = config
        gates = config.feature_gates
        self._compactor = AutoCompactor(
            node.local,
            node.applier,
            node.writes.proposals,
            config.auto_compaction_mode,
            config.compaction_retention,
            is_urgent=self._is_space_short,
            archive_needs_history=lambda: bool(self.archiver and self.archiver.needs_history()),
        )
        self.space = make_space(
            node,
            config.quota_backend_bytes,
            auto_disarm=config.auto_disarm,
            compacts_early=config.early_compaction,
            expired=self._compactor.expired if config.compaction_retention else None,
        )
        self._history_warning = HistoryWarning(
            node.local,
            node.applier,
            node.sweeper,
            quota=self.space.quota,
            compacts_early=config.early_compaction,
            memory=memory_use_within_limits,
        )
        self._prober = Prober(node.local, node.peers, node.clock)
        tokens = node.applier.tokens
        self._token_uses = (
            TokenUses(node.local, node.peers, node.applier.auth, tokens)
            if isinstance(tokens, SimpleTokens)
            else None
        )
        self._key_comparison = KeyComparison(node.local, node.peers, _shared_keys(tokens, archive))
        self._monitor = make_monitor(
            node,
            hash_interval=config.corrupt_check_time,
            compact_hash_interval=(
                config.compact_hash_check_time if gates.enabled("CompactHashCheck") else 0.0
            ),
            replaces_itself=config.on_damage == "rejoin",
        )
        self._scrubber = Scrubber(node.store, node.local.machine)
        self._reporting: asyncio.Task[None] | None = None
        node.local.while_corrupt.append(self._report_corruption)
        self.autopilot = make_autopilot(node, config, tls.dialler if tls else None)
        self._addresses = Addresses(node.local, node.peers, node.reconfigurer, config)
        self.archiver = _make_archiver(node, config, archive) if archive else None
        self._positions = (
            self.archiver.positions if self.archiver else PositionKeeper(source_of(node))
        )
        self._exchange: asyncio.Task[bool] | None = None
        state = self.archiver.state if self.archiver else None
        self.metrics = Metrics(
            node,
            config,
            self._prober,
            self._monitor,
            self._scrubber,
            state,
            memory=memory_use,
            tls=tls,
            key_comparison=self._key_comparison,
        )
        self._tracer = _make_tracer(config) if config.enable_distributed_tracing else None

    def _is_space_short(self) -> bool:
        return self.space.usage.is_short()

    def traced(self, services: Services) -> Services:
        """Wrap the gRPC services in tracing, if `--enable-distributed-tracing` is set."""
        if self._tracer is None:
            return services
        unary = self._tracer.unary(services.unary)
        streams = self._tracer.streams(services.streams)
        return replace(services, unary=unary, streams=streams)

    async def prepare(self) -> None:
        """Defragment and check the data before the start. Raises StorageMismatchError."""
        await self._defragment_if_worth_it()
        if self._config.feature_gates.enabled("InitialCorruptCheck"):
            self._node.membership_follower.reach_members()
            await self._monitor.check_at_start()

    async def _defragment_if_worth_it(self) -> None:
        """Defragment when that frees `--bootstrap-defrag-threshold-megabytes` or more."""
        threshold = self._config.bootstrap_defrag_threshold_megabytes * _MEBIBYTE
        backend = self._node.store.backend
        free = backend.size - backend.size_in_use
        if not 0 < threshold <= free:
            return
        before = backend.size
        _log.info("defragmenting before the start", bytes_to_copy=backend.size_in_use)
        await backend.defragment()
        _log.info("defragmented before the start", before=before, after=backend.size)

    def _report_corruption(self) -> None:
        """Log once that the member's data are corrupt, and what to do."""
        # Imported late, so that healthy members start without it.
        from pykvd.server.forming.advice import advise  # noqa: PLC0415

        def report() -> None:
            advise(self._config, error, members)
            _log.error(
                "the data of this member are corrupt; it serves no keys",
                error=str(error),
                afterwards="if `pykvctl alarm list` shows CORRUPT, run `pykvctl alarm disarm`",
            )

        if self._reporting is None:
            node = self._node
            file = node.store.backend.environment.contents.file
            members = node.local.membership.in_order()
            error = StoreDamagedError(file, -1, node.local.corruption)
            # Log the corruption from a thread: the message names the newest backup to restore, and
            # listing the backup archive to find it blocks.
            self._reporting = asyncio.create_task(asyncio.to_thread(report))

    async def start(self) -> None:
        """Start the background tasks; the node must have started."""
        await self._prober.start()
        if self._token_uses:
            await self._token_uses.start()
        self._key_comparison.start()
        self._compactor.start()
        if not self._config.compaction_retention:
            self._history_warning.start()
        await self.space.start()
        self._monitor.start()
        self._scrubber.start()
        self.autopilot.start()
        self._addresses.record_own()
        if self.archiver:
            self.archiver.start()
        # Even with backups turned off, members tell each other up to which point the cluster's
        # changes were archived. A new member needs to know that if backups are turned on again.
        else:
            self._exchange = asyncio.create_task(self._positions.exchange())
        self.metrics.start()

    async def resume(self) -> None:
        """At a start, compact the history that had exceeded its retention at the last write."""
        await self._compactor.resume()

    async def catch_up(self) -> None:
        """At a start, compact the history that has exceeded its retention by now."""
        await self._compactor.catch_up()

    def stop(self) -> None:
        """Stop all background tasks except the archiver."""
        if self._exchange:
            self._exchange.cancel()
        self._compactor.stop()
        self._history_warning.stop()
        self.space.stop()
        self._prober.stop()
        if self._token_uses:
            self._token_uses.stop()
        self._key_comparison.stop()
        self._monitor.stop()
        self._scrubber.stop()
        self.autopilot.stop()
        self._addresses.stop()
        self.metrics.stop()

    async def finish(self) -> str:
        """At a stop, write the last changes to the backup archive; returns why that failed.

        Call it once there are no new changes. The result is empty after a success.
        """
        if not self.archiver:
            return ""
        return await self.archiver.finish()

    def abandon(self) -> None:
        """Stop the archiver at once."""
        if self.archiver:
            self.archiver.stop()

    async def send_last_spans(self) -> None:
        """Export the tracing spans of the last calls, once those have ended."""
        if self._tracer:
            await in_thread(self._tracer.close)


def open_archive(config: Config) -> "Archive | None":
    """Open the archive at `--backup-to`, if it is set. Raises ConfigError if it is unusable."""
    if not config.backup_to:
        return None
    # Imported late, so that members without backups start sooner.
    from pykvd.store.archive import ArchiveError  # noqa: PLC0415
    from pykvd.store.archive.objects import Archive  # noqa: PLC0415

    try:
        return Archive.open(config.backup_to, config.backup_key_file)
    except ArchiveError as error:
        raise ConfigError(f"--backup-to: {error}") from None


def _shared_keys(tokens: Tokens, archive: "Archive | None") -> dict[str, bytes]:
    """Return the secret keys that all members should share, by the flag that names each."""
    keys = {}
    if tokens.key:
        keys["auth-token"] = tokens.key
    if archive:
        keys["backup-key-file"] = archive.writing_key
    return keys


def _make_archiver(node: Node, config: Config, archive: "Archive") -> "Archiver":
    from pykvd.cluster.archiver.archiver import Archiver  # noqa: PLC0415

    return Archiver(source_of(node), config, archive)


def _make_tracer(config: Config) -> "CallTracer":
    """Make the tracer, if tracing is on. Raises ConfigError if its packages are missing."""
    # Imported late, because the tracing packages are heavy and rarely used.
    from pykvd.api.v3.tracing import CallTracer, make_provider  # noqa: PLC0415

    rate = config.distributed_tracing_sampling_rate
    return CallTracer(make_provider(config), rate, random.Random())

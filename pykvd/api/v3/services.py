"""All services of a member, by method path: what listeners, gateways and embedded clients call."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from functools import cache, partial
from typing import TYPE_CHECKING

from pykvd.api.v3.access import Access
from pykvd.api.v3.answer_memory import AnswerMemory
from pykvd.api.v3.auth import AuthService
from pykvd.api.v3.cluster import ClusterService
from pykvd.api.v3.guard import Guard
from pykvd.api.v3.kv import KVService
from pykvd.api.v3.lazy import (
    HEALTH,
    HEALTH_WATCH,
    REFLECTION,
    add_concurrency_services,
    lazy_handlers,
)
from pykvd.api.v3.lease import LeaseService
from pykvd.api.v3.load import LoadService
from pykvd.api.v3.long_reads import LongReads
from pykvd.api.v3.maintenance import MaintenanceService
from pykvd.api.v3.migration import MigrationService
from pykvd.api.v3.overview import OverviewService
from pykvd.api.v3.paced_answers import PacedAnswers
from pykvd.api.v3.passwords import Passwords
from pykvd.api.v3.prefix_quotas import QuotaService
from pykvd.api.v3.timeline import TimelineService
from pykvd.api.v3.tree import TreeService
from pykvd.api.v3.watch import WatchService
from pykvd.api.v3.writes import WritesService
from pykvd.common.etcd.errors import Failure
from pykvd.common.etcd.methods import REPEATABLE, WRITES_BEGIN
from pykvd.net.transport.budget import MemoryBudget
from pykvd.store.mvcc.backend.spool import Spool, client_spool

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

    from pykvd.api.v3.health import HealthService
    from pykvd.cluster.node.node import Node
    from pykvd.cluster.space.admission import Space
    from pykvd.config import Config
    from pykvd.net.transport import StreamHandler, UnaryHandler


@dataclass(frozen=True, slots=True)
class Services:
    """All gRPC handlers of a member, wrapped in their checks, and the objects behind them."""

    unary: Mapping[str, UnaryHandler]
    streams: Mapping[str, StreamHandler]
    guard: Guard
    passwords: Passwords
    space: Space
    watch: WatchService
    lease: LeaseService

    @property
    def overdue(self) -> dict[str, tuple[int, str]]:
        """Map each method that can change data to etcd's error for a call that timed out.

        Such a call may still take effect.
        """
        response = Failure.TIMEOUT.code, Failure.TIMEOUT.text
        return dict.fromkeys(self.unary.keys() - REPEATABLE, response)

    def stop(self) -> None:
        """Stop the background work of the services."""
        self.guard.stop()
        self.passwords.stop()
        self.lease.renewals.stop()


def make_services(
    node: Node, config: Config, scratch: Path, space: Space, budget: MemoryBudget | None = None
) -> Services:
    """The services of `node`; `scratch` is a directory for temporary files."""
    local = node.local
    applier = node.applier
    peers = node.peers
    timings = node.timings
    proposals = node.writes.proposals
    reads = node.reads
    access = Access(applier, node.committer, node.audit, client_cert_auth=config.client_cert_auth)
    timings.user_of = access.user
    node.scheduler.identify = access.client
    passwords = Passwords(config.bcrypt_cost, clock=asyncio.get_running_loop().time)
    answers = make_answers(node, scratch, budget or MemoryBudget())
    kv = make_kv(node, space, access, config.max_txn_ops, answers)
    lease = LeaseService(local, applier, proposals, reads, peers, space, access)
    interval = config.watch_progress_notify_interval
    watch = WatchService(
        local, applier, node.hub, timings, access, answers, progress_interval=interval
    )
    maintenance = make_maintenance(node, space, access, answers.spool, config.snapshot_format)
    auth = AuthService(
        applier, proposals, reads, access, passwords, audit=node.audit, machine=local.machine
    )
    cluster = make_cluster(node, access)
    overview = make_overview(node, access, maintenance, partial(_console_url, config))
    timeline = TimelineService(applier, reads, local.machine, access)
    tree = TreeService(applier, reads, access)
    load = LoadService(local.member_id, applier, peers, timings, access, watch)
    migration = MigrationService(applier, proposals, node.feature_level, space, access)
    quotas = QuotaService(applier, proposals, reads, node.feature_level, access)
    writes = WritesService(applier, kv, lease, config.max_request_bytes, local.machine.time_ns)
    unary = load.unary() | migration.unary() | quotas.unary() | writes.unary()
    for service in (kv, lease, cluster, maintenance, auth, timeline, overview, tree):
        unary |= service.unary()
    streams: dict[str, StreamHandler] = {}
    for streaming in (kv, lease, watch, maintenance):
        streams |= streaming.streams()
    add_concurrency_services(unary, streams)
    if config.discovery_only:
        unary = {}
        streams = {}
    guard = Guard(local, applier, reads, timings, access, requires_auth=config.require_auth)
    _add_health(node, unary, streams)
    # Reflection and Writes.Begin bypass the guard, because they need neither a leader nor
    # permissions.
    reflection = _reflection((*unary, *streams))
    unary = guard.unary(unary) | ({} if config.discovery_only else {WRITES_BEGIN: writes.begin})
    return Services(
        unary, guard.streams(streams) | reflection, guard, passwords, space, watch, lease
    )


def make_answers(node: Node, scratch: Path, budget: MemoryBudget) -> PacedAnswers:
    """Build the sender of long responses, with its memory accounting and temporary files."""
    spool = client_spool(scratch, node.applier.store.backend, node.local.config.quota_bytes)
    return PacedAnswers(AnswerMemory(budget), spool, node.local.machine.stopwatch)


def make_kv(
    node: Node, space: Space, access: Access, max_txn_ops: int, answers: PacedAnswers
) -> KVService:
    """The KV service of `node`."""
    return KVService(
        node.applier,
        node.writes.proposals,
        node.reads,
        node.timings,
        space,
        access,
        long_reads=LongReads(node.local, node.applier, node.reads, node.timings, access, answers),
        feature_level=node.feature_level,
        sweeper=node.sweeper,
        stopwatch=node.local.machine.stopwatch,
        max_txn_ops=max_txn_ops,
    )


def make_maintenance(
    node: Node, space: Space, access: Access, spool: Spool, snapshot_format: str
) -> MaintenanceService:
    """The Maintenance service of `node`."""
    return MaintenanceService(
        node.local,
        node.applier,
        node.writes.proposals,
        space,
        access,
        raft=node.raft,
        committer=node.committer,
        sweeper=node.sweeper,
        leader=node.leader,
        spool=spool,
        snapshot_format=snapshot_format,
    )


def make_cluster(node: Node, access: Access) -> ClusterService:
    """The Cluster service of `node`."""
    return ClusterService(
        node.local,
        node.applier,
        node.reads,
        node.peers,
        access,
        reconfigurer=node.reconfigurer,
        raft=node.raft,
        log=node.leader.leadership.disks.log,
    )


def make_overview(
    node: Node,
    access: Access,
    maintenance: MaintenanceService,
    console_url: Callable[[], str] = str,
) -> OverviewService:
    """The Overview service of `node`."""
    return OverviewService(
        node.local,
        node.applier,
        node.peers,
        access,
        event_log=node.event_log,
        statistics_history=node.statistics_history,
        leader=node.leader,
        status=maintenance.describe,
        console_url=console_url,
    )


def _console_url(config: Config) -> str:
    # Imported late, because it loads the HTTP server's modules, which would slow down the start of
    # a member that does not need them.
    from pykvd.api.console.address import console_url  # noqa: PLC0415

    return console_url(config)


def _add_health(
    node: Node, unary: dict[str, UnaryHandler], streams: dict[str, StreamHandler]
) -> None:
    @cache
    def health() -> HealthService:
        from pykvd.api.v3.health import HealthService  # noqa: PLC0415

        return HealthService(node.local, node.leader.leadership.disks, (*unary, *streams))

    unary |= lazy_handlers(lambda: health().unary(), *HEALTH)
    streams |= lazy_handlers(lambda: health().streams(), HEALTH_WATCH)


def _reflection(paths: tuple[str, ...]) -> dict[str, StreamHandler]:
    def load() -> Mapping[str, StreamHandler]:
        from pykvd.api.v3.reflection import ReflectionService  # noqa: PLC0415

        return ReflectionService(paths).streams()

    return lazy_handlers(load, *REFLECTION)

"""All services of a member, by method path: what listeners, gateways and embedded clients call."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING

from pykvd.api.v3.access import Access
from pykvd.api.v3.auth import AuthService
from pykvd.api.v3.cluster import ClusterService
from pykvd.api.v3.concurrency import add_concurrency_services
from pykvd.api.v3.guard import Guard
from pykvd.api.v3.kv import KVService
from pykvd.api.v3.lazy import HEALTH, HEALTH_WATCH, REFLECTION, lazy_handlers
from pykvd.api.v3.lease import LeaseService
from pykvd.api.v3.load import LoadService
from pykvd.api.v3.maintenance import MaintenanceService
from pykvd.api.v3.migration import MigrationService
from pykvd.api.v3.overview import OverviewService
from pykvd.api.v3.passwords import Passwords
from pykvd.api.v3.prefix_quotas import QuotaService
from pykvd.api.v3.timeline import TimelineService
from pykvd.api.v3.tree import TreeService
from pykvd.api.v3.watch import WatchService
from pykvd.common.errors import Failure
from pykvd.common.methods import REPEATABLE

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from pykvd.api.v3.health import HealthService
    from pykvd.cluster.node.node import Node
    from pykvd.cluster.node.space_quota import SpaceQuota
    from pykvd.config import Config
    from pykvd.net.transport import StreamHandler, UnaryHandler


@dataclass(frozen=True, slots=True)
class Services:
    """The handlers, including the checks in front of them."""

    unary: Mapping[str, UnaryHandler]
    streams: Mapping[str, StreamHandler]
    guard: Guard
    passwords: Passwords
    quota: SpaceQuota

    @property
    def overdue(self) -> dict[str, tuple[int, str]]:
        """Errors for calls that time out but may still take effect, by method (as in etcd)."""
        answer = Failure.TIMEOUT.code, Failure.TIMEOUT.text
        return dict.fromkeys(self.unary.keys() - REPEATABLE, answer)

    def stop(self) -> None:
        """Stop the background work of the services."""
        self.guard.stop()
        self.passwords.stop()


def make_services(node: Node, config: Config, scratch: Path, quota: SpaceQuota) -> Services:
    """The services of `node`; `scratch` is a directory for temporary files."""
    access = Access(node, client_cert_auth=config.client_cert_auth)
    node.timings.user_of = access.user
    node.scheduler.identify = access.client
    passwords = Passwords(config.bcrypt_cost, clock=asyncio.get_running_loop().time)
    kv = KVService(node, quota, access, max_txn_ops=config.max_txn_ops)
    lease = LeaseService(node, quota, access)
    watch = WatchService(node, access, progress_interval=config.watch_progress_notify_interval)
    maintenance = MaintenanceService(
        node, quota, access, scratch=scratch, snapshot_format=config.snapshot_format
    )
    auth = AuthService(node, access, passwords)
    unary: dict[str, UnaryHandler] = {}
    cluster, timeline = ClusterService(node, access), TimelineService(node, access)
    overview = OverviewService(node, access, maintenance.describe)
    tree = TreeService(node, access)
    unary |= LoadService(node, access, watch).unary()
    unary |= MigrationService(node, quota, access).unary()
    unary |= QuotaService(node, access).unary()
    for service in (kv, lease, cluster, maintenance, auth, timeline, overview, tree):
        unary |= service.unary()
    streams: dict[str, StreamHandler] = {}
    for streaming in (kv, lease, watch, maintenance):
        streams |= streaming.streams()
    add_concurrency_services(unary, streams)
    if config.discovery_only:
        unary, streams = {}, {}
    guard = Guard(node, access)
    _add_health(node, unary, streams)
    # Outside the guard: reflection needs neither a leader nor permissions.
    reflection = _reflection((*unary, *streams))
    return Services(
        guard.unary(unary), guard.streams(streams) | reflection, guard, passwords, quota
    )


def _add_health(
    node: Node, unary: dict[str, UnaryHandler], streams: dict[str, StreamHandler]
) -> None:
    @cache
    def health() -> HealthService:
        from pykvd.api.v3.health import HealthService  # noqa: PLC0415

        return HealthService(node, (*unary, *streams))

    unary |= lazy_handlers(lambda: health().unary(), *HEALTH)
    streams |= lazy_handlers(lambda: health().streams(), HEALTH_WATCH)


def _reflection(paths: tuple[str, ...]) -> dict[str, StreamHandler]:
    def load() -> Mapping[str, StreamHandler]:
        from pykvd.api.v3.reflection import ReflectionService  # noqa: PLC0415

        return ReflectionService(paths).streams()

    return lazy_handlers(load, *REFLECTION)

"""Dashboards and alert rules: every metric that ours or etcd's name exists, and moves."""

from __future__ import annotations

import asyncio
import json
import re
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

import grpc.aio
import pytest
import yaml

from pykvd.cluster.archiver import archive_state
from pykvd.cluster.node.read.reads import SLOW_S
from pykvd.cluster.node.responder import FutureResponder
from pykvd.pb import quota_pb2
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from tests.harness import eventually, methods
from tests.harness.certificates import CertificateAuthority
from tests.integration.cluster.together import NAMES, Together, together

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

DEPLOY = Path(__file__).parents[3] / "deploy"
SERIES = re.compile(r"\b(?:etcd|grpc|pykvd|process|os)_[a-z0-9_]+")
LABELS = re.compile(r"\{[^{}]*\}|\b(?:by|without|on)\s*\([^()]*\)")

#: What the dashboard and alert rules published with etcd ask for (contrib/mixin).
OF_ETCD = {
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_round_trip_time_seconds_bucket",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_sent_failures_total",
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "grpc_server_handled_total",
    "grpc_server_handling_seconds_bucket",
    "grpc_server_started_total",
    "process_resident_memory_bytes",
}
#: Settings, and limits of the process.
CONSTANT = {
    "etcd_server_quota_backend_bytes",
    "process_max_fds",
    "pykvd_descriptors_budget",
    "etcd_server_id",
    "pykvd_backup_interval_seconds",
    "pykvd_backup_allowed_age_seconds",
    "pykvd_certificate_expiry_timestamp_seconds",
    "process_start_time_seconds",
    "pykvd_setting_info",
    "pykvd_store_skipped_revisions",  # set by a restore: tests/integration/store has one
    "pykvd_unsafe_no_fsync",
    "pykvd_v2_unprotected",  # set by an older release: tests/integration/v2 has such a store
    "pykvd_version",
}
#: What tests/integration/doctor moves, with other clusters, other members and a busy machine.
BY_DOCTOR = {
    "pykvd_backup_key_missing",
    "pykvd_backup_store_behind",
    "pykvd_cluster_info",
    "pykvd_cluster_voters",
    "pykvd_consistency_table_differs",
    "pykvd_consistency_uncompared_seconds",
    "pykvd_log_delay_seconds",
    "pykvd_log_dropped_lines_total",
    "pykvd_loop_cpu_wait_seconds_total",
    "pykvd_disk_available_bytes",
    "pykvd_memory_used_bytes",
    "pykvd_memory_usable_bytes",
    "pykvd_setup_unfinished",
    "pykvd_tls_reload_failed",
    "pykvd_leader_handovers_seen_total",
    "etcd_server_is_learner",
    "etcd_debugging_auth_revision",
}
#: What exists only with certificates in use or with keys, as in tests/integration/doctor.
WITH_CREDENTIALS = {
    "pykvd_client_certificate_expiry_timestamp_seconds",
    "pykvd_needed_ca_expiry_timestamp_seconds",
    "pykvd_peer_key_differs",
}


def named_by(expression: str) -> set[str]:
    """The names of series in a PromQL expression."""
    return set(SERIES.findall(LABELS.sub("", expression)))


def dashboard() -> set[str]:
    panels = json.loads((DEPLOY / "grafana" / "pykvd.json").read_text())["panels"]
    targets = [target["expr"] for panel in panels for target in panel.get("targets", [])]
    return set().union(*map(named_by, targets))


def alerts() -> set[str]:
    (group,) = yaml.safe_load((DEPLOY / "prometheus" / "pykvd-alerts.yaml").read_text())["groups"]
    return set().union(*(named_by(rule["expr"]) for rule in group["rules"]))


class Scrapes:
    """What the members told, as Prometheus reads it: the values that each series has had."""

    def __init__(self, cluster: Together) -> None:
        self._cluster = cluster
        self._first: set[tuple[str, ...]] = set()
        self.values: dict[str, dict[tuple[str, ...], set[float]]] = {}

    def take(self) -> None:
        """Scrape every member that runs."""
        for name, server in self._cluster.servers.items():
            if server.metrics:
                for sample, labels, value in samples(server.metrics.render()):
                    seen = self.values.setdefault(sample, {})
                    seen.setdefault((name, labels), set()).add(value)

    def remember_first(self) -> None:
        """Scrape, and take what there is for what is there from the start."""
        self.take()
        self._first = {(name, labels) for name, found in self.values.items() for labels in found}

    def moved(self, name: str) -> bool:
        """Whether any series of this name has had two values, or came up after the start."""
        found = self.values.get(name, {})
        return any(
            len(values) > 1 or (name, labels) not in self._first for labels, values in found.items()
        )

    async def move(self, name: str, cause: Callable[[], Awaitable[object]] | None = None) -> None:
        """Scrape until a series has moved, each time right after `cause`."""

        async def has_moved() -> bool:
            if cause:
                await cause()
            self.take()
            return self.moved(name)

        await eventually(has_moved, f"{name} to move")


def samples(text: bytes) -> Iterator[tuple[str, str, float]]:
    """Name, labels and value of each series; that the format is right is tested elsewhere."""
    for line in text.decode().splitlines():
        if not line.startswith("#"):
            series, _, value = line.rpartition(" ")
            name, _, labels = series.partition("{")
            yield name, labels, float(value)


async def use_everything(cluster: Together, scrapes: Scrapes) -> None:
    """Reads, writes, failures, watches, leases, compaction, defragmentation."""
    client = cluster.clients["n1"]
    watch = client.channel.stream_stream(
        "/etcdserverpb.Watch/Watch",
        request_serializer=rpc.WatchRequest.SerializeToString,
        response_deserializer=rpc.WatchResponse.FromString,
    )()
    create = rpc.WatchCreateRequest(key=b"\x00", range_end=b"\x00", start_revision=1)
    await watch.write(rpc.WatchRequest(create_request=create))
    await watch.read()
    revision = 0
    for number in range(60):
        # Much more than the watcher, who does not read, is sent ahead of time.
        revision = await client.put(b"k%d" % (number % 5), b"v" * 100_000)
    for name in ("etcd_debugging_mvcc_slow_watcher_total", "pykvd_backend_uncommitted_bytes"):
        await scrapes.move(name, lambda: client.put(b"k0", b"v" * 100_000))
    await client.grant(7, 1)
    await client.grant(8, 3600)
    quota = quota_pb2.QuotaSetRequest(prefix=b"k", max_bytes=1 << 30, max_keys=100)
    await cluster.node("n1").writes.proposals.execute(Command.QUOTA_SET, quota)
    await client.delete(b"k1")
    await client.all()
    with pytest.raises(grpc.aio.AioRpcError):
        await client.put(b"")
    await watch.read()
    await client.compact(revision)
    for each in NAMES:
        await cluster.clients[each].call(methods.DEFRAGMENT)
    watch.cancel()


async def hang_the_log(node: Any, scrapes: Scrapes) -> None:
    async def waits() -> bool:
        return node.leader.leadership.disks.log.wait > 0

    async def queued() -> bool:
        return node.writes.proposals.backlog.cost > 0

    with node.log._owner:
        write = asyncio.ensure_future(
            node.writes.proposals.execute(Command.ALARM, rpc.AlarmRequest())
        )
        await eventually(waits, "a write to wait")
        # More than fits into one entry, so that some wait for their turn.
        large = rpc.PutRequest(key=b"large", value=bytes(1 << 20))
        more = [
            asyncio.ensure_future(node.writes.proposals.execute(Command.PUT, large))
            for _ in range(8)
        ]
        await eventually(queued, "writes to queue")
        scrapes.take()
    await write
    await asyncio.gather(*more, return_exceptions=True)  # the alarm refuses them


async def break_everything(cluster: Together, leader: str, scrapes: Scrapes) -> None:
    """A late loop and a read that waits for it, an odd member, an alarm, a lost leader."""
    cluster.node(leader).event_log.other_clusters.append("http://other:2380")
    reads = cluster.node(leader).reads.queue
    before = reads.slow
    while reads.slow == before:  # again, if it was between two leaders
        read = FutureResponder()
        cluster.node(leader).reads.read_later(read, lambda: b"")
        await asyncio.sleep(0)
        # The loop is what is measured.
        time.sleep(1.1 * SLOW_S)  # noqa: ASYNC251
        await read.future
    odd = cluster.node(next(name for name in NAMES if name != leader))
    odd.store.begin()
    odd.store.put(b"odd", b"", 0)
    odd.store.end()
    await cluster.clients[leader].put(b"after")
    await scrapes.move(
        "pykvd_store_corrupt", cluster.servers[leader].metrics._monitor._compare_digest
    )
    await cluster.servers[leader].kill()
    rest = {name: cluster.servers[name] for name in NAMES if name != leader}
    cluster.servers = rest
    await cluster.leader()
    scrapes.take()
    await hang_the_log(cluster.node(next(iter(rest))), scrapes)
    # Without a majority nothing is decided any more.
    first, second = rest
    await cluster.servers[first].kill()
    cluster.servers = {second: rest[second]}
    node = cluster.node(second)
    request = rpc.PutRequest(key=b"never")
    with pytest.raises(Exception, match=r"timed out|deadline"):
        await node.writes.proposals.execute(Command.PUT, request)


async def test_every_metric_in_dashboards_and_alerts_exists_and_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(archive_state, "PAUSE_MAX_S", 0.1)
    ours = dashboard() | alerts()
    assert len(ours) > 40
    archive = tmp_path / "archive"
    archive.write_text("no directory")
    options = {
        "metrics": "extensive",
        "warning_apply_duration": 1e-9,
        "backup_to": str(archive),
        "backup_lag": 0.1,
        "peer_trusted_ca_file": str(CertificateAuthority(tmp_path).file),
    }
    async with together(tmp_path, **options) as cluster:
        scrapes = Scrapes(cluster)
        scrapes.remember_first()
        await use_everything(cluster, scrapes)
        await scrapes.move("pykvd_backup_failures_total")
        archive.unlink()
        await scrapes.move("pykvd_backup_bytes_total")
        await scrapes.move("pykvd_backup_failing")
        await scrapes.move("etcd_debugging_server_lease_expired_total")
        leader = await cluster.leader()
        metrics = cluster.servers[leader].metrics
        await scrapes.move(
            "etcd_network_peer_round_trip_time_seconds_bucket", metrics._prober._round
        )
        await scrapes.move(
            "pykvd_consistency_last_pass_timestamp_seconds", metrics._monitor._compare_slice
        )
        await break_everything(cluster, leader, scrapes)
        scrapes.take()
    ours -= WITH_CREDENTIALS
    assert ours | OF_ETCD <= scrapes.values.keys()
    still = {name for name in (ours | OF_ETCD) - CONSTANT - BY_DOCTOR if not scrapes.moved(name)}
    assert still == set()

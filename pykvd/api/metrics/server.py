"""Metrics of the member: role, versions, Raft, proposals, applies, alarms."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.common.exposition import (
    Family,
    counter,
    gauge,
    gauges,
    histogram,
    histograms,
    labels,
)
from pykvd.common.histogram import DISK_BOUNDS, REQUEST_BOUNDS, Histogram
from pykvd.common.levels import HIGHEST
from pykvd.common.version import API_VERSION, VERSION, build
from pykvd.config.gates import GATES
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Iterator

    from pykvd.cluster.node.clock import ClusterClock
    from pykvd.cluster.node.driver import RaftDriver
    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.cluster.node.observation.request_timings import RequestTimings
    from pykvd.cluster.node.read.reads import ReadQueue
    from pykvd.cluster.node.reconfigurer import MembershipFollower
    from pykvd.cluster.node.ticker import Ticker
    from pykvd.cluster.node.write.proposals import Proposals
    from pykvd.config import Config
    from pykvd.net.transport.scheduler import Scheduler
    from pykvd.store.apply.applier import Applier
    from pykvd.store.datadir.committer import Committer

_ALARM_NAMES = {number: name for name, number in rpc.AlarmType.items()}


def families(
    local: LocalMember, applier: Applier, clock: ClusterClock, config: Config
) -> Iterator[Family]:
    """Yield the metrics of the member's identity, release, settings and alarms."""
    yield from _identity(local, config)
    yield from _cluster(local)
    yield from _release(local)
    yield gauge(
        "etcd_debugging_auth_revision", "Revision of the auth store.", applier.auth.revision
    )
    yield gauge(
        "etcd_server_quota_backend_bytes",
        "Largest size of the store's file, in bytes.",
        max(0, config.quota_backend_bytes),
    )
    unsafe = int(config.unsafe_no_fsync)
    yield gauge("pykvd_unsafe_no_fsync", "Whether it runs with --unsafe-no-fsync.", unsafe)
    yield gauge("pykvd_clock_seconds", "The time on its machine.", clock.own_ns() / 1e9)
    yield gauges(
        "etcd_debugging_server_alarms",
        "Active alarms.",
        (
            (labels(server_id=f"{member:x}", alarm_type=_ALARM_NAMES.get(kind, str(kind))), 1)
            for member, kind in sorted(applier.alarms)
        ),
    )


def _identity(local: LocalMember, config: Config) -> Iterator[Family]:
    for name, text, label, value in (
        ("etcd_server_id", "Id of the member.", "server_id", f"{local.member_id:x}"),
        ("etcd_server_version", "Version of the API.", "server_version", API_VERSION),
        ("etcd_cluster_version", "Version of the cluster.", "cluster_version", API_VERSION[:3]),
        ("pykvd_version", "Version of pykvd.", "version", VERSION),
    ):
        yield gauges(name, text, [(labels(**{label: value}), 1)])
    yield gauges(
        "etcd_server_feature_enabled",
        "Whether a feature gate is on.",
        (
            (labels(name=name, stage=gate.stage.upper()), int(config.feature_gates.enabled(name)))
            for name, gate in GATES.items()
        ),
    )


def _cluster(local: LocalMember) -> Iterator[Family]:
    cluster = labels(cluster_id=f"{local.cluster_id:x}", identity=local.identity)
    yield gauges("pykvd_cluster_info", "ID and identity of the cluster.", [(cluster, 1)])
    yield gauge("pykvd_cluster_voters", "Members that have a vote.", len(local.membership.voters))


def _release(local: LocalMember) -> Iterator[Family]:
    release = labels(version=VERSION, build=build())
    yield gauges("pykvd_build_info", "Release and build of pykvd.", [(release, 1)])
    yield gauge("pykvd_feature_level", "The level that the members agreed on.", int(local.level))
    yield gauge("pykvd_feature_level_highest", "The level that it can apply.", int(HIGHEST))
    held = int(local.config.hold_level)
    yield gauge("pykvd_feature_level_held", "Whether it runs with --hold-level.", held)


def consensus(
    local: LocalMember,
    driver: RaftDriver,
    ticker: Ticker,
    read_queue: ReadQueue,
    membership_follower: MembershipFollower,
) -> Iterator[Family]:
    """Yield the metrics of the member's role and of Raft's state."""
    status = driver.raft.status()
    yield gauge("etcd_server_has_leader", "Whether a leader is known.", int(bool(local.leader)))
    yield gauge("etcd_server_is_leader", "Whether this member leads.", int(local.is_leader))
    yield gauge(
        "etcd_server_is_learner", "Whether this member is a learner.", int(local.is_learner)
    )
    yield counter(
        "etcd_server_leader_changes_seen_total",
        "Changes of the leader seen by this member.",
        local.leader_changes,
    )
    yield counter(
        "pykvd_leader_handovers_seen_total",
        "Changes of the leader that the leader before had asked for; a learner sees none.",
        local.handovers,
    )
    yield counter(
        "etcd_server_heartbeat_send_failures_total",
        "Ticks at which a leader's heartbeats were late.",
        ticker.late_ticks,
    )
    yield gauge(
        "etcd_server_snapshot_apply_in_progress_total",
        "Whether a snapshot is being installed.",
        int(driver.installing),
    )
    yield counter(
        "etcd_server_learner_promote_successes",
        "Learners that became voters while this member led.",
        membership_follower.promotions,
    )
    yield gauge("pykvd_raft_term", "Term of Raft.", status.term)
    yield counter(
        "etcd_server_read_indexes_failed_total",
        "Linearizable reads timed out.",
        read_queue.failed,
    )
    yield counter(
        "etcd_server_slow_read_indexes_total",
        "ReadIndex requests that took too long.",
        read_queue.slow,
    )
    yield gauge("etcd_server_proposals_committed_total", "Index of the last commit.", status.commit)


def requests(
    proposals: Proposals, committer: Committer, scheduler: Scheduler, timings: RequestTimings
) -> Iterator[Family]:
    """Yield the metrics of proposals, of applied entries, and of the event loop's steps."""
    yield gauge(
        "etcd_server_proposals_applied_total",
        "Index of the last entry applied.",
        committer.index,
    )
    yield gauge("etcd_server_proposals_pending", "Proposals not applied yet.", proposals.pending)
    yield counter("etcd_server_proposals_failed_total", "Proposals that failed.", proposals.failed)
    yield gauge(
        "pykvd_proposals_waiting_bytes",
        "Cost of the commands that wait for their client's turn.",
        proposals.backlog.cost,
    )
    yield counter(
        "pykvd_proposals_refused_total",
        "Commands refused because of overload.",
        proposals.refused,
    )
    yield gauge(
        "pykvd_connections_held",
        "Connections whose requests are held back because too many of their commands wait.",
        len(scheduler.held),
    )
    yield histogram("pykvd_batch_size", "Commands that shared one raft entry.", timings.batch_sizes)
    yield histogram(
        "pykvd_batch_apply_duration_seconds",
        "Applying all commands of a raft entry.",
        timings.batch_seconds,
    )
    yield from _applies(timings)
    yield from _loop(timings)


def _loop(timings: RequestTimings) -> Iterator[Family]:
    steps = timings.loop_steps
    yield gauge(
        "pykvd_loop_longest_step_seconds",
        "Longest time for which the event loop was held in the last minute.",
        steps.longest,
    )
    yield counter(
        "pykvd_loop_long_steps_total",
        "Steps of requests that held the event loop for more than 20 ms.",
        steps.long,
    )


def _applies(timings: RequestTimings) -> Iterator[Family]:
    yield counter(
        "etcd_server_slow_apply_total",
        "Applies and reads longer than --warning-apply-duration.",
        timings.slow,
    )
    # Export the histogram of Put even before the first Put, so that dashboards have data from the
    # start.
    applied = {("Put", True): Histogram(REQUEST_BOUNDS)} | timings.apply_seconds
    yield histograms(
        "etcd_server_apply_duration_seconds",
        "Applying a command; that of a Put is its share of a batch.",
        (
            (labels(version="v3", op=name, success=str(succeeded).lower()), seconds)
            for (name, succeeded), seconds in applied.items()
        ),
    )
    requested = {("Put", True): Histogram(DISK_BOUNDS)} | timings.request_seconds
    yield histograms(
        "etcd_server_request_duration_seconds",
        "Requests from their arrival to the answer; those of a batch count from its first one.",
        (
            (labels(type=name, success=str(succeeded).lower()), seconds)
            for (name, succeeded), seconds in requested.items()
        ),
    )
    yield histograms(
        "etcd_server_range_duration_seconds",
        "Reading a Range from the store.",
        [(labels(success="true"), timings.range_seconds)],
    )

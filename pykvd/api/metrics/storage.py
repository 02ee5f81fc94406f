"""Metrics of the write-ahead log, the store's file, keys, watches, leases and quotas."""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from typing import TYPE_CHECKING

from pykvd.api.metrics.calls import stream_count
from pykvd.common.etcd import methods
from pykvd.common.exposition import (
    Family,
    Labels,
    counter,
    counters,
    gauge,
    gauges,
    histogram,
    labels,
)
from pykvd.common.gotext.quoting import quote
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.quotas import MAX_QUOTAS
from pykvd.store.wal import WalWriter

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from pykvd.cluster.node.disks import DiskWatch
    from pykvd.cluster.node.driver import LogWriter
    from pykvd.cluster.node.leader.leases import LeaseKeeper
    from pykvd.cluster.node.observation.request_timings import RequestTimings
    from pykvd.net.transport.statistics import Counters
    from pykvd.store.apply.applier import Applier
    from pykvd.store.datadir.sweeper import Sweeper
    from pykvd.store.lessor import Lessor
    from pykvd.store.mvcc.backend.backend import Backend
    from pykvd.store.mvcc.store import Store
    from pykvd.store.watch.hub import Hub


def families(
    applier: Applier,
    *,
    log: LogWriter,
    disks: DiskWatch,
    timings: RequestTimings,
    sweeper: Sweeper,
    hub: Hub,
    lease_keeper: LeaseKeeper,
    clients: Sequence[Counters],
) -> Iterator[Family]:
    """Yield a member's metrics of disk writes, keys, compactions, watches and leases."""
    yield from _disk(log, applier.store.backend)
    yield from _stalls(disks)
    yield from _keys(applier, timings)
    yield from _compactions(applier.store, sweeper)
    yield from _watches(hub, clients)
    yield from _sending(hub)
    yield from _leases(applier.lessor, lease_keeper)


def _disk(log: LogWriter, backend: Backend) -> Iterator[Family]:
    statistics = backend.statistics
    if isinstance(log, WalWriter):
        yield histogram(
            "etcd_disk_wal_fsync_duration_seconds",
            "Making a batch of log records durable: one call that writes and syncs.",
            log.sync_seconds,
        )
        yield histogram(
            "etcd_disk_wal_write_duration_seconds",
            "Writing a batch of log records: the same call, which syncs too.",
            log.sync_seconds,
        )
        yield gauge(
            "etcd_disk_wal_write_bytes_total",
            "Bytes written to the log.",
            log.written_bytes,
        )
    yield histogram(
        "etcd_disk_backend_commit_duration_seconds",
        "Committing a batch of changes to the store's file.",
        statistics.commit_seconds,
    )
    yield histogram(
        "etcd_disk_backend_defrag_duration_seconds",
        "Defragmentations, during which reads and writes continue.",
        statistics.defragment_seconds,
    )
    yield gauge(
        "etcd_disk_defrag_inflight", "Defragmentations in progress.", statistics.defragmenting
    )
    yield histogram(
        "etcd_disk_backend_snapshot_duration_seconds",
        "Copying the store's file for a snapshot.",
        statistics.copy_seconds,
    )
    yield gauge("etcd_mvcc_db_total_size_in_bytes", "Size of the store's file.", backend.size)
    yield gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "Size of the store's file less its free pages.",
        backend.size_in_use,
    )
    yield gauge(
        "etcd_mvcc_db_open_read_transactions",
        "Long reads of the store's file in progress.",
        backend.reading,
    )
    yield histogram(
        "etcd_mvcc_hash_duration_seconds", "Hashing the whole file.", statistics.hash_seconds
    )
    yield histogram(
        "etcd_mvcc_hash_rev_duration_seconds",
        "Hashing the records up to a revision.",
        statistics.hash_revision_seconds,
    )
    yield gauge(
        "pykvd_backend_uncommitted_bytes",
        "Changes that are not in the store's file yet.",
        backend.uncommitted_bytes,
    )


def _stalls(disks: DiskWatch) -> Iterator[Family]:
    files = [(labels(file=each.name), each) for each in (disks.log, disks.store)]
    yield gauges(
        "pykvd_disk_outstanding_write_seconds",
        "How long the oldest unfinished write to the log or the store has been waiting.",
        ((label, each.outstanding()) for label, each in files),
    )
    yield counters(
        "pykvd_disk_stalls_total",
        "Writes that took an election timeout or longer.",
        ((label, each.stalls) for label, each in files),
    )


def _keys(applier: Applier, timings: RequestTimings) -> Iterator[Family]:
    store = applier.store
    # Export each counter under two names: dashboards from before etcd 3.4 use those with
    # `debugging`.
    for prefix in ("etcd_mvcc", "etcd_debugging_mvcc"):
        yield counter(f"{prefix}_put_total", "Puts, in transactions too.", store.puts)
        yield counter(f"{prefix}_delete_total", "Keys deleted, in transactions too.", store.deletes)
        yield counter(f"{prefix}_range_total", "Ranges, in transactions too.", store.ranges)
        yield counter(f"{prefix}_txn_total", "Transactions.", timings.transactions)
    yield gauge("etcd_debugging_mvcc_keys_total", "Live keys.", applier.key_count)
    yield gauge(
        "pykvd_store_keys_with_history",
        "Keys that have earlier versions, or were deleted: what a compaction can remove.",
        len(store.index.past),
    )
    yield gauge("etcd_debugging_mvcc_current_revision", "Revision of the store.", store.revision)
    yield gauge(
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "Bytes of the records written, those of deletions too.",
        store.backend.statistics.record_bytes,
    )


def _compactions(store: Store, sweeper: Sweeper) -> Iterator[Family]:
    yield gauge(
        "pykvd_store_compacting",
        "1 while a compaction has records left to remove.",
        int(sweeper.sweeping or store.backend.removing),
    )
    yield gauge(
        "etcd_debugging_mvcc_compact_revision",
        "Revision of the latest compaction.",
        max(0, store.compact_revision),
    )
    yield gauge(
        "pykvd_store_skipped_revisions",
        "Revisions since the latest compaction that restores have skipped.",
        store.gaps.skipped_since(store.compact_revision),
    )
    yield counter(
        "etcd_debugging_mvcc_db_compaction_keys_total",
        "Records removed by compactions.",
        store.compacted_records,
    )
    yield gauge(
        "etcd_debugging_mvcc_db_compaction_last",
        "End of the latest compaction, in seconds since the epoch.",
        int(sweeper.finished_at),
    )
    yield histogram(
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        "Time for which one batch of a compaction blocked the loop.",
        sweeper.batch_milliseconds,
    )
    yield histogram(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "Whole compactions, pauses included.",
        sweeper.milliseconds,
    )


def _watches(hub: Hub, clients: Sequence[Counters]) -> Iterator[Family]:
    yield counter("etcd_debugging_mvcc_events_total", "Events sent to watchers.", hub.events_sent)
    yield gauge(
        "etcd_debugging_mvcc_pending_events_total",
        "Events that wait to be sent.",
        hub.pending_events,
    )
    yield gauge("etcd_debugging_mvcc_watcher_total", "Watchers.", hub.watchers)
    yield counters(
        "pykvd_watches_cancelled_total",
        "Watches that have ended or were refused.",
        ((labels(reason=why.value), count) for why, count in hub.cancellations.counts.items()),
    )
    yield gauge(
        "etcd_debugging_mvcc_slow_watcher_total",
        "Watchers that have not got all events.",
        hub.slow_watchers,
    )
    yield gauge(
        "etcd_debugging_mvcc_watch_stream_total",
        "Open watch streams.",
        stream_count(clients, methods.WATCH.path),
    )


def _sending(hub: Hub) -> Iterator[Family]:
    prefix = "etcd_debugging_server_watch_send_loop_"
    yield histogram(
        f"{prefix}watch_stream_duration_seconds",
        "Handing the events of one response to its streams.",
        hub.response_seconds,
    )
    yield histogram(
        f"{prefix}watch_stream_duration_per_event_seconds",
        "The same, divided by the number of events.",
        hub.event_seconds,
    )
    yield histogram(
        f"{prefix}control_stream_duration_seconds",
        "Answering that a watch was created or cancelled.",
        hub.control_seconds,
    )
    yield histogram(
        f"{prefix}progress_duration_seconds",
        "Sending a progress notification.",
        hub.progress_seconds,
    )


def _leases(lessor: Lessor, lease_keeper: LeaseKeeper) -> Iterator[Family]:
    yield counter("etcd_debugging_lease_granted_total", "Leases granted.", lessor.granted)
    yield counter("etcd_debugging_lease_revoked_total", "Leases revoked.", lessor.revoked)
    yield counter("etcd_debugging_lease_renewed_total", "Renewals.", lessor.renewed)
    yield histogram("etcd_debugging_lease_ttl_total", "TTLs granted, in seconds.", lessor.ttls)
    yield counter(
        "etcd_debugging_server_lease_expired_total",
        "Leases that this member found expired.",
        lease_keeper.expired,
    )
    yield gauge("pykvd_leases", "Leases that exist.", len(lessor.leases))


def quota_use(applier: Applier) -> Iterator[Family]:
    """Yield the metrics of each prefix quota's limits and use."""
    quotas = applier.quotas.by_prefix.values()
    revision = applier.store.revision
    if not quotas:
        return
    named = [(_labels(each.prefix), each) for each in quotas]
    uses = [(name, each.message(revision)) for name, each in named]
    yield gauges(
        "pykvd_prefix_quota_used_bytes",
        "Bytes of the live keys and values below a prefix that has a quota.",
        ((name, each.used_bytes) for name, each in uses),
    )
    yield gauges(
        "pykvd_prefix_quota_used_keys",
        "Live keys below a prefix that has a quota.",
        ((name, each.used_keys) for name, each in uses),
    )
    yield gauges(
        "pykvd_prefix_quota_max_bytes",
        "The limit of bytes of a prefix, if it has one.",
        ((name, each.max_bytes) for name, each in named if each.max_bytes),
    )
    yield gauges(
        "pykvd_prefix_quota_max_keys",
        "The limit of keys of a prefix, if it has one.",
        ((name, each.max_keys) for name, each in named if each.max_keys),
    )
    yield gauges(
        "pykvd_prefix_quota_enforced",
        "1 if the quota refuses writes; 0 if it only warns, or its keys are still being counted.",
        ((name, int(not (each.warn or each.uncounted))) for name, each in named),
    )


def quota_counts(applier: Applier) -> Iterator[Family]:
    """Yield the number of writes that exceeded each prefix quota."""
    if quotas := applier.quotas.by_prefix.values():
        yield counters(
            "pykvd_prefix_quota_exceeded_total",
            "Writes that the quota refused, or warned about.",
            ((_labels(each.prefix), each.exceeded) for each in quotas),
        )


@lru_cache(MAX_QUOTAS)
def _labels(prefix: bytes) -> Labels:
    # Escape the key prefix for the metric label, so that different binary prefixes get different
    # labels.
    return labels(prefix=quote(prefix)[1:-1])

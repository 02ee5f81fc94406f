"""Metrics of the write-ahead log, the store's file, keys, watches and leases."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.api.metrics.calls import stream_count
from pykvd.api.metrics.exposition import Family, counter, counters, gauge, gauges, histogram, labels
from pykvd.common import methods
from pykvd.store.wal import WalWriter

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from pykvd.cluster.node.node import Node
    from pykvd.net.transport.statistics import Counters


def families(node: Node, clients: Sequence[Counters]) -> Iterator[Family]:
    """The samples of one member."""
    yield from _disk(node)
    yield from _stalls(node)
    yield from _keys(node)
    yield from _compactions(node)
    yield from _watches(node, clients)
    yield from _sending(node)
    yield from _leases(node)


def _disk(node: Node) -> Iterator[Family]:
    backend = node.store.backend
    statistics = backend.statistics
    if isinstance(node.log, WalWriter):
        yield histogram(
            "etcd_disk_wal_fsync_duration_seconds",
            "Making a batch of log records durable: one call that writes and syncs.",
            node.log.sync_seconds,
        )
        yield histogram(
            "etcd_disk_wal_write_duration_seconds",
            "Writing a batch of log records: the same call, which syncs too.",
            node.log.sync_seconds,
        )
        yield gauge(
            "etcd_disk_wal_write_bytes_total",
            "Bytes written to the log.",
            node.log.written_bytes,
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


def _stalls(node: Node) -> Iterator[Family]:
    disks = node.leadership.disks
    files = [(labels(file=each.name), each) for each in (disks.log, disks.store)]
    yield gauges(
        "pykvd_disk_outstanding_write_seconds",
        "How long the oldest unfinished write to the log or the store has been waiting.",
        ((label, each.wait) for label, each in files),
    )
    yield counters(
        "pykvd_disk_stalls_total",
        "Writes that took an election timeout or longer.",
        ((label, each.stalls) for label, each in files),
    )


def _keys(node: Node) -> Iterator[Family]:
    store = node.store
    # Dashboards from before etcd 3.4 have the names with `debugging`.
    for prefix in ("etcd_mvcc", "etcd_debugging_mvcc"):
        yield counter(f"{prefix}_put_total", "Puts, in transactions too.", store.puts)
        yield counter(f"{prefix}_delete_total", "Keys deleted, in transactions too.", store.deletes)
        yield counter(f"{prefix}_range_total", "Ranges, in transactions too.", store.ranges)
        yield counter(f"{prefix}_txn_total", "Transactions.", node.timings.transactions)
    yield gauge("etcd_debugging_mvcc_keys_total", "Live keys.", len(store.index.live))
    yield gauge("etcd_debugging_mvcc_current_revision", "Revision of the store.", store.revision)
    yield gauge(
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "Bytes of the records written, those of deletions too.",
        store.backend.statistics.record_bytes,
    )


def _compactions(node: Node) -> Iterator[Family]:
    store, sweeper = node.store, node.sweeper
    yield gauge(
        "etcd_debugging_mvcc_compact_revision",
        "Revision of the latest compaction.",
        max(0, store.compact_revision),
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


def _watches(node: Node, clients: Sequence[Counters]) -> Iterator[Family]:
    hub = node.hub
    yield counter("etcd_debugging_mvcc_events_total", "Events sent to watchers.", hub.events_sent)
    yield gauge(
        "etcd_debugging_mvcc_pending_events_total",
        "Events that wait to be sent.",
        hub.pending_events,
    )
    yield gauge("etcd_debugging_mvcc_watcher_total", "Watchers.", hub.watchers)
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


def _sending(node: Node) -> Iterator[Family]:
    prefix, hub = "etcd_debugging_server_watch_send_loop_", node.hub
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


def _leases(node: Node) -> Iterator[Family]:
    lessor = node.lessor
    yield counter("etcd_debugging_lease_granted_total", "Leases granted.", lessor.granted)
    yield counter("etcd_debugging_lease_revoked_total", "Leases revoked.", lessor.revoked)
    yield counter("etcd_debugging_lease_renewed_total", "Renewals.", lessor.renewed)
    yield histogram("etcd_debugging_lease_ttl_total", "TTLs granted, in seconds.", lessor.ttls)
    yield counter(
        "etcd_debugging_server_lease_expired_total",
        "Leases that this member found expired.",
        node.keeper.expired,
    )
    yield gauge("pykvd_leases", "Leases that exist.", len(lessor.leases))

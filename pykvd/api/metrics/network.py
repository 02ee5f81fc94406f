"""Metrics of the connections to the other members."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from pykvd.common.exposition import Family, counters, gauges, histogram, histograms, labels
from pykvd.common.histogram import DISK_BOUNDS, Histogram, exponential
from pykvd.common.sockets.resolving import blames_dns

if TYPE_CHECKING:
    from collections.abc import Iterator

    from pykvd.cluster.maintenance.prober import Prober
    from pykvd.cluster.node.event_log import EventLog
    from pykvd.cluster.node.network import Network
    from pykvd.cluster.peer import PeerNetwork


def families(
    member_id: int, links: Network | None, event_log: EventLog, prober: Prober
) -> Iterator[Family]:
    """Yield the peer metrics; `To` and `From` are member ids in hexadecimal."""
    network = cast("PeerNetwork | None", links)
    yield histogram(
        "etcd_snap_db_fsync_duration_seconds",
        "Syncing the file of a received snapshot.",
        network.snapshot_fsync_seconds if network else Histogram(DISK_BOUNDS),
    )
    yield histogram(
        "etcd_snap_db_save_total_duration_seconds",
        "Receiving a snapshot until its file is synced.",
        network.snapshot_save_seconds if network else Histogram(exponential(0.1, 2, 10)),
    )
    yield gauges(
        "pykvd_join_other_cluster",
        "Addresses of --join at which another cluster answers, and of copies that call.",
        (
            (labels(address=url), 1)
            for url in (*event_log.other_clusters, *event_log.calling_clusters)
        ),
    )
    yield gauges(
        "pykvd_expelled_member",
        "Members that a forced start has removed, and that have not been replaced.",
        ((labels(name=name), 1) for name in event_log.expelled()),
    )
    if network is None:
        return
    statistics = network.statistics()
    for name, kind, text, field in _SENDING:
        make = counters if kind == "counter" else gauges
        samples = (
            (labels(To=f"{peer:x}"), getattr(totals, field))
            for peer, totals in statistics.peers.items()
        )
        yield make(name, text, samples)
    for name, text, by_sender in (
        ("received_bytes_total", "Bytes received.", statistics.bytes_received),
        ("received_failures_total", "Invalid batches.", statistics.batches_rejected),
    ):
        yield counters(
            f"etcd_network_peer_{name}",
            text,
            (
                (labels(From=f"{peer:x}"), by_sender.get(peer, 0))
                for peer in {**dict.fromkeys(statistics.peers), **by_sender}
            ),
        )
    yield counters(
        "etcd_network_snapshot_receive_success",
        "Snapshots installed.",
        (
            (labels(From=f"{peer:x}"), count)
            for peer, count in statistics.snapshots_received.items()
        ),
    )
    yield histogram(
        "pykvd_snapshot_send_duration_seconds",
        "Sending a snapshot until it is installed.",
        network.snapshot_seconds,
    )
    yield from _connections(member_id, event_log, network)
    yield histograms(
        "etcd_network_peer_round_trip_time_seconds",
        "Round trip to a member.",
        ((labels(To=f"{peer:x}"), seconds) for peer, seconds in prober.seconds.items()),
    )


_SENDING = (
    ("etcd_network_peer_sent_bytes_total", "counter", "Bytes sent.", "bytes_sent"),
    (
        "etcd_network_peer_sent_failures_total",
        "counter",
        "Messages that could not be sent.",
        "messages_dropped",
    ),
    ("etcd_network_snapshot_send_success", "counter", "Snapshots sent.", "snapshots_sent"),
    ("etcd_network_snapshot_send_failures", "counter", "Snapshots given up.", "snapshots_failed"),
    ("pykvd_peer_queued_bytes", "gauge", "Bytes queued to be sent.", "queued_bytes"),
    ("pykvd_peer_sent_messages_total", "counter", "Raft messages sent.", "messages_sent"),
    ("pykvd_peer_sent_batches_total", "counter", "Batches of them.", "batches_sent"),
)


def _connections(member_id: int, event_log: EventLog, network: PeerNetwork) -> Iterator[Family]:
    peers = network.statistics().peers
    pairs = {peer: labels(Local=f"{member_id:x}", Remote=f"{peer:x}") for peer in peers}
    yield gauges("etcd_network_known_peers", "Members known.", ((pairs[peer], 1) for peer in peers))
    up = {peer: totals.connected_since is not None for peer, totals in peers.items()}
    yield gauges(
        "etcd_network_active_peers",
        "Whether a member accepts our messages.",
        ((pairs[peer], int(up[peer])) for peer in peers),
    )
    away = event_log.unreachable_seconds()
    yield gauges(
        "pykvd_peer_unreachable_seconds",
        "For how long a member has been unreachable.",
        ((labels(To=f"{peer:x}"), 0 if up[peer] else away.get(peer, 0)) for peer in peers),
    )
    yield gauges(
        "pykvd_peer_unresolved",
        "Whether a member is unreachable, and DNS fails for its name.",
        ((labels(To=f"{peer:x}"), int(blames_dns(each.error))) for peer, each in peers.items()),
    )
    yield counters(
        "etcd_network_disconnected_peers_total",
        "Connections to a member that were lost.",
        (
            (pairs[peer], totals.connections - 1 if up[peer] else totals.connections)
            for peer, totals in peers.items()
        ),
    )

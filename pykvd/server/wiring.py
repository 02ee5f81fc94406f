"""Builds each background task from the parts of a node; simulations build theirs here too."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.cluster.archiver.source import Source
from pykvd.cluster.maintenance.autopilot import Autopilot
from pykvd.cluster.maintenance.checksums import MemberChecksums
from pykvd.cluster.maintenance.consistency import INTERVAL, ConsistencyMonitor
from pykvd.cluster.space.admission import Space
from pykvd.cluster.space.alarm import SpaceAlarm
from pykvd.cluster.space.freeing import Freeing
from pykvd.cluster.space.usage import Usage
from pykvd.server.forming.initial_data import initial_data_of
from pykvd.server.forming.peer_poller import PeerPoller
from pykvd.server.forming.split_brain_guard import Controls, SplitBrainGuard

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.cluster.node.node import Node
    from pykvd.config import Config
    from pykvd.net.tls import TlsClient


def make_space(
    node: Node,
    quota: int,
    *,
    auto_disarm: bool = False,
    compacts_early: bool = False,
    expired: Callable[[], int] | None = None,
) -> Space:
    """Build the task that enforces the storage quota, frees space and owns the alarm NOSPACE.

    `expired` returns the revision up to which history is older than --auto-compaction-retention; it
    is None without that flag.
    """
    local = node.local
    proposals = node.writes.proposals
    usage = Usage(node.applier, quota)
    alarm = SpaceAlarm(local, node.applier, proposals, node.peers, usage, auto_disarm=auto_disarm)
    freeing = Freeing(
        local,
        node.applier,
        proposals,
        usage,
        committer=node.committer,
        sweeper=node.sweeper,
        defragments=auto_disarm or expired is not None,
        compacts_early=compacts_early,
        expired=expired,
    )
    space = Space(
        local, node.applier, node.committer, quota=quota, usage=usage, alarm=alarm, freeing=freeing
    )
    node.apply_events.space = space
    return space


def make_monitor(
    node: Node,
    *,
    hash_interval: float = 0.0,
    compact_hash_interval: float = 0.0,
    interval: float = INTERVAL,
    replaces_itself: bool = False,
) -> ConsistencyMonitor:
    """Build the task that compares the members' data, and serves this member's checksums."""
    own = MemberChecksums(
        node.local,
        node.store,
        node.committer,
        node.sweeper,
        node.peers,
        replaces_itself=replaces_itself,
    )
    return ConsistencyMonitor(
        node.local,
        node.applier,
        node.writes.proposals,
        node.peers,
        own,
        committer=node.committer,
        sweeper=node.sweeper,
        hash_interval=hash_interval,
        compact_hash_interval=compact_hash_interval,
        interval=interval,
    )


def make_autopilot(node: Node, config: Config, tls: TlsClient | None) -> Autopilot:
    """Build the task that adds, promotes and removes members."""
    return Autopilot(
        node.local,
        node.applier,
        node.writes.proposals,
        node.peers,
        config,
        tls,
        raft=node.raft,
        reconfigurer=node.reconfigurer,
        leader=node.leader,
    )


def make_split_brain_guard(
    node: Node, config: Config, tls: TlsClient | None, *, is_fresh: bool
) -> SplitBrainGuard:
    """Build the task that decides whether the member may vote and lead."""
    poller = PeerPoller(
        node.local,
        node.peers,
        config,
        tls,
        raft=node.raft,
        committer=node.committer,
        event_log=node.event_log,
        is_fresh=is_fresh,
        has_keys=lambda: node.store.revision > 1,
        initial_data=initial_data_of(node.local, node.raft, node.applier),
    )
    return SplitBrainGuard(
        node.local,
        node.peers,
        config,
        poller,
        raft=node.raft,
        event_log=node.event_log,
        controls=Controls(
            node.ticker.campaign,
            node.driver.process,
            node.leave,
            node.failed,
            node.publisher.replace_identity,
        ),
    )


def source_of(node: Node) -> Source:
    """Collect the components of a node from which the backup archiver reads."""
    return Source(
        node.local,
        node.applier,
        node.committer,
        node.sweeper,
        node.raft,
        node.reads,
        node.writes.batches,
        node.peers,
    )

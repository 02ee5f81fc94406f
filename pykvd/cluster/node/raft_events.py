"""Passes Raft's decisions on to the parts of the node that act on them (`driver.DriverOwner`)."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from pykvd.cluster.node.event_log import EventLog
from pykvd.cluster.node.feature_level import FeatureLevel
from pykvd.cluster.node.leader.leader import LeaderParts
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.observation.statistics_history import StatisticsHistory
from pykvd.cluster.node.peers import Peers
from pykvd.cluster.node.read.local_reads import LocalReads
from pykvd.cluster.node.reconfigurer import MembershipFollower
from pykvd.cluster.node.snapshot_transfer import SnapshotTransfer
from pykvd.cluster.node.write.writes import Writes
from pykvd.raft import NONE, Entry, Message, RawNode, ReadState, Role, Snapshot, SoftState
from pykvd.store.apply.applier import Applier
from pykvd.store.datadir.committer import Committer
from pykvd.store.datadir.sweeper import Sweeper
from pykvd.store.watch.hub import Hub


class NodeInspector(Protocol):
    """Observes what a node has just done, so that a simulation can check its invariants."""

    def applied(self, entry: Entry) -> None:
        """Observe that the node has applied the whole of this entry."""

    def installed(self, snapshot: Snapshot) -> None:
        """Observe that the node has replaced its state with this snapshot."""

    def role_changed(self, state: SoftState) -> None:
        """Observe that the member has another Raft role, or knows another leader."""


@dataclass(kw_only=True, slots=True)
class RaftEvents:
    """Handles the events of the Raft driver by calling the node's parts that are affected.

    The order of the calls in each method matters.
    """

    local: LocalMember
    raft: RawNode
    peers: Peers
    applier: Applier
    committer: Committer
    sweeper: Sweeper
    hub: Hub
    writes: Writes
    reads: LocalReads
    leader: LeaderParts
    feature_level: FeatureLevel
    membership_follower: MembershipFollower
    snapshot_transfer: SnapshotTransfer
    event_log: EventLog
    statistics_history: StatisticsHistory
    inspector: NodeInspector | None

    def term_changed(self, term: int) -> None:
        """Record the start of a new Raft term, and put the term into response headers."""
        self.local.term_began = asyncio.get_running_loop().time()
        self.applier.header.set_term(term)

    def role_changed(self, state: SoftState) -> None:
        """Handle a change of leader or role; only the leader runs the clocks of leases."""
        local = self.local
        lessor = self.applier.lessor
        before, local.leader = local.leader, state.leader
        if before != local.leader:
            self._leader_changed(before)
        self.membership_follower.role_changed(before)
        if state.role is Role.LEADER and not lessor.primary:
            local.leads_from = self.raft.status().last_index
            self.leader.leases.promote(self.leader.confirmation.grace())
        elif state.role is not Role.LEADER and lessor.primary:
            lessor.demote()
            self.writes.proposals.drop_leader_proposals()
        if self.inspector:
            self.inspector.role_changed(state)

    def _leader_changed(self, before: int) -> None:
        local = self.local
        term = self.raft.term
        local.changed()
        if local.leader:
            local.leader_changes += 1
            if term == local.handover_term:
                local.handovers += 1
        local.leader_since = local.machine.time_ns()
        self.event_log.leader_changed(before, local.leader, term)
        self.statistics_history.leader_changed(local.leader, term)
        now = asyncio.get_running_loop().time()
        self.applier.lessor.leader_changed(now, known=bool(local.leader))
        self.writes.proposals.leader_changed()
        self.reads.queue.leader_changed()
        self.peers.leader_changed()

    def apply(self, entries: Sequence[Entry]) -> None:
        """Queue committed entries, to be applied now or in the next loop iterations."""
        self.writes.applying.add(entries)

    def reads_confirmed(self, states: Sequence[ReadState]) -> None:
        """Handle ReadIndex results: each read runs once its index is applied."""
        self.reads.queue.confirm(self.leader.confirmation.take(states))

    def iteration_done(self) -> None:
        """After applying: send watch events, run reads that waited, propose the next batch."""
        self.writes.batches.end_slice()
        self.hub.flush()
        self.reads.queue.run_confirmed(self.committer.index)
        if self.applier.store.suspended:
            self.reads.large_writes.unblock_reads()
        self.writes.proposals.arm()
        if self.local.leader == self.local.member_id:
            self.feature_level.check()

    def send(self, messages: Sequence[Message], *, at_once: bool, partner: int = NONE) -> None:
        """Send Raft messages other than snapshots to the other members."""
        if network := self.peers.network:
            network.send(messages, at_once=at_once, partner=partner)

    def send_snapshot(self, message: Message) -> None:
        """Send the store's present state to the member that a SNAPSHOT message names."""
        if network := self.peers.network:
            self.snapshot_transfer.send(message, network)

    async def install(self, snapshot: Snapshot) -> None:
        """Replace the store and the membership with a snapshot received from the leader."""
        if self.writes.audit:
            self.writes.audit.finish()
        await self.snapshot_transfer.install(snapshot, self._reload)
        self.local.configured(snapshot.conf_state)
        self.membership_follower.reach_members()
        if self.inspector:
            self.inspector.installed(snapshot)

    def _reload(self, seen: int) -> None:
        """Reload the state in memory after a snapshot has replaced the store.

        `seen` is the store's revision before the snapshot.
        """
        self.sweeper.resume()
        self.applier.load()
        self.hub.resync(seen)
        if self.writes.audit:
            self.writes.audit.skipped(seen)
        if self.applier.lessor.primary:
            self.applier.lessor.demote()
        self.writes.proposals.snapshot_installed()

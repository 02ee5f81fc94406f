"""Builds the parts that a write passes, and applies each kind of committed entry."""

from collections.abc import Callable

from pykvd.cluster.node.driver import RaftDriver
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.observation.audit import Audit
from pykvd.cluster.node.observation.request_timings import RequestTimings
from pykvd.cluster.node.observation.write_audit import WriteAudit
from pykvd.cluster.node.peers import Peers
from pykvd.cluster.node.reconfigurer import MembershipFollower, Reconfigurer
from pykvd.cluster.node.write.apply_queue import ApplyQueue
from pykvd.cluster.node.write.backlog import Backlog
from pykvd.cluster.node.write.batches import Batches
from pykvd.cluster.node.write.proposal import Admission
from pykvd.cluster.node.write.proposals import Proposals
from pykvd.common.steps import Work
from pykvd.raft import ConfChange, Entry, EntryKind
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.commands import origin_of
from pykvd.store.datadir.committer import Committer
from pykvd.store.datadir.founding import CONF_STATE_KEY
from pykvd.store.mvcc.tables import META_TABLE
from pykvd.store.watch.hub import Hub


class Writes:
    """Holds the parts of the write path, and applies each committed entry according to its kind.

    `on_applied` is called with each entry that is fully applied, `not_applied` with one that
    failed.
    """

    def __init__(
        self,
        local: LocalMember,
        driver: RaftDriver,
        peers: Peers,
        applier: Applier,
        committer: Committer,
        *,
        hub: Hub,
        backlog: Backlog,
        audit: Audit,
        timings: RequestTimings,
        reconfigurer: Reconfigurer,
        membership_follower: MembershipFollower,
        on_applied: Callable[[Entry], None] | None,
        not_applied: Callable[[Entry, Exception], None],
    ) -> None:
        config = local.config
        backend = applier.store.backend
        self._local = local
        self._raft = driver.raft
        self._peers = peers
        self._reconfigurer = reconfigurer
        self._membership_follower = membership_follower
        self._committer = committer
        self._backend = backend
        self._on_applied = on_applied
        self.proposals = Proposals(
            driver,
            local.member_id,
            config.request_timeout,
            local.machine.time_ns,
            sequence=local.first_number,
            backlog=backlog,
            admission=Admission(config.max_request_bytes, backend, audited=config.audit_writes),
        )
        self.audit: WriteAudit | None = None
        if config.audit_writes:
            self.audit = WriteAudit(audit, applier.store, peers.name_of)
            applier.listeners.append(self.audit.changed)
        self.batches = Batches(
            applier,
            self.proposals,
            timings=timings,
            audit=audit,
            write_audit=self.audit,
            stopwatch=local.machine.apply_stopwatch,
        )
        #: The function that applies the commands of an entry; the simulation wraps it in its
        #: checks.
        self.apply_batch = self.batches.apply
        self.applying = ApplyQueue(
            self._apply, self._applied, self.batches, committer, hub, driver.process, not_applied
        )

    def _apply(self, entry: Entry) -> Work[None]:
        """Apply an entry's commands, membership change or start of a term; yields to pause."""
        if entry.kind is EntryKind.CONF_CHANGE:
            self._apply_change(ConfChange.decode(entry.data))
        elif entry.data:
            network = self._peers.network
            if network and self._local.is_leader:
                # Send the commit index to the proposing member before applying here, so that the
                # member whose clients wait applies the entry at the same time.
                network.flush_now(origin_of(entry.data))
            yield from self.apply_batch(entry.index, entry.data)
        else:
            self.proposals.term_begun(entry.term)
            self._reconfigurer.term_begun(entry.term)

    def _apply_change(self, raft_change: ConfChange) -> None:
        state, change = self._reconfigurer.apply(raft_change)
        self._backend.set(META_TABLE, CONF_STATE_KEY, state.encode())
        self._local.configured(state)
        if change:
            self._membership_follower.membership_changed(change)

    def _applied(self, entry: Entry) -> None:
        """Tell Raft and the committer that an entry is fully applied, before the next begins."""
        self._raft.applied_to(entry.index)
        self._committer.applied(entry.index, entry.term, len(entry.data))
        if self._on_applied:
            self._on_applied(entry)

"""What each kind of committed entry does."""

from collections.abc import Callable

from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import Peers
from pykvd.cluster.node.reconfigurer import MembershipFollower, Reconfigurer
from pykvd.cluster.node.write.batches import Batches
from pykvd.cluster.node.write.proposals import Proposals
from pykvd.common.steps import Work
from pykvd.raft import ConfChange, Entry, EntryKind, RawNode
from pykvd.store.apply.commands import origin_of
from pykvd.store.datadir.committer import Committer
from pykvd.store.datadir.storage import CONF_STATE_KEY
from pykvd.store.mvcc.backend.backend import Backend
from pykvd.store.mvcc.tables import META_TABLE


class Entries:
    """Applies an entry: a batch of commands, a change of the members, or the start of a term.

    `on_applied` is called with each entry that is whole.
    """

    def __init__(
        self,
        local: LocalMember,
        raft: RawNode,
        peers: Peers,
        *,
        batches: Batches,
        proposals: Proposals,
        reconfigurer: Reconfigurer,
        membership_follower: MembershipFollower,
        committer: Committer,
        backend: Backend,
        on_applied: Callable[[Entry], None] | None,
    ) -> None:
        self._local = local
        self._raft = raft
        self._peers = peers
        #: Applies the data of an entry; the simulation puts its checks around it.
        self.apply_batch = batches.apply
        self._proposals = proposals
        self._reconfigurer = reconfigurer
        self._membership_follower = membership_follower
        self._committer = committer
        self._backend = backend
        self._on_applied = on_applied

    def apply(self, entry: Entry) -> Work[None]:
        """Apply an entry; yields when the slice is used up."""
        if entry.kind is EntryKind.CONF_CHANGE:
            self._apply_change(ConfChange.decode(entry.data))
        elif entry.data:
            network = self._peers.network
            if network and self._local.is_leader:
                # First, so that the member whose clients wait applies it at the same time.
                network.flush_now(origin_of(entry.data))
            yield from self.apply_batch(entry.index, entry.data)
        else:
            self._proposals.term_begun(entry.term)
            self._reconfigurer.term_begun(entry.term)

    def _apply_change(self, raft_change: ConfChange) -> None:
        state, change = self._reconfigurer.apply(raft_change)
        self._backend.set(META_TABLE, CONF_STATE_KEY, state.encode())
        self._local.configured(state)
        if change:
            self._membership_follower.membership_changed(change)

    def applied(self, entry: Entry) -> None:
        """Note that an entry is whole, before any part of the next."""
        self._raft.applied_to(entry.index)
        self._committer.applied(entry.index, entry.term, len(entry.data))
        if self._on_applied:
            self._on_applied(entry)

"""The ids and settings of this member, and its present role in the cluster."""

import math
from typing import TYPE_CHECKING

from pykvd.cluster.node.config import NodeConfig
from pykvd.cluster.node.machine import Machine
from pykvd.common.levels import Level
from pykvd.pb import rpc_pb2 as rpc
from pykvd.raft import ConfState
from pykvd.store.apply.applier import Applier
from pykvd.store.datadir.committer import Committer
from pykvd.store.datadir.storage import Storage

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable


class LocalMember:
    """The ids, settings and role of this member, which many parts of the server read.

    Only the node and its parts change it.
    """

    def __init__(
        self,
        config: NodeConfig,
        machine: Machine,
        storage: Storage,
        applier: Applier,
        committer: Committer,
        nonce: int,
    ) -> None:
        self.config = config
        self.machine = machine
        self.member_id = storage.identity.member_id
        self.cluster_id = storage.identity.cluster_id
        #: The sequence number of this process's first proposal. It is random, so that no number
        #: from before a restart is reused, even with a wrong clock. It stays below the numbers of
        #: older releases, which start from the time in nanoseconds.
        self.first_number = nonce % (1 << 60)
        #: The member's own directory in --data-dir.
        self.directory = storage.scratch
        self.membership = applier.membership
        self._applier = applier
        self._committer = committer
        #: The id of the leader that this member knows; 0 for none.
        self.leader = 0
        #: How often a new leader was elected, as seen by this member.
        self.leader_changes = 0
        #: How many of the leader changes were transfers that the previous leader had asked for.
        self.handovers = 0
        #: The last term that began with a leadership transfer.
        self.handover_term = 0
        #: When the current leader was first seen, nanoseconds since the epoch.
        self.leader_since = 0
        #: The last index of the log when this member became leader.
        self.leads_from = 0
        #: When the Raft term last changed, in seconds on the loop's clock.
        self.term_began = -math.inf
        #: Until when this member, as leader, may renew leases without confirming its leadership
        #: with a majority, in seconds on the loop's clock.
        self.confirmed_until = -math.inf
        self.started = self.stopping = False
        #: Whether this member has applied its removal from the cluster.
        self.removed = self.member_id in self.membership.removed
        #: Whether this member has stopped serving because it was removed. It may have learned that
        #: from a peer, without applying the removal.
        self.has_left = False
        #: Callbacks that run about once a second while this member's data are known to be corrupt.
        self.while_corrupt: list[Callable[[], None]] = []
        #: Returns whether a lease's last renewal would survive a restart (`LeaseFile.covers`). None
        #: unless this member keeps a file with the leases' remaining time.
        self.covers_renewal: Callable[[int], Awaitable[bool]] | None = None
        #: Called after a change of the leader or of Raft's configuration; `server.table_keeper`
        #: sets it.
        self.changed: Callable[[], None] = lambda: None
        self.configured(storage.conf_state)

    def configured(self, state: ConfState) -> None:
        """Update whether this member is alone or a learner from Raft's new configuration."""
        #: Whether this member is the whole cluster.
        self.alone = state.members() == (self.member_id,)
        #: Whether this member is a learner, which does not vote.
        self.is_learner = self.member_id in state.learners
        self.changed()

    @property
    def is_leader(self) -> bool:
        """Whether this member is the Raft leader."""
        return self.leader == self.member_id

    @property
    def keeps_leases(self) -> bool:
        """Whether this member leads and has applied all lease changes of earlier leaders."""
        return self.leader == self.member_id and self._committer.index >= self.leads_from

    def renews_leases(self, now: float) -> bool:
        """Return whether this member may renew leases at `now` without asking a majority.

        It must keep the leases, and any later leader must honour the renewal.
        """
        return self.keeps_leases and (self.alone or now < self.confirmed_until)

    @property
    def level(self) -> Level:
        """The feature level that the members have agreed on."""
        return self._applier.cluster.level

    @property
    def identity(self) -> str:
        """The cluster's random identity; a cluster of 0.2.0 has none until its level rises."""
        return self._applier.cluster.identity

    @property
    def former(self) -> tuple[str, ...]:
        """The identities that this cluster had before --force-new-cluster or a split."""
        return self._applier.cluster.former

    @property
    def corruption(self) -> str:
        """A description of known corruption of this member's data, or an empty text.

        A corrupt member serves no keys.
        """
        if altered := self._applier.store.backend.altered:
            return altered
        if (self.member_id, rpc.CORRUPT) in self._applier.alarms:
            return "the alarm CORRUPT names this member"
        return ""

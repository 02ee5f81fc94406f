"""Who this member is, and its role at present."""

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
    """State that many parts read. Only the node and its parts change it."""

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
        #: Where this run's counters begin. Random, so that they repeat no number of an earlier run
        #: whatever the clock says; below the time in nanoseconds, where older releases begin.
        self.first_number = nonce % (1 << 60)
        #: The member's own directory in --data-dir.
        self.directory = storage.scratch
        self.membership = applier.membership
        self._applier = applier
        self._committer = committer
        #: The leader that this member knows; 0 for none.
        self.leader = 0
        #: How often a new leader was elected, as seen by this member.
        self.leader_changes = 0
        #: How many of those the leader before had asked for, and the last term that began so.
        self.handovers = 0
        self.handover_term = 0
        #: When the current leader was first seen, nanoseconds since the epoch.
        self.leader_since = 0
        #: The last index of the log when this member became leader.
        self.leads_from = 0
        #: When the term changed last, on the loop's clock.
        self.term_began = -math.inf
        #: Until when this member, as leader, may renew leases without asking; on the same clock.
        self.confirmed_until = -math.inf
        self.started = self.stopping = False
        #: Whether this member has applied its removal from the cluster.
        self.removed = self.member_id in self.membership.removed
        #: Whether it has stopped serving because it was removed; a peer may have told it so.
        self.has_left = False
        #: Called about once a second while there is `corruption`.
        self.while_corrupt: list[Callable[[], None]] = []
        #: `LeaseFile.covers`, if this member keeps such a file.
        self.covers_renewal: Callable[[int], Awaitable[bool]] | None = None
        #: Called after a change of the leader or of Raft's configuration.
        self.changed: Callable[[], None] = lambda: None
        self.configured(storage.conf_state)

    def configured(self, state: ConfState) -> None:
        """Follow Raft's configuration."""
        #: Whether this member is the whole cluster.
        self.alone = state.members() == (self.member_id,)
        #: Whether this member is a learner, which does not vote.
        self.is_learner = self.member_id in state.learners
        self.changed()

    @property
    def is_leader(self) -> bool:
        """Whether this member leads."""
        return self.leader == self.member_id

    @property
    def keeps_leases(self) -> bool:
        """Whether this member leads and has applied what earlier leaders did to leases."""
        return self.leader == self.member_id and self._committer.index >= self.leads_from

    def renews_leases(self, now: float) -> bool:
        """Whether it keeps the leases, and any successor would honour a renewal at `now`."""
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
        """The identities of the clusters that this one has replaced."""
        return self._applier.cluster.former

    @property
    def corruption(self) -> str:
        """Describe known corruption of this member's data; else empty. It then serves no keys."""
        accused = (self.member_id, rpc.CORRUPT) in self._applier.alarms
        altered = self._applier.store.backend.altered
        return altered or ("the alarm CORRUPT names this member" * accused)

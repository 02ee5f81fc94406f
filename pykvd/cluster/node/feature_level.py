"""Announces this member's feature level, and as leader raises the cluster's."""

import asyncio
from contextlib import suppress
from random import Random

from pykvd.cluster.node.driver import RaftDriver
from pykvd.cluster.node.lease_comparison import LeaseComparison
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import Peers
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.levels import HIGHEST, LOWEST, Level
from pykvd.common.logs import get_logger
from pykvd.pb import pykvd_pb2 as pb
from pykvd.raft import ProposalDropped, Role
from pykvd.store.announcement import Announcement, holds_back
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.commands import BatchId, Command, encode_batch
from pykvd.store.wal import Wal

_log = get_logger("level")


def random_identity(rng: Random) -> str:
    """Return a new random identity for a cluster: 128 bits in hex."""
    return rng.randbytes(16).hex()


class FeatureLevel:
    """Tells peers this member's feature level, and as leader raises the level of the cluster.

    A feature level numbers the commands and formats that a cluster may use (`common/levels.py`). A
    cluster begins at level 1, and its leader at once raises it to `LOWEST`, which all compatible
    releases support. A higher level waits until every member is connected, supports that level, and
    runs without --hold-level. In a restored cluster that has served no client yet, a majority of
    the members is enough.
    """

    def __init__(
        self, local: LocalMember, peers: Peers, applier: Applier, driver: RaftDriver, wal: Wal
    ) -> None:
        self._local = local
        self._member_id = local.member_id
        self._members = local.membership.members
        self._holds = local.config.hold_level
        self._rng = local.machine.rng
        self._peers = peers
        self._state = applier.cluster
        self._recoveries = applier.recoveries
        self._driver = driver
        self._wal = wal
        self._loop = asyncio.get_running_loop()
        self.comparison = LeaseComparison(local, peers, applier.lessor, self._append, self._propose)
        #: Whether the store on disk has this member's published name, so that it has run before.
        self.started = self._has_started(local.member_id)
        #: The term and the level of the last proposal to raise the level, so as not to propose it
        #: twice.
        self._proposed = (0, 0)
        self._known = self._state.level, self._state.identity
        wal.require_format(self._state.level)

    def _has_started(self, member_id: int) -> bool:
        member = self._members.get(member_id)
        return member is not None and member.started

    def announcement(self, to: int) -> Announcement:
        """Return the feature level and cluster identity to announce to the member `to`."""
        state = self._state
        return Announcement(
            level=state.level,
            highest=HIGHEST,
            holds=self._holds,
            identity=state.identity,
            started=self.started,
            peer_started=self._has_started(to),
        )

    def hold(self, *, holds: bool) -> None:
        """Turn --hold-level on or off while the member runs."""
        if holds != self._holds:
            self._holds = holds
            self._local.config = self._local.config._replace(hold_level=holds)
            if self._peers.network:
                self._peers.network.announce()
            self.check()

    def published(self) -> None:
        """Record that this member's name is in the store, and tell the peers if they need that.

        Peers need it only while the cluster has no identity.
        """
        before, self.started = self.started, True
        if self._peers.network and not before and not self._state.identity:
            self._peers.network.announce()

    def changed(self) -> None:
        """Update the log's format and tell the peers after the level or identity has changed."""
        state = self._state
        if self._known == (state.level, state.identity):
            return
        if state.level > self._known[0]:
            _log.info("the feature level has risen", feature_level=int(state.level))
        self._known = state.level, state.identity
        self._wal.require_format(state.level)
        if self._peers.network:
            self._peers.network.announce()

    def announced(self, member_id: int) -> Announcement | None:
        """Return the feature level and identity that a member announces; None if unconnected."""
        if member_id == self._member_id:
            return self.announcement(member_id)
        return self._peers.network.announced(member_id) if self._peers.network else None

    def require(self, level: Level) -> None:
        """Raise RpcError unless the cluster has `level`; the error names the members at fault."""
        if self._state.level >= level:
            return
        reasons = {each: holds_back(self.announced(each), level) for each in sorted(self._members)}
        names = [f"{self._peers.name_of(each)} ({why})" for each, why in reasons.items() if why]
        cause = f"held back by {', '.join(names)}" if names else "it is about to rise: try again"
        raise RpcError(
            Code.FAILED_PRECONDITION,
            f"pykvd: this request needs feature level {level}, and the cluster is at level "
            f"{self._state.level}: {cause}",
        )

    def check(self) -> None:
        """On the leader: raise the level soon, if the members allow a higher one."""
        if self._state.level < (LOWEST if self._holds else HIGHEST):
            self._loop.call_soon(self._propose)

    def _allowed_level(self, announced: list[Announcement | None]) -> int:
        """Return the highest level that members with these announcements allow."""
        supported = min((each.highest for each in announced if each), default=Level.BASE)
        # Stay within this member's own highest level. A leader that has removed itself is not in
        # `announced`, and the remaining members may all run a newer release.
        supported = min(supported, HIGHEST)
        if any(holds_back(each, supported) for each in announced):
            return min(supported, LOWEST)
        return supported

    def _deciding(self, announced: list[Announcement | None]) -> list[Announcement | None]:
        """Select the announcements of the members that must support a level before it is adopted.

        These are normally all members; None stands for one that is not connected. But a restored
        cluster must jump to a higher revision before its first write, which needs a high level, and
        some of its members may start much later. So there a connected majority decides, and a late
        member is refused if its release is too old.
        """
        if not (self._recoveries.is_just_restored and self._local.membership.is_new):
            return announced
        present: list[Announcement | None] = [e._replace(started=True) for e in announced if e]
        return present if 2 * len(present) > len(announced) else announced

    def _propose(self, disputed: list[int] | None = None) -> None:
        """As leader, propose the highest level that the members allow, if that is a rise.

        `disputed` is the result of the lease comparison, once that has run.
        """
        raft = self._driver.raft
        state = self._state
        announced = [self.announced(each) for each in self._members]
        level = self._allowed_level(self._deciding(announced))
        if level <= state.level or self._proposed == (raft.term, level):
            return
        # Wait while a membership change is pending: it may add a member whose level is unknown.
        if raft.role is not Role.LEADER or raft.status().changing:
            return
        if disputed is None and state.level == Level.V0_6 and len(self._members) > 1:
            # Before the cluster rises above level V0_6, the leader must find the leases in which
            # members differ (`lease_comparison.py`). It has to ask every member for that, so wait
            # until all are connected.
            if all(announced):
                self.comparison.start()
            return
        # The command also sets the cluster's random identity. Reuse one that any member has
        # announced: this member's store lacks it if 0.2.0 wrote that store, even though the other
        # members may have it.
        identity = max(each.identity for each in announced if each) or random_identity(self._rng)
        with suppress(ProposalDropped):
            self._append(pb.LevelRequest(level=level, identity=identity, disputed_leases=disputed))
            self._proposed = raft.term, level

    def _append(self, request: pb.LevelRequest) -> None:
        # Give the command that raises the feature level straight to Raft. In the queue of
        # `Proposals`, a membership change could overtake it, and add a member that lacks the level.
        command = Command.LEVEL, request.SerializeToString()
        self._driver.raft.propose(encode_batch(BatchId(0, 0), 0, [command]))
        self._driver.process()

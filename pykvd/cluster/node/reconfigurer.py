"""Membership changes: proposes them one at a time, applies them, and updates the connections.

If a committed change is no longer valid when it is applied, all members apply a change that does
nothing instead. A removed leader leads until a majority knows of its removal. If it loses the
leadership before that, the others may need its vote to elect a leader. So it keeps running until a
member that knows of the removal refuses its connection.
"""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress

from pykvd.cluster.node.driver import RaftDriver
from pykvd.cluster.node.event_log import EventLog
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import Peers
from pykvd.cluster.node.quorum_check import QuorumCheck
from pykvd.cluster.node.responder import FutureResponder
from pykvd.common import memory
from pykvd.common.cycles import drop_cancellation
from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.raft import (
    NONE,
    ConfChange,
    ConfChangeError,
    ConfChangeKind,
    ConfChangeSingle,
    ConfState,
    ProposalDropped,
    RawNode,
)
from pykvd.store.apply.applier import Applier
from pykvd.store.membership import Action, Member, MemberChange

_KINDS = {
    Action.REMOVE: ConfChangeKind.REMOVE,
    Action.UPDATE: ConfChangeKind.UPDATE,
    Action.PROMOTE: ConfChangeKind.ADD_VOTER,
}

#: The peer call that asks the leader to check and propose a membership change. It takes the
#: leader's term and the change, and returns the name of the `Failure` if the change is refused.
CHANGE = "change"
#: The outcome of a membership change that an earlier leader did not get into the log; such a change
#: is proposed again.
_LOST = b"lost"


class _Responder(FutureResponder):
    """Waits for one attempt at a membership change, which was given to the leader of `term`."""

    def __init__(self, change: MemberChange) -> None:
        super().__init__()
        self.change = change
        self.term = math.inf


class Reconfigurer:
    """Proposes membership changes, applies the committed ones, and responds to their callers.

    `retry` seconds pass between attempts. `sequence` numbers the changes, and must be far from the
    numbers of earlier runs, whose changes may still be in the log.
    """

    def __init__(
        self,
        local: LocalMember,
        driver: RaftDriver,
        applier: Applier,
        peers: Peers,
        *,
        sequence: int,
        timeout: float,
        retry: float,
    ) -> None:
        self._local = local
        self._driver = driver
        self._raft = driver.raft
        self._applier = applier
        self._peers = peers
        self._quorum = QuorumCheck(local, driver, peers)
        self._member_id = local.member_id
        self._timeout = timeout
        self._retry = retry
        self._sequence = sequence
        self._waiting: dict[int, _Responder] = {}
        peers.serve(CHANGE, self._serve_change)

    async def change(
        self,
        action: Action,
        member: Member,
        check: Callable[[], object] = lambda: None,
        *,
        strict: bool = False,
    ) -> None:
        """Change the membership through the log. Raises RpcError.

        While an earlier change is not applied yet, this one waits for it. Before each attempt
        `check` may raise RpcError: what was right at first may be wrong after a wait.
        A `strict` change is refused unless a majority can write before and after it.
        """
        if self._local.stopping:
            raise Failure.STOPPED.error()
        self._sequence += 1
        limit = self._local.config.max_learners
        change = MemberChange(action, member, self._member_id, self._sequence, limit)
        try:
            async with asyncio.timeout(self._timeout):
                while await self._attempt(change, check, strict=strict) == _LOST:
                    pass
        except TimeoutError:
            raise Failure.TIMEOUT.error() from None
        finally:
            self._waiting.pop(change.sequence, None)

    async def _attempt(
        self, change: MemberChange, check: Callable[[], object], *, strict: bool
    ) -> bytes:
        responder = self._waiting[change.sequence] = _Responder(change)
        # Propose in a task of its own, so that the next term can end the wait for a leader that
        # never responds.
        proposing = memory.vital(
            asyncio.create_task(self._propose(responder, check, strict=strict))
        )
        proposing.add_done_callback(drop_cancellation)
        try:
            return await responder.wait()
        finally:
            proposing.cancel()
            # Cancel the future, or asyncio would log an error that arrives after the caller has
            # left.
            responder.future.cancel()

    def term_begun(self, term: int) -> None:
        """When a new term is applied, retry the changes that earlier leaders did not log."""
        for responder in self._waiting.values():
            if responder.term < term:
                responder.reply(_LOST)

    async def _propose(
        self, responder: _Responder, check: Callable[[], object], *, strict: bool
    ) -> None:
        """Get a membership change into a leader's log, or send its caller the refusal."""
        while not responder.done:
            try:
                check()
                if strict and await self._forward(responder):
                    return
                refusal = await self._append(responder.change, check, strict=strict)
            except ProposalDropped:
                await asyncio.sleep(self._retry)
            except RpcError as error:
                responder.fail(error.code, error.message)
            else:
                responder.term = self._raft.term
                if refusal:
                    self._respond(responder.change, refusal)
                return

    async def _forward(self, responder: _Responder) -> bool:
        """Ask the leader to check and propose a change; return False if no other member leads."""
        leader = self._raft.leader
        term = self._raft.term
        if leader in (NONE, self._member_id):
            return False
        responder.term = term
        is_first = True
        payload = term.to_bytes(8, "big") + responder.change.encode()
        while True:
            try:
                refusal = await self._peers.call(leader, CHANGE, payload, self._timeout)
            except RpcError:
                is_first = False
                await asyncio.sleep(self._retry)
            else:
                # Trust only the refusal of the first call. After a call without a response the
                # change may be in the log already, even though the retry is refused.
                if refusal and is_first:
                    self._respond(responder.change, Failure[refusal.decode()])
                return True

    async def _serve_change(self, payload: bytes) -> bytes:
        term = int.from_bytes(payload[:8], "big")
        change = MemberChange.decode(payload[8:])
        with suppress(TimeoutError):
            async with asyncio.timeout(self._timeout):
                # Give up when the term changes: the caller then sends the change to the next
                # leader.
                while self._raft.term == term:
                    with suppress(ProposalDropped):
                        refusal = await self._append(change, strict=True)
                        return refusal.name.encode() if refusal else b""
                    await asyncio.sleep(self._retry)
        return b""

    async def _append(
        self, change: MemberChange, check: Callable[[], object] = lambda: None, *, strict: bool
    ) -> Failure | None:
        """Propose a membership change to Raft, or return the failure that refuses it.

        Raises ProposalDropped or RpcError. Nothing is awaited after the quorum check, and a leader
        drops a change while another is pending. So each change is checked against the very members
        that it changes.
        """
        raft = self._raft
        quorum = self._quorum
        if strict:
            term = raft.term
            leader = raft.leader
            judged = quorum.by_writing if leader == self._member_id else quorum.by_asking
            refusal = await judged(change)
            if raft.term != term or raft.leader not in (leader, NONE):
                raise ProposalDropped("the next leader judges for itself")
            if refusal:
                return refusal
            check()
        try:
            raft.propose_conf_change(as_conf_change(change))
        except ConfChangeError:
            return Failure.NOT_ENOUGH_STARTED
        self._driver.process()
        return None

    def apply(self, raft_change: ConfChange) -> tuple[ConfState, MemberChange | None]:
        """Apply a committed membership change; return Raft's configuration and the change.

        If the change is no longer possible, all members replace it with an empty one, and None is
        returned in its place.
        """
        change = MemberChange.decode(raft_change.context) if raft_change.context else None
        refusal = self._applier.change_member(change) if change else None
        state = self._raft.apply_conf_change(ConfChange() if refusal else raft_change)
        if change and change.origin == self._member_id:
            self._respond(change, refusal)
        return state, None if refusal else change

    def _respond(self, change: MemberChange, refusal: Failure | None) -> None:
        responder = self._waiting.pop(change.sequence, None)
        if responder is None:
            return
        if refusal:
            responder.fail(refusal.code, refusal.text)
        else:
            responder.reply(b"")

    def member_removed(self) -> None:
        """Report success to callers that asked to remove this member, once it is removed.

        This member may never apply the change itself.
        """
        for responder in self._waiting.values():
            change = responder.change
            if change.action is Action.REMOVE and change.member.id == self._member_id:
                responder.reply(b"")

    def stop(self, why: Failure = Failure.STOPPED) -> None:
        """Fail the callers of all pending membership changes, because the member stops."""
        for responder in self._waiting.values():
            responder.fail(why.code, why.text)


class MembershipFollower:
    """Reacts to applied membership changes: connects, disconnects, or leaves the cluster.

    `leave` is called when this member was removed and the others do not need it to learn that.
    """

    def __init__(
        self,
        local: LocalMember,
        raft: RawNode,
        peers: Peers,
        event_log: EventLog,
        *,
        leave: Callable[[], None],
    ) -> None:
        self._local = local
        self._member_id = local.member_id
        self._membership = local.membership
        self._event_log = event_log
        self._peers = peers
        self._raft = raft
        self._leave = leave
        #: The index of the entry whose commit shows a removed leader that a majority knows of its
        #: removal.
        self._farewell = math.inf
        #: The number of learners that were promoted to voters while this member led.
        self.promotions = 0

    def reach_members(self) -> None:
        """Connect to all other members, and keep the connections that exist."""
        if network := self._peers.network:
            network.removed.update(self._membership.removed)
        for member in self._membership.in_order():
            self._reach(member)

    def _reach(self, member: Member) -> None:
        if network := self._peers.network:
            network.set_peer(member.id, member.peer_urls)

    def _disconnect(self, member_id: int) -> None:
        if network := self._peers.network:
            network.removed.add(member_id)
            network.remove_peer(member_id)

    def membership_changed(self, change: MemberChange) -> None:
        """Log an applied membership change, and connect to or disconnect from its member."""
        member_id = change.member.id
        leader = self._local.leader
        member = self._membership.members.get(member_id)
        if change.action is Action.PROMOTE and leader == self._member_id:
            self.promotions += 1
        self._event_log.membership_changed(change)
        if member is not None:
            self._reach(member)
        elif member_id == self._member_id:
            self._local.removed = True
            if leader == self._member_id:
                self._farewell = self._raft.status().last_index
            self._leave_unless_needed()
        elif member_id != leader:
            self._disconnect(member_id)

    def role_changed(self, leader_before: int) -> None:
        """After a change of leader, disconnect a removed old leader, or leave if removed itself.

        A removed leader leads until a majority knows of its removal.
        """
        if leader_before in self._membership.removed and leader_before != self._member_id:
            self._disconnect(leader_before)
        if self._local.removed:
            self._leave_unless_needed()

    def _leave_unless_needed(self) -> None:
        """Leave after this member's removal, unless the others still need it (thesis 4.2.2).

        A removed leader stays until a majority of the others knows of the removal. If it crashes or
        steps down before that, they may need its vote. A member that knows of the removal then
        refuses its connection, which ends it.
        """
        leader = self._local.leader
        if leader != self._member_id and (leader or self._raft.status().commit >= self._farewell):
            self._leave()


def as_conf_change(change: MemberChange) -> ConfChange:
    """Encode a membership change for Raft, with everything that applying it needs."""
    kind = _KINDS.get(change.action)
    if kind is None:
        learner = change.member.is_learner
        kind = ConfChangeKind.ADD_LEARNER if learner else ConfChangeKind.ADD_VOTER
    return ConfChange((ConfChangeSingle(kind, change.member.id),), context=change.encode())

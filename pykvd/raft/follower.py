"""The follower's role: takes entries, snapshots and heartbeats, and forwards requests (5.3, 8)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.raft.errors import ProposalDropped
from pykvd.raft.message import Message, MessageKind
from pykvd.raft.role import RoleState
from pykvd.raft.types import NONE, Entry, EntryId, EntryKind, ReadState, Role, Snapshot

if TYPE_CHECKING:
    from pykvd.raft.core import Raft


class Follower(RoleState):
    """The follower's role, which learners and members outside any configuration have too."""

    kind = Role.FOLLOWER

    def __init__(self, raft: Raft) -> None:
        super().__init__(raft)
        self._read_retry_elapsed = 0
        self._campaign_when_applied = False

    def tick(self) -> None:
        """Advance the election timer, and resend a ReadIndex request that may have been lost."""
        self.raft.tick_election()
        if self.raft.reads.context:
            self._read_retry_elapsed += 1
            if self._read_retry_elapsed >= self.raft.config.heartbeat_ticks:
                self._ask_for_read_index()

    def step(self, message: Message) -> None:
        """Handle a message by its kind; responses meant for an earlier role are dropped."""
        handler = _HANDLERS.get(message.kind)
        if handler is not None:
            handler(self, message)

    # From the leader

    def _handle_append(self, message: Message) -> None:
        raft = self.raft
        log = self.raft.log
        raft.follow(message.sender)
        raft.outbox.appended(message.entries)
        if message.index < log.commit:
            # This append was delayed and starts before the commit index. Acknowledge the commit
            # index instead, up to which the log is known to match.
            self._accept(log.commit)
            return
        previous = EntryId(message.index, message.log_term)
        last = log.maybe_append(previous, message.entries, message.commit)
        if last is not None:
            self._accept(last)
        else:
            self._reject(message)

    def _handle_commit(self, message: Message) -> None:
        raft = self.raft
        log = self.raft.log
        raft.follow(message.sender)
        if message.index < log.commit:
            return
        if log.matches(message.index, message.log_term):
            log.commit_to(min(message.commit, message.index))
        else:
            self._reject(message)

    def _accept(self, index: int) -> None:
        raft = self.raft
        raft.send(
            Message(
                MessageKind.APPEND_RESPONSE,
                to=raft.leader,
                sender=raft.id,
                term=raft.term,
                index=index,
            )
        )

    def _reject(self, message: Message) -> None:
        raft = self.raft
        raft.logger.debug(
            "%x rejects append after %d of term %d from %x",
            *(raft.id, message.index, message.log_term, message.sender),
        )
        hint = raft.log.last_index_not_after(message.index, message.log_term)
        raft.send(
            Message(
                MessageKind.APPEND_RESPONSE,
                to=message.sender,
                sender=raft.id,
                term=raft.term,
                index=message.index,
                reject=True,
                hint=hint.index,
                log_term=hint.term,
            )
        )

    def _handle_heartbeat(self, message: Message) -> None:
        raft = self.raft
        raft.follow(message.sender)
        raft.fast.may_replace = raft.config.fast_elections and bool(message.hint)
        raft.log.commit_to(message.commit)
        raft.send(
            Message(
                MessageKind.HEARTBEAT_RESPONSE,
                to=message.sender,
                sender=raft.id,
                term=raft.term,
                context=message.context,
            )
        )

    def _handle_snapshot(self, message: Message) -> None:
        raft = self.raft
        snapshot = message.snapshot
        raft.follow(message.sender)
        if snapshot is None:
            return
        if self._restore(snapshot):
            raft.logger.info("%x restores snapshot at %d", raft.id, snapshot.index)
        else:
            raft.logger.info("%x ignores snapshot at %d", raft.id, snapshot.index)
        self._accept(raft.log.commit)

    def _restore(self, snapshot: Snapshot) -> bool:
        """Install `snapshot` unless the log already has its last entry (figure 13)."""
        raft = self.raft
        log = self.raft.log
        if snapshot.index <= log.commit:
            return False
        if log.matches(snapshot.index, snapshot.term):
            log.commit_to(snapshot.index)
            return False
        if raft.id not in snapshot.conf_state.members():
            raft.logger.warning("%x is not in the snapshot's configuration", raft.id)
            return False
        log.restore(snapshot)
        return True

    def _handle_timeout_now(self, message: Message) -> None:
        self.raft.logger.info("%x is asked by %x to campaign", self.raft.id, message.sender)
        # Delay the campaign of a leadership transfer until a committed membership change is applied
        # here. A removed leader hands over as soon as its removal is committed, which is before
        # this member has applied it.
        self._campaign_when_applied = self.raft.has_unapplied_conf_change()
        if not self._campaign_when_applied:
            self.raft.campaign(transfer=True)

    def applied(self) -> None:
        """Start a transfer's campaign that had to wait for a membership change to be applied."""
        if self._campaign_when_applied and not self.raft.has_unapplied_conf_change():
            self._campaign_when_applied = False
            self.raft.campaign(transfer=True)

    # To the leader

    def propose(self, kind: EntryKind, data: bytes, /) -> None:
        """Forward a proposal to the leader, which may still drop it."""
        self._require_leader()
        self.raft.outbox.forward(Entry(0, 0, kind, data))

    def _handle_propose_response(self, message: Message) -> None:
        self.raft.follow(message.sender)
        self.raft.outbox.handle_response(message)

    def _require_leader(self) -> int:
        if self.raft.leader == NONE:
            raise ProposalDropped("no leader")
        return self.raft.leader

    def transfer_leader(self, target: int, /) -> None:
        """Forward a request for a leadership transfer to the leader."""
        raft = self.raft
        leader = self._require_leader()
        raft.send(Message(MessageKind.TRANSFER_LEADER, leader, raft.id, raft.term, index=target))

    # Reads

    def has_work(self) -> bool:
        """Return whether reads wait for a ReadIndex request, and there is a leader to ask."""
        reads = self.raft.reads
        return bool(reads.waiting) and reads.may_send() and self.raft.leader != NONE

    def prepare_ready(self) -> None:
        """Send the leader one ReadIndex request for all waiting reads."""
        if self.has_work():
            self.raft.reads.start_round(0)
            self._ask_for_read_index()

    def _ask_for_read_index(self) -> None:
        self._read_retry_elapsed = 0
        raft = self.raft
        raft.send(Message(MessageKind.READ_INDEX, raft.leader, raft.id, context=raft.reads.context))

    def _handle_read_index_response(self, message: Message) -> None:
        raft = self.raft
        number = raft.reads.round_of(message.context)
        for confirmed in raft.reads.confirm(number):
            raft.read_states += [
                ReadState(message.index, request.context) for request in confirmed.requests
            ]


_HANDLERS = {
    MessageKind.APPEND: Follower._handle_append,
    MessageKind.COMMIT: Follower._handle_commit,
    MessageKind.HEARTBEAT: Follower._handle_heartbeat,
    MessageKind.SNAPSHOT: Follower._handle_snapshot,
    MessageKind.TIMEOUT_NOW: Follower._handle_timeout_now,
    MessageKind.PROPOSE_RESPONSE: Follower._handle_propose_response,
    MessageKind.READ_INDEX_RESPONSE: Follower._handle_read_index_response,
}

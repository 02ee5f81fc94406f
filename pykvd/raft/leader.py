"""The leader's role, except replication: commits, changes members, confirms its leadership.

Sections 5.3 and 5.4.2 on commitment, 6 on membership, 8 and thesis 6.4 on reads, thesis 3.10 on
the transfer of leadership.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from pykvd.raft import confchange, quorum
from pykvd.raft.errors import ConfChangeError, MessageDecodeError, ProposalDropped
from pykvd.raft.forwarding import ProposalInbox
from pykvd.raft.log import entry_size
from pykvd.raft.membership import ConfChange
from pykvd.raft.message import Message, MessageKind
from pykvd.raft.replication import Replication
from pykvd.raft.role import RoleState
from pykvd.raft.types import NONE, Entry, EntryKind, ReadState, Role

if TYPE_CHECKING:
    from pykvd.raft.core import Raft

#: The most membership changes from followers that may wait for an earlier change to be applied.
MAX_EARLY_CHANGES: Final = 16
#: The most bytes of followers' proposals that may wait for the end of a leadership transfer.
MAX_HELD_BYTES: Final = 64 << 20


class Leader(RoleState):
    """The role of the leader in one term: appends proposals, commits them and confirms reads.

    The object is discarded with the term. Invariants:

    - `term_start` is the index of this term's first entry. Nothing is committed by counting, no
      read is served and no membership change is begun before it is committed (5.4.2, 8).
    - `pending_conf_index` is at or after the last conf change in the log; while it is not applied
      no other is appended, so at most one is in flight.

    Messages to the peers are made with the next Ready, so that new entries and a new commit index
    share one message.
    """

    kind = Role.LEADER

    def __init__(self, raft: Raft) -> None:
        super().__init__(raft)
        self.peers = Replication(raft)
        self.term_start = raft.log.last_index + 1
        self.pending_conf_index = self.term_start
        self.transferee = NONE
        self.uncommitted_bytes = 0
        self._retire_at = 0
        self._heartbeat_elapsed = 0
        self._append_due = False
        self._early_changes: deque[tuple[int, Entry]] = deque()
        self._inbox = ProposalInbox(raft)
        self._held: list[Message] = []

    def begin_term(self) -> None:
        """Append the new leader's empty first entry (section 8), and announce the leader."""
        self._append(EntryKind.NORMAL, b"")
        self.greet()

    def greet(self) -> None:
        """Send a heartbeat at once if fast elections are on.

        It tells new followers who leads, and that a fast election may replace this leader.
        """
        if self.raft.config.fast_elections:
            self._heartbeat()

    def tick(self) -> None:
        """Send heartbeats, and with `check_quorum` check that a majority still answers."""
        raft = self.raft
        raft.election_elapsed += 1
        self._heartbeat_elapsed += 1
        self.peers.checked.clear()
        if raft.election_elapsed >= raft.config.election_ticks:
            raft.election_elapsed = 0
            if raft.config.check_quorum and not self._hears_from_majority():
                raft.logger.warning("%x steps down: no majority answers", raft.id)
                raft.become_follower(raft.term, NONE)
                return
            if self.transferee:
                raft.logger.info("%x gives up transfer to %x", raft.id, self.transferee)
                self._end_transfer()
        if self._heartbeat_elapsed >= raft.config.heartbeat_ticks:
            self._heartbeat()

    def _hears_from_majority(self) -> bool:
        return self.raft.vote_result(self.peers.take_active()) is quorum.VoteResult.WON

    def _heartbeat(self) -> None:
        self._heartbeat_elapsed = 0
        self.peers.broadcast_heartbeat(for_reads=False)

    def step(self, message: Message) -> None:
        """Handle a message by its kind; appends need no handler, as a term has one leader (5.2)."""
        handler = _HANDLERS.get(message.kind)
        if handler is not None:
            handler(self, message)

    # The methods below append and commit entries.

    def _append(self, kind: EntryKind, data: bytes) -> None:
        log = self.raft.log
        entry = Entry(self.raft.term, log.last_index + 1, kind, data)
        log.append(entry)
        self.uncommitted_bytes += entry_size(entry)
        self._append_due = self.peers.has_peers

    def persisted(self) -> None:
        """Count the leader's own entries towards the commit, now that they are on its disk."""
        if self.peers.count_own_log():
            self._maybe_commit()

    def _maybe_commit(self) -> None:
        """Commit entries of this term that a majority has on disk (5.3, 5.4.2)."""
        log = self.raft.log
        index = quorum.committed_index(self.raft.conf, self.peers.match)
        if index <= log.commit or not self._may_commit(index):
            return
        size = sum(map(entry_size, log.slice(log.commit + 1, index + 1)))
        self.uncommitted_bytes = max(0, self.uncommitted_bytes - size)
        log.commit_to(index)
        self._append_due = self.peers.has_peers
        if self._retire_at and index >= self._retire_at:
            self._retire()

    def _may_commit(self, index: int) -> bool:
        """Return whether `index` is of this term: only then may replicas be counted (figure 8)."""
        return index >= self.term_start

    def _handle_append_response(self, message: Message) -> None:
        if self.peers.handle_append_response(message):
            if message.index > self.raft.log.commit:
                self._maybe_commit()
            self._maybe_transfer(message.sender)

    def has_work(self) -> bool:
        """Whether there are messages to make for the peers, or reads to begin."""
        return self._append_due or self._can_start_reads()

    def prepare_ready(self) -> None:
        """Send the entries that peers lack, and ask them to confirm the waiting reads."""
        if self._append_due:
            self._append_due = False
            self.peers.broadcast_news()
        if self._can_start_reads():
            self._start_reads()

    # The methods below take proposals, the leader's own and forwarded ones.

    def propose(self, kind: EntryKind, data: bytes, /) -> None:
        """Append an entry, or raise `ProposalDropped` or `ConfChangeError`."""
        limit = self.raft.config.max_uncommitted_bytes
        if self.transferee:
            raise ProposalDropped("leadership transfer in progress")
        if self.uncommitted_bytes and self.uncommitted_bytes + len(data) > limit:
            raise ProposalDropped("too much uncommitted data")
        if kind is EntryKind.CONF_CHANGE:
            self._check_conf_change(data)
            self.pending_conf_index = self.raft.log.last_index + 1
        self._append(kind, data)

    @property
    def _changing(self) -> bool:
        """Whether a membership change, or this term's first entry, is still to be applied here."""
        return self.pending_conf_index > self.raft.log.applied

    def _check_conf_change(self, data: bytes) -> None:
        if self._changing:
            raise ProposalDropped("another membership change is not applied yet")
        if self._retire_at:
            # A leader that is no longer a voter, and is about to step down, accepts no further
            # membership change. Otherwise a member removed by that change could be stopped before
            # the others know of its removal.
            raise ProposalDropped("this leader has lost its vote: wait for the next leader")
        confchange.apply_change(self.raft.conf, ConfChange.decode(data))

    def _handle_propose(self, message: Message) -> None:
        if message.term == self.raft.term and self._inbox.admit(message):
            self._take_proposal(message)

    def _take_proposal(self, message: Message) -> None:
        if self.transferee:
            self._hold(message)
            return
        for entry in message.entries:
            early = entry.kind is EntryKind.CONF_CHANGE and self._changing
            if early and len(self._early_changes) < MAX_EARLY_CHANGES:
                # Queue a forwarded membership change until this leader has applied the previous
                # one, instead of dropping it. The follower may have applied that one already, and
                # cannot know that the leader has not.
                self._early_changes.append((message.sender, entry))
            else:
                self._propose_for(message.sender, entry)

    def _hold(self, message: Message) -> None:
        """Keep a forwarded proposal during a leadership transfer, until the outcome is known.

        If another member takes over, the proposal is dropped with this role, and its proposer gives
        it to the next leader.
        """
        entries = [entry for each in (*self._held, message) for entry in each.entries]
        if sum(map(entry_size, entries)) <= MAX_HELD_BYTES:
            self._held.append(message)

    def _end_transfer(self) -> None:
        """Give up a leadership transfer, and append the proposals that were held back for it."""
        self.transferee = NONE
        held, self._held = self._held, []
        for message in held:
            self._take_proposal(message)

    def _propose_for(self, sender: int, entry: Entry) -> None:
        try:
            self.propose(entry.kind, entry.data)
        except (ProposalDropped, ConfChangeError, MessageDecodeError) as error:
            self.raft.logger.info("%x drops proposal from %x: %s", self.raft.id, sender, error)

    # The methods below handle membership changes (section 6 of the Raft paper).

    def conf_applied(self) -> None:
        """Adopt a new configuration; prepare to step down if this leader has no vote in it.

        A leader without a vote continues, not counting itself (thesis 4.2.2), until the others have
        committed one more entry. The appends of that entry include the new commit index, so by then
        a majority of the new configuration knows that the change is committed.
        """
        raft = self.raft
        self.peers.follow_configuration()
        if self.transferee and self.transferee not in raft.conf.voters:
            self._end_transfer()
        if raft.conf.is_voter(raft.id):
            self._retire_at = 0
        elif not self._retire_at:
            self._append(EntryKind.NORMAL, b"")
            self._retire_at = raft.log.last_index
        self.peers.probe_new_members()
        self._maybe_commit()
        self._confirm_reads()

    def _retire(self) -> None:
        """Step down, and have a successor campaign at once (thesis 3.10)."""
        raft = self.raft
        successor = max(raft.conf.voters, key=lambda node: (self.peers.match(node), -node))
        raft.logger.info("%x steps down: it has lost its vote; %x is to lead", raft.id, successor)
        self.peers.broadcast_append()
        self._send_timeout_now(successor)
        raft.become_follower(raft.term, NONE)

    def applied(self) -> None:
        """Propose the membership changes that waited for the previous change to be applied.

        The first is to leave a joint configuration that has `auto_leave` (section 6).
        """
        raft = self.raft
        if raft.conf.auto_leave and raft.log.applied >= self.pending_conf_index:
            self.pending_conf_index = raft.log.last_index + 1
            raft.logger.info("%x proposes to leave the joint configuration", raft.id)
            self._append(EntryKind.CONF_CHANGE, ConfChange().encode())
        while self._early_changes and not self._changing:
            self._propose_for(*self._early_changes.popleft())

    # The methods below transfer leadership (section 3.10 of the Raft thesis).

    def transfer_leader(self, target: int, /) -> None:
        """Bring `target` up to date and have it campaign; until then proposals are dropped."""
        raft = self.raft
        if target not in raft.conf.voters:
            raise ProposalDropped(f"{target} is not a voter")
        if target in (raft.id, self.transferee):
            return
        raft.logger.info("%x starts transfer to %x", raft.id, target)
        self.transferee = target
        raft.election_elapsed = 0
        self.peers.send_all(target)
        self._maybe_transfer(target)

    def _maybe_transfer(self, peer: int) -> None:
        is_transferee = self.transferee != NONE and peer == self.transferee
        if is_transferee and self.peers.match(peer) == self.raft.log.last_index:
            self.raft.logger.info("%x asks %x to campaign", self.raft.id, peer)
            self._send_timeout_now(peer)

    def _send_timeout_now(self, peer: int) -> None:
        raft = self.raft
        raft.send(Message(MessageKind.TIMEOUT_NOW, to=peer, sender=raft.id, term=raft.term))

    def _handle_transfer_leader(self, message: Message) -> None:
        try:
            self.transfer_leader(message.index)
        except ProposalDropped as error:
            self.raft.logger.info("%x drops transfer: %s", self.raft.id, error)

    # The methods below confirm linearizable reads (section 6.4 of the Raft thesis).

    def _can_start_reads(self) -> bool:
        """Return whether reads wait, and an entry of this term is committed (thesis 6.4)."""
        reads = self.raft.reads
        return bool(reads.waiting) and reads.may_send() and self.raft.log.commit >= self.term_start

    def _start_reads(self) -> None:
        """Start one ReadIndex round for all waiting reads (thesis 6.4, steps 2 and 3)."""
        raft = self.raft
        number = raft.reads.start_round(raft.log.commit)
        raft.reads.acknowledge(raft.id, number)
        self._confirm_reads()
        if raft.reads.context:
            self.peers.broadcast_heartbeat(for_reads=True)

    def _handle_heartbeat_response(self, message: Message) -> None:
        self.peers.handle_heartbeat_response(message.sender, for_reads=bool(message.context))
        number = self.raft.reads.round_of(message.context)
        if number:
            self.raft.reads.acknowledge(message.sender, number)
            self._confirm_reads()

    def _confirm_reads(self) -> None:
        raft = self.raft
        number = quorum.committed_index(raft.conf, raft.reads.acknowledged)
        for confirmed in raft.reads.confirm(number):
            # Respond only to each follower's latest ReadIndex request; that also confirms its
            # earlier ones.
            latest: dict[int, bytes] = {}
            for sender, context in confirmed.requests:
                if sender == raft.id:
                    raft.read_states.append(ReadState(confirmed.index, context))
                else:
                    latest[sender] = max(context, latest.get(sender, context))
            for sender, context in latest.items():
                self._respond_to_read(sender, context, confirmed.index)

    def _respond_to_read(self, sender: int, context: bytes, index: int) -> None:
        raft = self.raft
        raft.send(
            Message(
                MessageKind.READ_INDEX_RESPONSE,
                to=sender,
                sender=raft.id,
                term=raft.term,
                index=index,
                context=context,
            )
        )

    def _handle_read_index(self, message: Message) -> None:
        self.raft.reads.add(message.sender, message.context)


_HANDLERS = {
    MessageKind.PROPOSE: Leader._handle_propose,
    MessageKind.APPEND_RESPONSE: Leader._handle_append_response,
    MessageKind.HEARTBEAT_RESPONSE: Leader._handle_heartbeat_response,
    MessageKind.READ_INDEX: Leader._handle_read_index,
    MessageKind.TRANSFER_LEADER: Leader._handle_transfer_leader,
}

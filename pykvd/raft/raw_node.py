"""`RawNode`: one member of a Raft cluster as a pure state machine.

Its inputs are ticks, messages and requests; `ready()` returns what to write, send and apply. It
does not read a clock, wait, or do input or output, and equal inputs (with an equal `rng`) give
equal outputs. Not thread-safe: one thread or task owns it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.raft.core import Raft
from pykvd.raft.errors import InvariantError, ProposalDropped
from pykvd.raft.leader import Leader
from pykvd.raft.log import RaftLog
from pykvd.raft.ready import LogState, Ready, Status
from pykvd.raft.types import NONE, Entry, EntryId, EntryKind, HardState, Link, Logger, SoftState

if TYPE_CHECKING:
    import random
    from collections.abc import Iterable

    from pykvd.raft.config import RaftConfig
    from pykvd.raft.membership import ConfChange, ConfState
    from pykvd.raft.message import Message
    from pykvd.raft.types import Role


class _NullLogger:
    """A logger that discards all messages, for a Raft core that was given none."""

    def debug(self, msg: str, /, *args: object) -> None: ...
    def info(self, msg: str, /, *args: object) -> None: ...
    def warning(self, msg: str, /, *args: object) -> None: ...


class RawNode:
    """The interface of the Raft core for one member: takes inputs, and returns `Ready` values.

    `hard_state` and `entries` are as persisted; the log starts after `snapshot_id` (index, term),
    (0, 0) for a full log. `applied` is the last applied index, at or after `snapshot_id`, and
    `conf_state` the configuration there. Committed entries after it are returned again.

    A cluster begins in one of two ways, the same on all first members: with `conf_state` as given
    after an agreed `snapshot_id` that is not (0, 0), so that later members get a snapshot; or with
    an empty `conf_state` and a first, committed CONF_CHANGE entry that adds them all.

    `rng` must not repeat itself when a member restarts. Raises `InvariantError` if the parts
    contradict each other, which means that the disk lost data.
    """

    def __init__(
        self,
        config: RaftConfig,
        *,
        hard_state: HardState,
        conf_state: ConfState,
        snapshot_id: tuple[int, int],
        entries: Iterable[Entry],
        applied: int,
        rng: random.Random,
        logger: Logger | None = None,
    ) -> None:
        log = RaftLog(EntryId(*snapshot_id), entries, commit=hard_state.commit, applied=applied)
        current = hard_state
        if hard_state.term < log.last_term:
            # A crash kept a Ready's entries but lost its hard state. Adopting their term without a
            # vote is safe: no message that depends on that Ready was sent, in particular no vote in
            # its term.
            current = HardState(log.last_term, NONE, hard_state.commit)
        self._raft = Raft(config, current, conf_state, log, rng, logger or _NullLogger())
        self._number = 0
        self._soft_state = SoftState()
        self._term = hard_state.term
        self._vote = hard_state.vote
        self._commit = log.commit

    # Inputs

    def tick(self) -> None:
        """Advance Raft's clock by one tick, which drives elections, heartbeats and retries."""
        self._raft.outbox.tick()
        self._raft.role.tick()

    def step(self, message: Message) -> None:
        """Process a message from another member; ignores messages to others."""
        if message.to == self._raft.id and message.sender != self._raft.id:
            self._raft.step(message)

    def campaign(self) -> None:
        """Try to become leader now; the only voter succeeds as soon as its vote is persisted."""
        self._raft.campaign()

    def delay_campaigns(self, timeouts: int) -> None:
        """Delay campaigns by this many election timeouts, so that other members win first."""
        self._raft.campaign_delay = timeouts * self._raft.config.election_ticks

    def allow_campaigns(self, *, allowed: bool) -> None:
        """Allow or forbid this member to start elections of its own accord.

        It follows, votes and accepts a leadership transfer in any case.
        """
        self._raft.may_campaign = allowed
        if allowed:
            self._raft.fast.start_if_leaderless()

    def set_priority(self, priority: int | None) -> None:
        """Set this member's rank in fast elections: 0 wins only if no other can, None never."""
        self._raft.fast.priority = priority

    def propose(self, data: bytes) -> None:
        """Append `data` to the replicated log, through the leader.

        Raises `ProposalDropped` without a leader, while leadership is transferred, or with too
        much uncommitted. Returning does not mean that the entry will be committed.
        """
        self._raft.role.propose(EntryKind.NORMAL, data)

    def propose_conf_change(self, change: ConfChange) -> None:
        """Append a membership change, through the leader.

        Raises `ProposalDropped` as `propose`, and while another change (or the first entry of a
        new leader's term) is not applied; `ConfChangeError` if the configuration forbids it.
        """
        self._raft.role.propose(EntryKind.CONF_CHANGE, change.encode())

    def read_index(self, context: bytes) -> None:
        """Request the index up to which the log must be applied for a linearizable read.

        The answer is a `ReadState` with `context` in some later Ready. All reads between two Readys
        share one round. Raises `ProposalDropped` without a leader. An accepted read survives
        changes of leader, but not a restart.
        """
        if self._raft.leader == NONE:
            raise ProposalDropped("no leader")
        self._raft.reads.add(self._raft.id, context)

    def transfer_leader(self, target: int) -> None:
        """Transfer leadership to `target`; the soft state shows the result.

        Given up after an election timeout. Raises `ProposalDropped` without a leader, or on the
        leader if `target` is not a voter.
        """
        self._raft.role.transfer_leader(target)

    def report_unreachable(self, peer: int) -> None:
        """Report that messages to `peer` were probably lost, so that a leader probes it again."""
        role = self._raft.role
        if isinstance(role, Leader):
            role.peers.report_unreachable(peer)

    def report_link(self, peer: int, link: Link) -> None:
        """Report that the connection to `peer` was made, lost or refused."""
        self._raft.fast.link_changed(peer, link)
        role = self._raft.role
        if link is Link.UP and isinstance(role, Leader):
            role.greet()
        elif link is Link.UP and peer == self._raft.leader:
            self._raft.outbox.probe()

    def report_snapshot(self, peer: int, ok: bool) -> None:
        """Report that `peer` has got the snapshot of a SNAPSHOT message, or that sending it failed.

        This must be called for every SNAPSHOT message: until then `peer` gets no appends.
        """
        role = self._raft.role
        if isinstance(role, Leader):
            role.peers.report_snapshot(peer, ok=ok)

    # Outputs

    def has_ready(self) -> bool:
        """Whether `ready()` would return anything new."""
        raft = self._raft
        log = raft.log
        return bool(
            log.handed_out != log.last_index
            or raft.messages
            or raft.persisted_messages
            or log.commit != self._commit
            or (log.applying < log.commit and log.applying < log.persisted)
            or raft.read_states
            or raft.term != self._term
            or raft.vote != self._vote
            or log.unwritten_snapshot is not None
            or self._soft_state_changed()
            or raft.role.has_work()
        )

    def _soft_state_changed(self) -> bool:
        raft = self._raft
        soft = self._soft_state
        return raft.leader != soft.leader or raft.role.kind is not soft.role

    def ready(self) -> Ready:
        """Return everything new since the last call; `Ready` describes what to do with it."""
        raft = self._raft
        log = self._raft.log
        raft.role.prepare_ready()
        self._number += 1
        soft_state = None
        if self._soft_state_changed():
            soft_state = self._soft_state = raft.soft_state()
        vote_changed = raft.term != self._term or raft.vote != self._vote
        hard_state = None
        if vote_changed or log.commit != self._commit:
            hard_state = raft.hard_state()
            self._term = raft.term
            self._vote = raft.vote
            self._commit = log.commit
        entries = log.unwritten()
        snapshot = log.unwritten_snapshot
        must_sync = bool(entries) or vote_changed or snapshot is not None
        if must_sync:
            log.begin_write(self._number, raft.term, raft.vote)
        committed = log.unapplied(raft.config.max_committed_bytes)
        if committed:
            log.applying = committed[-1].index
        ready = Ready(
            self._number,
            soft_state,
            hard_state,
            entries,
            snapshot,
            raft.messages,
            raft.persisted_messages,
            committed,
            raft.read_states,
            must_sync,
        )
        raft.messages = []
        raft.persisted_messages = []
        raft.read_states = []
        return ready

    # Confirmations

    def persisted(self, ready_number: int) -> None:
        """Report that everything to write in Readys up to `ready_number` is durable.

        Only then does this member count its own entries and its own vote.
        """
        if ready_number > self._number:
            raise InvariantError(f"Ready {ready_number} was never handed out")
        self._raft.persisted(ready_number)

    def apply_conf_change(self, change: ConfChange) -> ConfState:
        """Apply a committed CONF_CHANGE entry and return the new configuration.

        Call it when the entry is applied, before `applied_to`. To refuse a change the driver
        applies an empty `ConfChange` instead, which all members must do.
        """
        self._raft.apply_conf_change(change)
        return self._raft.conf

    def applied_to(self, index: int) -> None:
        """Report that the state machine has applied all entries up to `index`."""
        self._raft.applied_to(index)

    def compact(self, index: int, spare_bytes: int = 0) -> None:
        """Forget entries up to `index`, which must be applied (section 7).

        Followers that still need them get a snapshot. A leader keeps the entries after a snapshot
        until its receiver has caught up, as long as they have at most `spare_bytes`.
        """
        log = self._raft.log
        role = self._raft.role
        if spare_bytes and isinstance(role, Leader):
            needed = role.peers.needed_after(index)
            if log.is_within(needed, index, spare_bytes):
                index = needed
        log.compact(index)

    @property
    def leader(self) -> int:
        """The leader of the current term, or NONE if it is not known."""
        return self._raft.leader

    @property
    def role(self) -> Role:
        """The present role of this member."""
        return self._raft.role.kind

    @property
    def nonce(self) -> int:
        """64 random bits that distinguish this run of the member from its earlier runs."""
        return self._raft.reads.nonce

    @property
    def term(self) -> int:
        """The member's current Raft term."""
        return self._raft.term

    @property
    def commit(self) -> int:
        """The last index that is known to be committed."""
        return self._raft.log.commit

    def reads_overlap(self) -> bool:
        """Return whether several ReadIndex rounds are in flight, so that batching reads pays."""
        return self._raft.reads.overlap()

    def commits_with(self, peer: int) -> bool:
        """Return whether this member leads, and forms a majority with `peer` alone."""
        role = self._raft.role
        return isinstance(role, Leader) and peer in role.peers.partners

    def has_unapplied_conf_change(self) -> bool:
        """Whether a committed membership change is not applied, which prevents campaigns."""
        return self._raft.has_unapplied_conf_change()

    def term_of(self, index: int) -> int | None:
        """The term of an entry; None if the log does not have it."""
        return self._raft.log.term(index)

    def entries(self, after: int, last: int) -> list[Entry] | None:
        """Return the entries `after < index <= last`; None if the log lacks any of them."""
        log = self._raft.log
        if after < log.offset or last > log.last_index:
            return None
        return log.slice(after + 1, last + 1)

    def log_state(self) -> LogState:
        """Return the index and term of the last applied entry and of the log's last entry."""
        log = self._raft.log
        rest = log.slice(max(log.applied, log.offset) + 1, log.last_index + 1)
        return LogState(
            applied=(log.applied, log.term(log.applied) or 0),
            last=(log.last_index, log.last_term),
            is_changing=any(entry.kind is EntryKind.CONF_CHANGE for entry in rest),
        )

    def status(self) -> Status:
        """Return a copy of the member's Raft state, for metrics and the driver's decisions."""
        raft = self._raft
        log = self._raft.log
        role = self._raft.role
        leader = role if isinstance(role, Leader) else None
        return Status(
            id=raft.id,
            term=raft.term,
            vote=raft.vote,
            leader=raft.leader,
            role=role.kind,
            commit=log.commit,
            applied=log.applied,
            persisted=log.persisted,
            first_index=log.offset + 1,
            last_index=log.last_index,
            conf_state=raft.conf,
            transferee=leader.transferee if leader else NONE,
            progress={node: p.status() for node, p in leader.peers.progress.items()}
            if leader
            else {},
            changing=leader is not None and leader.pending_conf_index > log.applied,
        )

"""The interface of the roles of a member (figure 4), with default behaviour."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.raft.errors import ProposalDropped
from pykvd.raft.message import Message, MessageKind

if TYPE_CHECKING:
    from pykvd.raft.core import Raft
    from pykvd.raft.types import EntryKind, Role

FROM_LEADER = frozenset(
    {MessageKind.APPEND, MessageKind.COMMIT, MessageKind.HEARTBEAT, MessageKind.SNAPSHOT}
)
"""Messages that only the leader of their term sends."""


class RoleState:
    """The base class of follower, candidate and leader; each transition makes a new object.

    The defaults are for a member that neither leads nor knows a leader.
    """

    kind: Role

    def __init__(self, raft: Raft) -> None:
        self.raft = raft

    def tick(self) -> None:
        """Handle one tick; by default, advance the election timer (5.2)."""
        self.raft.tick_election()

    def step(self, message: Message) -> None:
        """Process a message of this term, except requests for votes."""
        raise NotImplementedError

    def persisted(self) -> None:
        """React to entries or a vote of this member that have become durable."""

    def propose(self, _kind: EntryKind, _data: bytes, /) -> None:
        """Append an entry, or forward it to the leader, or raise `ProposalDropped`."""
        raise ProposalDropped("no leader")

    def transfer_leader(self, _target: int, /) -> None:
        """Transfer leadership to `target`, or raise `ProposalDropped`."""
        raise ProposalDropped("no leader")

    def has_work(self) -> bool:
        """Return whether the role has messages to queue or reads to start in `prepare_ready`."""
        return False

    def prepare_ready(self) -> None:
        """Queue the messages that all inputs since the last Ready share, such as appends."""

    def conf_applied(self) -> None:
        """React to a membership change that was just applied."""

    def applied(self) -> None:
        """React to the state machine having applied more entries."""

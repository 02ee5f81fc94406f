"""Messages between members, and the meaning of their fields for each kind."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum

from pykvd.raft.types import NONE, Entry, Snapshot


class MessageKind(IntEnum):
    """The kind of a message, with the `Message` fields that it uses.

    Every message has `to`, `sender` and the sender's `term`, except that READ_INDEX has term 0.
    Fields not named are at their defaults.
    """

    PROPOSE = 0
    """Client data that is forwarded to the leader: `entries` with term and index 0. Only the leader
    of this `term` takes it, so once a later term has begun it cannot take effect any more.
    `index` is its number in the sender's run `context`, `log_term` the lowest number that the
    sender can repeat, and `hint` its attempt. Without entries it is a probe (`forwarding`)."""
    APPEND = 1
    """AppendEntries (figure 2): `entries` follow the entry (`index`, `log_term`); `commit`."""
    APPEND_RESPONSE = 2
    """Accepted: the log matches the leader's and is durable up to `index`.
    Rejected (`reject`): no entry matches (`index`, `log_term` of the request). The leader's log
    can match only at or below `hint`, whose term here is `log_term` (5.3, last paragraphs)."""
    VOTE = 3
    """RequestVote (figure 2): the candidate's last entry is (`index`, `log_term`). `context` is
    `CAMPAIGN_TRANSFER` if the leader asked for this election (thesis 4.2.3)."""
    VOTE_RESPONSE = 4
    """Grants the vote unless `reject`. A refusal carries the voter's last committed entry
    (`commit`, `log_term`). A candidate that has that entry may need to learn that it is committed
    (thesis 4.2.2: the change that removed the last leader may be committed, and only that leader
    knows).
    """
    PRE_VOTE = 5
    """Ask for a promise to vote. As VOTE; `term` is that of the intended campaign (thesis 9.6).
    With the `context` `CAMPAIGN_POLL`, `hint` is the sender's priority, and `reject` says that it
    only offers its vote."""
    PRE_VOTE_RESPONSE = 6
    """Accepted, with the requested term; or `reject` with the responder's own, and `commit` and
    `log_term` as in VOTE_RESPONSE."""
    HEARTBEAT = 7
    """The sender still leads. The receiver's log matches up to `commit`, which is committed.
    `context` names the round of reads that the response confirms (thesis 6.4). `hint` is 1 if the
    sender may be replaced by a fast election."""
    HEARTBEAT_RESPONSE = 8
    """The response to a heartbeat; `context` as received."""
    SNAPSHOT = 9
    """InstallSnapshot (section 7): `snapshot`. Its data may travel apart from the message, which
    must then reach `step` after the data has arrived. The sending driver may replace it with a
    later state (and its index, term and configuration), if its log has all entries after that."""
    READ_INDEX = 10
    """A follower asks for a read index; `context` names its round of reads."""
    READ_INDEX_RESPONSE = 11
    """Reads of the round `context` may be served when `index` is applied."""
    TRANSFER_LEADER = 12
    """A follower forwards a request to make the node in `index` the leader."""
    TIMEOUT_NOW = 13
    """Campaign at once, without a pre-vote (thesis 3.10)."""
    COMMIT = 14
    """An APPEND without entries, only for the new `commit`. It is answered only if it is refused
    (`APPEND_RESPONSE` with `reject`)."""
    PROPOSE_RESPONSE = 15
    """The leader expects the proposal `index`; with `reject` that one was lost. `hint` and
    `context` as received. Only a PROPOSE with a number gets this answer."""


CAMPAIGN_TRANSFER = b"transfer"
"""The `context` of a VOTE that must not be ignored in favour of the leader that asked for it."""
CAMPAIGN_POLL = b"poll"
"""The `context` of a PRE_VOTE sent before the election timeout has passed (`fast_election.py`)."""


# `Message` is not a frozen dataclass, which would make it several times as expensive to create.
@dataclass(slots=True, unsafe_hash=True, init=False)
class Message:
    """One Raft message, never changed; see `MessageKind` for the fields that each kind uses."""

    kind: MessageKind
    to: int
    sender: int
    term: int
    index: int
    log_term: int
    commit: int
    entries: Sequence[Entry]
    snapshot: Snapshot | None
    reject: bool
    hint: int
    context: bytes

    # This constructor is written out because mypyc does not compile a generated one, and
    # replicating one entry calls it fifteen times.
    def __init__(
        self,
        kind: MessageKind,
        to: int,
        sender: int,
        term: int = 0,
        index: int = 0,
        log_term: int = 0,
        commit: int = 0,
        entries: Sequence[Entry] = (),
        snapshot: Snapshot | None = None,
        reject: bool = False,
        hint: int = NONE,
        context: bytes = b"",
    ) -> None:
        self.kind = kind
        self.to = to
        self.sender = sender
        self.term = term
        self.index = index
        self.log_term = log_term
        self.commit = commit
        self.entries = entries
        self.snapshot = snapshot
        self.reject = reject
        self.hint = hint
        self.context = context

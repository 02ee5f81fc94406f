"""The values of the Raft core: persistent state, reports and results.

Section numbers (5.3) are those of "In Search of an Understandable Consensus Algorithm (Extended
Version)" by Ongaro and Ousterhout; "thesis" is Ongaro's "Consensus: Bridging Theory and Practice".
Terms, indexes and node ids are unsigned 64-bit integers; 0 means "none" for each of them.
"""

from __future__ import annotations

from enum import Enum, IntEnum
from typing import Final, NamedTuple, Protocol

from pykvd.raft.membership import ConfState  # noqa: TC001 - a compiled NamedTuple needs it

NONE: Final = 0
"""The node id, term or index for "no node", "never" and "before the first entry"."""


class EntryKind(IntEnum):
    """The type of a log entry's data."""

    NORMAL = 0
    """Opaque to Raft. A new leader's first entry is NORMAL with empty data (section 8)."""
    CONF_CHANGE = 1
    """The encoding of a `ConfChange` (section 6)."""


class Entry(NamedTuple):
    """One entry of the replicated log.

    Invariant (log matching, 5.3): two logs that have an entry with the same index and term are
    equal up to that index.
    """

    term: int
    index: int  # type: ignore[assignment]  # hides tuple.index
    kind: EntryKind
    data: bytes


class EntryId(NamedTuple):
    """The index and term of an entry."""

    index: int  # type: ignore[assignment]  # hides tuple.index
    term: int


class Link(Enum):
    """What the driver knows of its connection to another member."""

    UP = "up"
    DOWN = "down"
    REFUSED = "refused"
    """No connection is left in either direction, and a new one was refused."""


class Role(IntEnum):
    """The role of a member (figure 4, and thesis 9.6 for PRE_CANDIDATE)."""

    FOLLOWER = 0
    PRE_CANDIDATE = 1
    CANDIDATE = 2
    LEADER = 3


class HardState(NamedTuple):
    """The persistent state of figure 2, and the commit index.

    `term` and `vote` must be durable before any message of `Ready.persisted_messages` leaves.
    `commit` may be lost in a crash: it is learned again from the leader.
    """

    term: int = 0
    vote: int = NONE
    commit: int = 0


class SoftState(NamedTuple):
    """The leader and role as a member knows them; for reports, never persisted."""

    leader: int = NONE
    role: Role = Role.FOLLOWER


class Snapshot(NamedTuple):
    """A state that replaces the log up to `index` (section 7).

    `data` is opaque to Raft and may be empty if the driver sends the state in another way.
    """

    index: int  # type: ignore[assignment]  # hides tuple.index
    term: int
    conf_state: ConfState
    data: bytes = b""


class ReadState(NamedTuple):
    """The result of `read_index(context)`: the index that a read must wait for (thesis 6.4).

    Once the state machine has applied `index`, a read of it is linearizable.
    """

    index: int  # type: ignore[assignment]  # hides tuple.index
    context: bytes


class Logger(Protocol):
    """The part of `logging.Logger` that the core uses."""

    def debug(self, msg: str, /, *args: object) -> None:
        """Log a step of the protocol that is normal and frequent."""

    def info(self, msg: str, /, *args: object) -> None:
        """Log a change of role, term, leader or membership."""

    def warning(self, msg: str, /, *args: object) -> None:
        """Log a request that was refused, or a peer that seems lost."""

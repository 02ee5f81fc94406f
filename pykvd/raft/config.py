"""The settings of one member's Raft core."""

from __future__ import annotations

from dataclasses import dataclass

from pykvd.raft.errors import ConfigError
from pykvd.raft.types import NONE


@dataclass(frozen=True, slots=True)
class RaftConfig:
    """The settings of one member's Raft core, which stay the same while the member runs.

    Times are in ticks, whose length the driver chooses. Raises `ConfigError` for invalid values;
    members of one cluster should have the same, except for `id`.
    """

    id: int
    """This node; not 0."""
    election_ticks: int = 10
    """Ticks without a leader after which a follower campaigns, plus a random delay of up to the
    same length (5.2). A leader without a majority for this long steps down (`check_quorum`)."""
    heartbeat_ticks: int = 1
    """How often a leader sends heartbeats; well below `election_ticks`."""
    pre_vote: bool = True
    """Ask the voters before starting an election, which disturbs the cluster (thesis 9.6)."""
    check_quorum: bool = True
    """A leader cut off from a majority steps down, and members that hear from a leader ignore
    requests for votes (thesis 4.2.3 and 6.2)."""
    fast_elections: bool = False
    """Elect without the random timeout where possible (`fast_election`). The driver must report
    links and a priority, and must not rely on a leader staying one for any time."""
    forward_ticks: int = 70
    """Ticks for which a follower resends a proposal that was lost on its way to the leader."""
    max_inflight_messages: int = 256
    """Appends with entries that may be in flight to one follower (thesis 10.2.1)."""
    max_inflight_bytes: int = 64 << 20
    """Bytes of entry data that may be in flight to one follower; one message may exceed it."""
    max_message_bytes: int = 1 << 20
    """Entry data in one append; a single larger entry still travels, alone."""
    max_committed_bytes: int = 256 << 10
    """Entry data to apply in one Ready; a single larger entry comes alone."""
    max_uncommitted_bytes: int = 256 << 20
    """Uncommitted data of a leader's proposals; above it they are dropped."""

    def __post_init__(self) -> None:
        """Raise `ConfigError` if a setting is out of range."""
        if self.id == NONE:
            raise ConfigError("id must not be 0")
        if self.heartbeat_ticks < 1:
            raise ConfigError("heartbeat_ticks must be at least 1")
        if self.election_ticks <= self.heartbeat_ticks:
            raise ConfigError("election_ticks must be greater than heartbeat_ticks")
        for name in (
            "max_inflight_messages",
            "max_inflight_bytes",
            "max_message_bytes",
            "max_committed_bytes",
            "max_uncommitted_bytes",
        ):
            if getattr(self, name) < 1:
                raise ConfigError(f"{name} must be at least 1")

"""The release, feature level and cluster identity that a member announces to its peers. Pure.

They decide whether two members may exchange Raft messages at all (docs/adr/0013-feature-levels.md).
"""

from typing import NamedTuple

from pykvd.common.levels import LOWEST, Level
from pykvd.common.version import VERSION

#: The oldest release whose members may be in a cluster with members of this release. It is also the
#: first release that tells its peers its version.
OLDEST_PEER = "0.15.0"

_LEFT_OVER = (
    "one of the two has the data of an earlier cluster with the same IDs. Stop the member that is "
    "left over, move its data directory away, and let it join as a new member"
)


class Announcement(NamedTuple):
    """What a member tells a peer about itself when it connects."""

    level: int = Level.BASE
    """The cluster's feature level at the member's applied index."""
    highest: int = LOWEST
    """The highest feature level that the member's release can apply."""
    holds: bool = False
    """Whether the member runs with --hold-level."""
    identity: str = ""
    """The cluster's identity; empty in a new member, or a 0.2.0 cluster until its level rises."""
    started: bool = False
    """Whether the member's store on disk has its own name, which proves it was in a cluster."""
    peer_started: bool = False
    """Whether the peer has published its name in this member's cluster."""
    release: str = VERSION
    """The member's release; empty if it is older than `OLDEST_PEER`."""

    @property
    def has_data(self) -> bool:
        """Whether the member's cluster may have acknowledged a write."""
        return bool(self.identity) or self.started


def is_foreign(own: Announcement, other: Announcement) -> bool:
    """Whether `other` belongs to a cluster with another identity."""
    return bool(own.identity and other.identity) and own.identity != other.identity


def refusal(receiver: Announcement, sender: Announcement) -> str:
    """Return why two members must not exchange messages; empty if they may.

    The text is worded for the log output of both members.
    """
    for role, old, new in (("sender", sender, receiver), ("receiver", receiver, sender)):
        if not old.release:
            return (
                f"pykvd: the {role} is too old for this cluster: it names no release, and "
                f"{VERSION} runs only beside {OLDEST_PEER} and later. Upgrade one member at a time "
                f"to {OLDEST_PEER} first; or stop all members, install, and start all"
            )
        if old.highest < new.level:
            return (
                f"pykvd: the {role} is too old for this cluster, which is at feature level "
                f"{new.level}: its release can apply level {old.highest}. Upgrade it"
            )
    if is_foreign(receiver, sender):
        return (
            f"pykvd: cluster identity mismatch, {sender.identity} calls {receiver.identity}: "
            + _LEFT_OVER
        )
    if _disagree(receiver, sender) or _disagree(sender, receiver):
        return f"pykvd: the members disagree on who has been in the cluster: {_LEFT_OVER}"
    return ""


def _disagree(identified: Announcement, other: Announcement) -> bool:
    """Whether `other` lacks the cluster identity although replication lag cannot explain that."""
    if not identified.identity or other.identity:
        return False
    # A member publishes its name only after the cluster's identity is on its disk, at any feature
    # level. So if `other` lacks the identity only because it lags, both members agree on whether it
    # has published its name. If they disagree, it is not lag.
    return other.started != identified.peer_started


def holds_back(member: Announcement | None, level: int) -> str:
    """Return why a member keeps the cluster below feature level `level`; empty if it does not.

    None stands for a member that is not connected: it may come back as any release.
    """
    if member is None:
        return "not connected"
    if member.highest < level:
        return f"its release can apply level {member.highest}"
    if member.holds:
        return "--hold-level"
    return "" if member.has_data else "still starting"

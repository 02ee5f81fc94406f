"""The context that the senders to peers share, and their statistics."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from pykvd.cluster.peer import wire
    from pykvd.cluster.peer.limits import PeerLimits
    from pykvd.net.tls import TlsClient
    from pykvd.raft import Link


@dataclass(frozen=True, slots=True)
class PeerContext:
    """The limits, TLS settings and callbacks that the connections to all peers share."""

    limits: PeerLimits
    rng: random.Random
    handshake: Callable[[int], wire.Handshake]
    """Returns the handshake for the member with this id."""
    unreachable: Callable[[int], None]
    link_changed: Callable[[int, Link], None]
    removed: Callable[[], None]
    """Called when a peer reports that this member was removed."""
    name_of: Callable[[int], str]
    """Returns the name of a member for log lines."""
    tls: TlsClient | None = None
    """The TLS settings for peers with `https` URLs."""


@dataclass(slots=True)
class PeerStatistics:
    """The state of the connection to one peer, with traffic totals since the peer was added."""

    connected_since: float | None = None
    """The loop's time since when the peer accepts our messages; None if it does not."""
    rejected: str = ""
    """Why the peer refuses us, if it does."""
    error: str = ""
    """The last error of connecting or sending to the peer."""
    connections: int = 0
    messages_sent: int = 0
    batches_sent: int = 0
    bytes_sent: int = 0
    messages_dropped: int = 0
    queued_messages: int = 0
    queued_bytes: int = 0
    snapshot_sent: int = 0
    """Confirmed bytes of the snapshot that is being sent."""
    snapshot_size: int = 0
    """Size of the snapshot that is being sent; 0 if there is none."""
    snapshots_sent: int = 0
    snapshots_failed: int = 0

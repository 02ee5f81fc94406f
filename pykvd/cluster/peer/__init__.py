"""The peer service: raft messages, snapshots and forwarded calls between the members.

A member uses only `PeerNetwork`, which has the handlers for its peer listener and sends to each
peer. `handler` is the interface of the member, `wire` the encoding, `limits` has every bound.
`outbound` and `inbound` are the two ends of the message stream, `snapshot_sender` and
`snapshot_receiver` those of a snapshot. `batching` decides when messages leave, and `channel` is
the client of our transport.
"""

from pykvd.cluster.peer.handler import PeerHandler
from pykvd.cluster.peer.joining import ask, fetch_members
from pykvd.cluster.peer.limits import PeerLimits
from pykvd.cluster.peer.network import NetworkStatistics, PeerNetwork
from pykvd.cluster.peer.state import PeerStatistics

__all__ = [
    "NetworkStatistics",
    "PeerHandler",
    "PeerLimits",
    "PeerNetwork",
    "PeerStatistics",
    "ask",
    "fetch_members",
]

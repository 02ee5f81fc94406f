"""The peer service: raft messages, snapshots and forwarded calls between the members.

A member uses only `PeerNetwork`, which has the handlers for its peer listener and sends to each
peer. `handler` is the interface of the member, `wire` the encoding, `limits` has every bound.
`outbound` and `inbound` are the two ends of the message stream, `snapshot_sender` and
`snapshot_receiver` those of a snapshot; `http2` and `channel` are the client of our transport.
"""

from pykvd.peer.handler import PeerHandler
from pykvd.peer.joining import ask, fetch_members
from pykvd.peer.limits import PeerLimits
from pykvd.peer.network import NetworkStatistics, PeerNetwork
from pykvd.peer.state import PeerStatistics

__all__ = [
    "NetworkStatistics",
    "PeerHandler",
    "PeerLimits",
    "PeerNetwork",
    "PeerStatistics",
    "ask",
    "fetch_members",
]

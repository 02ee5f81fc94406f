"""The interface through which a node sends messages, snapshots and calls to other members."""

from collections.abc import Sequence
from typing import Protocol

from pykvd.raft import NONE, Message
from pykvd.store.announcement import Announcement
from pykvd.store.mvcc.backend.export import Export


class Network(Protocol):
    """The node's connections to the other members; `cluster.peer.PeerNetwork` implements it."""

    removed: set[int]

    def set_peer(self, member_id: int, urls: Sequence[str]) -> None:
        """Keep a connection to a member at these peer URLs from now on."""

    def advertise(self, urls: Sequence[str]) -> None:
        """Tell peers that this member is also at these URLs, whatever the membership has."""

    def hint(self, member_id: int, urls: Sequence[str]) -> None:
        """Add URLs to try for a member that does not respond at its recorded URLs."""

    def remove_peer(self, member_id: int) -> None:
        """Close the connection to a member, and stop dialling it."""

    def send(
        self, messages: Sequence[Message], *, at_once: bool = False, partner: int = NONE
    ) -> None:
        """Send Raft messages without waiting; undeliverable ones are lost, which Raft allows.

        They leave at the end of the loop iteration, unless `at_once`. A COMMIT may wait a moment
        longer, and so may an append if there is a `partner`: the only member whose callers wait.
        """

    def flush_now(self, peer_id: int) -> None:
        """Send all messages queued for a member now, because its clients are waiting for them."""

    async def send_snapshot(self, message: Message, path: Export) -> None:
        """Send a SNAPSHOT message together with the exported store that it describes."""

    async def call(self, peer_id: int, kind: str, payload: bytes, timeout: float) -> bytes:  # noqa: ASYNC109
        """Call another member and return its response; raises RpcError."""

    def announce(self) -> None:
        """Send peers this member's changed feature level or identity, and recheck theirs."""

    def announced(self, peer_id: int) -> Announcement | None:
        """Return the feature level and identity that a member announces; None if unconnected."""

    def failure(self, peer_id: int) -> str:
        """Return why the last attempt to reach a member failed, or an empty text."""

    def connected_since(self, peer_id: int) -> float | None:
        """Return since when a member has been connected, on the loop's clock; None if it is not."""

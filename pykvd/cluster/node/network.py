"""How a node sends messages, snapshot files and calls to other members."""

from collections.abc import Sequence
from typing import Protocol

from pykvd.raft import NONE, Message
from pykvd.store.announcement import Announcement
from pykvd.store.mvcc.backend.export import Export


class Network(Protocol):
    """The links to the other members (`pykvd.cluster.peer.PeerNetwork`)."""

    removed: set[int]

    def set_peer(self, member_id: int, urls: Sequence[str]) -> None:
        """Reach a member at these URLs from now on."""

    def advertise(self, urls: Sequence[str]) -> None:
        """Tell peers that this member is also at these URLs, whatever the membership has."""

    def hint(self, member_id: int, urls: Sequence[str]) -> None:
        """Try these URLs too, where a member does not answer at its recorded ones."""

    def remove_peer(self, member_id: int) -> None:
        """Stop talking to a member."""

    def send(
        self, messages: Sequence[Message], *, at_once: bool = False, partner: int = NONE
    ) -> None:
        """Send without waiting. Messages that cannot be delivered are lost, which Raft allows.

        They leave at the end of the loop iteration, unless `at_once`. A COMMIT may wait a moment
        longer, and so may an append if there is a `partner`: the only member whose callers wait.
        """

    def flush_now(self, peer_id: int) -> None:
        """Send everything queued for the member now: its clients are waiting for it."""

    async def send_snapshot(self, message: Message, path: Export) -> None:
        """Send a SNAPSHOT message and the state that it describes."""

    async def call(self, peer_id: int, kind: str, payload: bytes, timeout: float) -> bytes:  # noqa: ASYNC109
        """Call another member and return its answer; raises RpcError."""

    def announce(self) -> None:
        """Send this member's changed announcement to the peers, and check theirs again."""

    def announced(self, peer_id: int) -> Announcement | None:
        """What a member announces; None if it is not connected."""

    def failure(self, peer_id: int) -> str:
        """Why the last attempt to reach the member failed, or an empty text."""

    def connected_since(self, peer_id: int) -> float | None:
        """The loop's time since when the member has been reachable; None if it is not."""

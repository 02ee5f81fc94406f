"""The interface of the member and its snapshots, as the peer service uses it."""

from __future__ import annotations

from typing import TYPE_CHECKING, BinaryIO, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Sequence
    from pathlib import Path

    from pykvd.raft import Link, Message
    from pykvd.store.announcement import Announcement


def peer_fields(name_of: Callable[[int], str], member_id: int) -> dict[str, str]:
    """Return the name and id of a peer as fields of a log line."""
    return {"remote_peer_name": name_of(member_id), "remote_peer_id": f"{member_id:x}"}


class SnapshotArrival(Protocol):
    """Reads a snapshot's file while it is still being received, to check and index it early."""

    def grown(self, size: int) -> None:
        """Note that the first `size` bytes of the snapshot file are written and can be read."""

    def close(self) -> None:
        """Stop reading the snapshot file: its transfer has failed, or its installation ended."""


class PeerHandler(Protocol):
    """The interface through which a `PeerNetwork` passes messages and events to its member.

    All methods are called on the loop, never from within a method of `PeerNetwork`.
    """

    def receive(self, messages: Sequence[Message]) -> None:
        """Handle a batch of raft messages, all from one member and in the order of sending."""

    def unreachable(self, peer_id: int) -> None:
        """Handle the probable loss of Raft messages to the member `peer_id`."""

    def link_changed(self, peer_id: int, link: Link) -> None:
        """Handle a connection to the member `peer_id` that was made, lost or refused."""

    def removed_from_cluster(self) -> None:
        """Handle a peer's report that this member was removed from the cluster. Called once."""

    def snapshot_sent(self, peer_id: int, ok: bool) -> None:
        """Handle the end of a snapshot transfer: `peer_id` installed it, or it was given up."""

    def snapshot_arriving(self, path: Path, size: int) -> SnapshotArrival:
        """Return a reader for a snapshot file of `size` bytes that begins to arrive, unverified."""
        ...

    async def snapshot_received(self, message: Message, path: Path) -> None:
        """Install a snapshot: the SNAPSHOT message and its complete, synced and verified file.

        The file may be moved; otherwise it is deleted afterwards. After a return the sender gets a
        success; may raise RpcError. It is not cancelled if the connection is lost.
        """

    async def forwarded(self, kind: str, payload: bytes) -> bytes:
        """Serve a call from another member. May raise RpcError; cancelled if the caller leaves."""
        ...

    def name_of(self, member_id: int) -> str:
        """Return the name of a member for log lines; empty for an unknown member."""
        ...

    def announcement(self, to: int) -> Announcement:
        """Return the feature level and identity that this member announces to the member `to`.

        Senders are checked against it too.
        """
        ...

    def members(self) -> Sequence[bytes]:
        """Return the encoded members (`Member.encode`), for a member that wants to join."""
        ...


class Content(Protocol):
    """The bytes of a snapshot to send, which must stay the same during the transfer."""

    @property
    def size(self) -> int:
        """The length of the snapshot's content in bytes."""

    @property
    def identity(self) -> Hashable:
        """A value that identifies the snapshot's bytes, so that a broken transfer can resume.

        It is equal for two contents only if their bytes are.
        """

    def open(self) -> BinaryIO:
        """Open the snapshot's content at its beginning; a file opened before becomes unusable."""


class FileContent:
    """A file on disk as the content of a snapshot to send. Raises OSError."""

    def __init__(self, path: Path) -> None:
        self._path = path
        status = path.stat()
        self.size = status.st_size
        self.identity = (status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns)

    def open(self) -> BinaryIO:
        """Open the snapshot file for reading; the caller closes it."""
        return self._path.open("rb")

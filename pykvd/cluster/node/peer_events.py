"""Passes what other members send on to the node's parts (`pykvd.cluster.peer.PeerHandler`)."""

# Import `sleep` by name. Otherwise the compiled module would call the mock of a program that
# patches `asyncio.sleep`.
from asyncio import sleep
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from pykvd.cluster.node.driver import RaftDriver
from pykvd.cluster.node.event_log import EventLog
from pykvd.cluster.node.feature_level import FeatureLevel
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import Peers
from pykvd.cluster.node.snapshot_transfer import SnapshotTransfer
from pykvd.cluster.node.write.apply_queue import ApplyQueue
from pykvd.raft import InvariantError, Link, Message
from pykvd.raft.message import CAMPAIGN_TRANSFER, MessageKind
from pykvd.store.announcement import Announcement
from pykvd.store.mvcc.incoming_snapshot import IncomingSnapshot


@dataclass(kw_only=True, slots=True)
class PeerEvents:
    """Handles the messages, snapshots and calls that arrive from other members.

    `failed` stops the member with an error, `leave` because it was removed.
    """

    local: LocalMember
    driver: RaftDriver
    peers: Peers
    applying: ApplyQueue
    snapshot_transfer: SnapshotTransfer
    feature_level: FeatureLevel
    event_log: EventLog
    failed: Callable[[BaseException], None]
    leave: Callable[[], None]

    def receive(self, messages: Sequence[Message]) -> None:
        """Pass another member's messages to Raft; drop them until the node starts and may vote."""
        if self.local.stopping or not self.local.started:
            return
        term = self.driver.raft.term
        try:
            for message in messages:
                self.driver.raft.step(message)
        except (InvariantError, MemoryError) as error:
            self.failed(error)
            return
        if self.driver.raft.term != term and any(map(_is_handover, messages)):
            self.local.handover_term = self.driver.raft.term
        if messages and messages[-1].commit > self.event_log.highest_commit:
            self.event_log.highest_commit = messages[-1].commit
        self.driver.process_soon()

    def unreachable(self, peer_id: int) -> None:
        """Tell Raft that messages to a member were probably lost."""
        self.driver.raft.report_unreachable(peer_id)

    def link_changed(self, peer_id: int, link: Link) -> None:
        """Tell Raft of a connection that was made, lost or refused, which may start an election."""
        self.driver.raft.report_link(peer_id, link)
        if self.local.started and not self.local.stopping:
            self.driver.process()

    def snapshot_sent(self, peer_id: int, ok: bool) -> None:
        """Handle the outcome of sending a snapshot to a member."""
        self.snapshot_transfer.ended(peer_id, ok=ok)

    def snapshot_arriving(self, path: Path, size: int) -> IncomingSnapshot:
        """Start checking and indexing the file of a snapshot that is being received."""
        return self.snapshot_transfer.arriving(path, size)

    async def snapshot_received(self, message: Message, path: Path) -> None:
        """Install a snapshot whose file has arrived; returns once it is installed or ignored."""
        # Apply all committed entries first. Raft adopts the snapshot's configuration at once, and
        # no older entry may be applied after that.
        await self.applying.drained()
        while self.driver.changing and not self.local.stopping:
            await sleep(self.local.config.heartbeat_interval / 10)
            await self.applying.drained()
        self.snapshot_transfer.received(message, path)
        self.receive([message])
        await self.driver.settled()

    async def forwarded(self, kind: str, payload: bytes) -> bytes:
        """Run the handler of another member's call and return its response. Raises RpcError."""
        return await self.peers.respond(kind, payload)

    def announcement(self, to: int) -> Announcement:
        """Return this member's feature level and identity for a peer."""
        return self.feature_level.announcement(to)

    def name_of(self, member_id: int) -> str:
        """Return the name by which log lines refer to a member."""
        return self.event_log.name_of(member_id)

    def members(self) -> list[bytes]:
        """Return the encoded members, for a member that wants to join."""
        return self.local.membership.encoded()

    def removed_from_cluster(self) -> None:
        """Stop serving, because another member has reported that this member was removed."""
        self.leave()


def _is_handover(message: Message) -> bool:
    return message.kind == MessageKind.TIMEOUT_NOW or message.context == CAMPAIGN_TRANSFER

"""`PeerNetwork`: the communication of this member with the others."""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from pykvd.cluster.peer import wire
from pykvd.cluster.peer.batching import dispatch
from pykvd.cluster.peer.handler import FileContent, peer_fields
from pykvd.cluster.peer.inbound import CallServer, PeerInbox, PeerValidator
from pykvd.cluster.peer.limits import PeerLimits
from pykvd.cluster.peer.outbound import Peer
from pykvd.cluster.peer.snapshot_receiver import SnapshotReceiver
from pykvd.cluster.peer.snapshot_sender import SnapshotSender
from pykvd.cluster.peer.state import PeerContext
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.histogram import Histogram, exponential, timing
from pykvd.common.logs import get_logger
from pykvd.common.tasks import Tasks
from pykvd.net.transport import async_stream
from pykvd.raft import NONE, Link

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from pykvd.cluster.peer.handler import Content, PeerHandler
    from pykvd.cluster.peer.state import PeerStatistics
    from pykvd.net.tls import TlsClient
    from pykvd.net.transport import Call, StreamHandler, UnaryHandler
    from pykvd.raft import Message
    from pykvd.store.announcement import Announcement

_log = get_logger("peer")


@dataclass(frozen=True, slots=True)
class NetworkStatistics:
    """The traffic counters of this member's peer network at one moment, for metrics."""

    peers: Mapping[int, PeerStatistics]
    messages_received: int
    bytes_received: Mapping[int, int]
    """The bytes of Raft messages received, by sender."""
    batches_rejected: Mapping[int, int]
    """The number of invalid batches, by sender."""
    snapshots_received: Mapping[int, int]
    """The number of snapshots installed, by sender."""


class PeerNetwork:
    """Carries Raft messages, snapshots and calls between this member and the other members.

    Belongs to the running loop; its handlers go on a `transport.Server` with `limits.listener()`.
    Lost messages are reported to the handler and not sent again: Raft does that.
    """

    def __init__(
        self,
        *,
        member_id: int,
        cluster_id: int,
        handler: PeerHandler,
        scratch: Path,
        limits: PeerLimits | None = None,
        rng: random.Random | None = None,
        tls: TlsClient | None = None,
        token: str = "",
    ) -> None:
        """Set up one member's peer network, without any connection until `set_peer`.

        `scratch` is the directory of incoming snapshots; `tls` is for URLs that ask for it.
        """
        self.member_id = member_id
        self.cluster_id = cluster_id
        self.limits = limits or PeerLimits()
        self.removed: set[int] = set()
        """Removed members, whose requests are all refused as such. The owner updates the set."""
        self.snapshot_seconds = Histogram(exponential(0.1, 2, 10))
        """How long sending a snapshot took, installing it included."""
        self._handler = handler
        self._token = token
        self._own_urls: tuple[str, ...] = ()
        self._advertised: tuple[str, ...] = ()
        self._peers: dict[int, Peer] = {}
        self._strangers: set[int] = set()
        self._told_removed = False
        self._closed = False
        self._loop = asyncio.get_running_loop()
        self._context = PeerContext(
            limits=self.limits,
            rng=rng or random.Random(),
            handshake=self._handshake,
            unreachable=self._unreachable,
            link_changed=self._link_changed,
            removed=self._removed_from_cluster,
            name_of=handler.name_of,
            tls=tls,
        )
        self._validator = PeerValidator(member_id, cluster_id, self.removed, handler)
        self._inbox = PeerInbox(self._validator, handler, self._welcome, self._left)
        self._call_server = CallServer(self._validator, handler, self.limits)
        self._receiver = SnapshotReceiver(scratch, self._validator, handler, self.limits)
        self.snapshot_fsync_seconds = self._receiver.fsync_seconds
        self.snapshot_save_seconds = self._receiver.save_seconds
        """How long saving a received snapshot took."""
        self._tasks = Tasks()

    # The listener.

    def unary(self) -> dict[str, UnaryHandler]:
        """Return the peer listener's handlers of unary calls, by gRPC path."""
        return {
            wire.CALL: self._call_server.serve,
            wire.MEMBERS: self._list_members,
            wire.JOIN: self._call_server.serve_newcomer,
            wire.MEET: self._call_server.serve_anybody,
        }

    def streams(self) -> dict[str, StreamHandler]:
        """Return the peer listener's handlers of streams, by gRPC path."""
        return {wire.STREAM: self._inbox.open, wire.SNAPSHOT: async_stream(self._receiver.serve)}

    def _list_members(self, call: Call, request: bytes) -> bytes:
        del call, request
        return wire.encode_members(self.cluster_id, self._handler.members())

    # Members.

    def set_peer(self, member_id: int, urls: Sequence[str]) -> None:
        """Keep a connection to a member at these URLs; the first URL that responds is used.

        With this member's own id these are its own URLs, at which peers that do not know it yet
        respond.
        """
        if member_id == self.member_id:
            self._own_urls = tuple(urls)
        if member_id == self.member_id or self._closed:
            return
        self._strangers.discard(member_id)
        peer = self._peers.get(member_id)
        if peer is None:
            self._peers[member_id] = Peer(self._context, member_id, urls)
        else:
            peer.set_urls(urls)

    def advertise(self, urls: Sequence[str]) -> None:
        """Tell peers that this member is also at these URLs, whatever the membership has."""
        self._advertised = tuple(urls)

    def hint(self, member_id: int, urls: Sequence[str]) -> None:
        """Add URLs to try for a member that does not respond at its recorded URLs."""
        peer = self._peers.get(member_id)
        if peer is not None and peer.hinted_urls != tuple(urls):
            peer.hinted_urls = tuple(urls)
            peer.retry_now()

    def remove_peer(self, member_id: int) -> None:
        """Send queued messages to a member and disconnect; notify it if it is in `removed`."""
        self._strangers.discard(member_id)
        peer = self._peers.pop(member_id, None)
        if peer is not None:
            self._tasks.start(peer.close())
        if member_id in self.removed:
            self._inbox.expel(member_id)

    def _welcome(self, handshake: wire.Handshake) -> None:
        """Set up the connection back to the sender of a new stream. Raises RpcError.

        A member that lags behind may not know newer members yet, and one of them may be the leader
        from which it has to catch up. So a few unknown senders with the cluster's id get responses.
        """
        if self._closed:
            raise RpcError(Code.UNAVAILABLE, "etcdserver: server stopped")
        peer = self._peers.get(handshake.sender)
        if peer is None:
            if not handshake.urls or len(self._strangers) >= self.limits.max_strangers:
                raise RpcError(
                    Code.FAILED_PRECONDITION, f"etcdserver: unknown member {handshake.sender:x}"
                )
            self._strangers.add(handshake.sender)
            self._peers[handshake.sender] = Peer(self._context, handshake.sender, handshake.urls)
        else:
            if handshake.sender in self._strangers:
                peer.set_urls(handshake.urls)
            peer.handshake_urls = handshake.urls
            peer.retry_now()

    def _left(self, sender: int) -> None:
        """Disconnect from a sender that is not a known member, once its last stream has ended."""
        if sender in self._strangers:
            self.remove_peer(sender)

    def _handshake(self, to: int) -> wire.Handshake:
        announcement = self._handler.announcement(to)
        urls = tuple(dict.fromkeys((*self._own_urls, *self._advertised)))
        return wire.Handshake(self.cluster_id, self.member_id, to, urls, announcement, self._token)

    def announce(self) -> None:
        """Send peers this member's changed feature level or identity, and recheck theirs."""
        for peer in self._peers.values():
            peer.resend_handshake()
        self._inbox.check_again()

    def announced(self, peer_id: int) -> Announcement | None:
        """Return the feature level and identity of a member; None unless connected both ways."""
        if self.connected_since(peer_id) is None:
            return None
        return self._inbox.announced(peer_id)

    # Messages.

    def send(
        self, messages: Sequence[Message], *, at_once: bool = False, partner: int = NONE
    ) -> None:
        """Send raft messages; those of one loop iteration to one member travel together.

        Never blocks. With `at_once` they do not wait for the end of the iteration. While entries
        follow each other closely, a COMMIT waits a little for the next message or `flush_now`. With
        a `partner`, messages to that member do not wait, and appends to the others do. Messages to
        unknown members are dropped. Raises ValueError for SNAPSHOT messages (see `send_snapshot`).
        """
        dispatch(self._peers, messages, at_once=at_once, partner=partner)

    def flush_now(self, peer_id: int) -> None:
        """Send a member its queued messages and delayed COMMIT now, because its clients wait."""
        peer = self._peers.get(peer_id)
        if peer is not None:
            peer.flush()

    async def send_snapshot(self, message: Message, path: Path | Content) -> None:
        """Send a SNAPSHOT message with its file or other content; `snapshot_sent` gets the outcome.

        The content must not change until then. If the same content is sent again, the transfer
        resumes. Returns when the receiver has installed it.
        """
        peer = self._peers.get(message.to)
        ok = False
        try:
            if peer is not None:
                content = FileContent(path) if isinstance(path, Path) else path
                with timing(self.snapshot_seconds):
                    await SnapshotSender(self._context, peer, message, content).run()
                ok = True
        except (RpcError, OSError, ValueError) as error:
            _log.warn(
                "gave up sending a snapshot",
                **peer_fields(self._handler.name_of, message.to),
                error=str(error) or "no answer",
            )
        finally:
            if peer is not None:
                if ok:
                    peer.totals.snapshots_sent += 1
                else:
                    peer.totals.snapshots_failed += 1
            if not self._closed:
                self._handler.snapshot_sent(message.to, ok)

    async def call(self, peer_id: int, kind: str, payload: bytes, timeout: float) -> bytes:  # noqa: ASYNC109 - the contract's name
        """Have another member's `forwarded` handle a call; return the response. Raises RpcError."""
        peer = self._peers.get(peer_id)
        if peer is None:
            raise RpcError(Code.UNAVAILABLE, f"peer {peer_id:x} is unknown")
        return await peer.call(kind, payload, timeout)

    # Reports.

    def failure(self, peer_id: int) -> str:
        """Return the last error of connecting to a member, or an empty text."""
        peer = self._peers.get(peer_id)
        return peer.totals.error if peer else ""

    def connected_since(self, peer_id: int) -> float | None:
        """Return when a member accepted our stream, on the loop's clock; None if it is down."""
        peer = self._peers.get(peer_id)
        return peer.connected_since if peer else None

    def statistics(self) -> NetworkStatistics:
        """Return the traffic counters of all peers, for metrics."""
        return NetworkStatistics(
            peers={member_id: peer.statistics() for member_id, peer in self._peers.items()},
            messages_received=self._inbox.messages,
            bytes_received=self._inbox.bytes,
            batches_rejected=self._inbox.rejected,
            snapshots_received=self._receiver.received,
        )

    def _unreachable(self, peer_id: int) -> None:
        if not self._closed:
            self._handler.unreachable(peer_id)

    def _link_changed(self, peer_id: int, link: Link) -> None:
        if link is Link.REFUSED and self._inbox.announced(peer_id) is not None:
            # The peer's own stream to this member is open, so the peer is alive. A proxy or a
            # firewall has refused the connection, which must not start an election.
            link = Link.DOWN
        if not self._closed:
            self._handler.link_changed(peer_id, link)

    def _removed_from_cluster(self) -> None:
        if not self._told_removed and not self._closed:
            self._told_removed = True
            self._handler.removed_from_cluster()

    # Cleanup.

    async def caught_up(self) -> None:
        """Delete a partly received snapshot, once this member has caught up without it."""
        await self._receiver.forget_unfinished()

    async def close(self) -> None:
        """Disconnect all peers; calls in progress fail. The owner closes the listener."""
        self._closed = True
        self._inbox.close()
        await self._call_server.close()
        await self._receiver.close()
        peers = list(self._peers.values())
        self._peers.clear()
        await asyncio.gather(*(peer.close() for peer in peers), *self._tasks)

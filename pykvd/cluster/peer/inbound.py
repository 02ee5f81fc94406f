"""The server side of the peer service: checks senders and passes their messages on."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import TYPE_CHECKING

from pykvd.cluster.peer import wire
from pykvd.cluster.peer.handler import peer_fields
from pykvd.common import memory
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.hints import hint_field
from pykvd.common.logs import get_logger
from pykvd.common.tasks import Tasks
from pykvd.raft import MessageKind
from pykvd.store.announcement import is_foreign, refusal

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from pykvd.cluster.peer.handler import PeerHandler
    from pykvd.cluster.peer.limits import PeerLimits
    from pykvd.net.transport import Call, Stream
    from pykvd.store.announcement import Announcement

#: The kinds of peer call under which `Join` and `Meet` requests are passed to the member's
#: handlers.
JOIN = "join"
MEET = "meet"
REMOVED_TEXT = "etcdserver: the member has been permanently removed from the cluster"

_log = get_logger("peer")


class PeerValidator:
    """Refuses senders that are of another cluster, removed, or of an incompatible release."""

    def __init__(
        self,
        member_id: int,
        cluster_id: int,
        removed: set[int],
        handler: PeerHandler,
    ) -> None:
        self._handler = handler
        self._member_id = member_id
        self._cluster_id = cluster_id
        self._removed = removed
        self._refused: dict[int, str] = {}

    def check(self, metadata: Mapping[str, str | bytes]) -> wire.Handshake:
        """Return the handshake of an accepted sender; raises RpcError to refuse it."""
        handshake = wire.Handshake.parse(metadata)
        try:
            self._check(handshake)
        except RpcError as error:
            self._note(handshake, error)
            raise
        self._refused.pop(handshake.sender, None)
        return handshake

    def _check(self, handshake: wire.Handshake) -> None:
        if handshake.cluster_id != self._cluster_id:
            raise RpcError(Code.FAILED_PRECONDITION, "etcdserver: cluster ID mismatch")
        own = self._handler.announcement(handshake.sender)
        theirs = handshake.announcement
        # Skip the check for removed members if the sender has another cluster identity, as after
        # --force-new-cluster. The sender decides for itself, in `startup_policy`, whether this
        # cluster has replaced its own.
        if not is_foreign(own, theirs):
            self.check_member(handshake.sender)
        self.check_announcement(handshake.sender, theirs)
        if handshake.to != self._member_id:
            raise RpcError(
                Code.FAILED_PRECONDITION,
                "etcdserver: member ID mismatch: "
                f"this is {self._member_id:x}, not {handshake.to:x}",
            )

    def check_announcement(self, sender: int, announcement: Announcement) -> None:
        """Refuse a member that is too old, too new, or of another cluster with the same id."""
        if text := refusal(self._handler.announcement(sender), announcement):
            raise RpcError(Code.FAILED_PRECONDITION, text)

    def check_member(self, sender: int) -> None:
        """Raise RpcError if the sender is a member that was removed from the cluster."""
        if sender in self._removed:
            raise RpcError(Code.PERMISSION_DENIED, REMOVED_TEXT)

    def _note(self, handshake: wire.Handshake, error: RpcError) -> None:
        """Log a refused peer, once for each reason; only the last 256 senders are remembered."""
        if self._refused.get(handshake.sender) == error.message:
            return
        while len(self._refused) >= 256:
            del self._refused[next(iter(self._refused))]
        self._refused[handshake.sender] = error.message
        fields = peer_fields(self._handler.name_of, handshake.sender)
        hint = hint_field(error.message)
        _log.warn("refused a peer", **fields, urls=handshake.urls, reason=error.message, **hint)


class PeerInbox:
    """Receives raft messages from the streams of the other members."""

    def __init__(
        self,
        validator: PeerValidator,
        handler: PeerHandler,
        welcome: Callable[[wire.Handshake], None],
        left: Callable[[int], None],
    ) -> None:
        """Set up the receiver of peers' Raft streams, which passes their messages to `handler`.

        `welcome` may refuse each new stream; `left` is called after a sender's last stream.
        """
        self._validator = validator
        self._handler = handler
        self._welcome = welcome
        self._left = left
        self._streams: dict[MessageReceiver, None] = {}
        self.messages = 0
        self.bytes: Counter[int] = Counter()
        """The bytes of Raft messages received, by sender."""
        self.rejected: Counter[int] = Counter()
        """Invalid batches, by sender."""

    def open(self, stream: Stream) -> MessageReceiver:
        """Accept a stream of raft messages (`StreamHandler`)."""
        handshake = self._validator.check(stream.metadata)
        self._welcome(handshake)
        receiver = MessageReceiver(self, stream, handshake)
        self._streams[receiver] = None
        # The sender counts the stream as accepted only when it gets the response headers.
        stream.send_headers()
        return receiver

    def forget(self, receiver: MessageReceiver) -> None:
        """Forget a message stream that has ended, and report if it was its sender's last."""
        self._streams.pop(receiver, None)
        if all(each.sender != receiver.sender for each in self._streams):
            self._left(receiver.sender)

    def deliver(self, sender: int, data: bytes) -> None:
        """Decode a batch of Raft messages and pass it to the member. Raises RpcError if invalid."""
        self._validator.check_member(sender)
        self.bytes[sender] += len(data)
        try:
            messages = wire.decode_batch(data)
        except wire.WireError as error:
            self.rejected[sender] += 1
            raise RpcError(Code.INVALID_ARGUMENT, f"peer: {error}") from None
        for message in messages:
            if message.sender != sender or message.kind is MessageKind.SNAPSHOT:
                self.rejected[sender] += 1
                raise RpcError(Code.INVALID_ARGUMENT, "peer: misplaced raft message")
        self.messages += len(messages)
        self._handler.receive(messages)

    def announced(self, sender: int) -> Announcement | None:
        """Return the feature level and identity of a sender's newest stream; None without one."""
        found = (each.announcement for each in reversed(self._streams) if each.sender == sender)
        return next(found, None)

    def check_again(self) -> None:
        """End the streams of peers that no longer fit this member's feature level or identity."""
        for receiver in list(self._streams):
            try:
                self._validator.check_announcement(receiver.sender, receiver.announcement)
            except RpcError as error:
                # End the stream with UNAVAILABLE, which makes the peer reconnect soon, instead of
                # refusing it: the peer's feature level may have changed too, and fit again.
                receiver.finish(Code.UNAVAILABLE, error.message)

    def expel(self, member_id: int) -> None:
        """End the open streams of a removed member, with the error that says so."""
        for receiver in [each for each in self._streams if each.sender == member_id]:
            receiver.finish(Code.PERMISSION_DENIED, REMOVED_TEXT)

    def close(self) -> None:
        """End all incoming streams of Raft messages, because the member stops."""
        for receiver in list(self._streams):
            receiver.finish(Code.UNAVAILABLE, "etcdserver: server stopped")


class MessageReceiver:
    """Handles one incoming stream of Raft messages from another member."""

    def __init__(self, inbox: PeerInbox, stream: Stream, handshake: wire.Handshake) -> None:
        self._inbox = inbox
        self._stream = stream
        self.sender = handshake.sender
        self.announcement = handshake.announcement

    def message_received(self, message: bytes) -> None:
        """Deliver a batch of Raft messages to the member; end the stream if it is invalid."""
        try:
            self._inbox.deliver(self.sender, message)
        except RpcError as error:
            self.finish(error.code, error.message)

    def half_closed(self) -> None:
        """End the stream with OK, because the sender has finished sending."""
        self.finish(Code.OK, "")

    def closed(self) -> None:
        """Forget the stream, because the connection to the sender is lost."""
        self._inbox.forget(self)

    def writable(self) -> None:
        """Do nothing when the stream becomes writable: the receiver sends no messages."""

    def finish(self, code: int, text: str) -> None:
        """End the incoming stream of Raft messages with this gRPC status."""
        self._inbox.forget(self)
        self._stream.finish(code, text)


class CallServer:
    """Serves the unary calls of other members, each in a task of its own."""

    def __init__(self, validator: PeerValidator, handler: PeerHandler, limits: PeerLimits) -> None:
        self._validator = validator
        self._handler = handler
        self._limits = limits
        self._tasks = Tasks()

    def serve(self, call: Call, request: bytes) -> None:
        """Check the caller's handshake, and start serving its peer call (`UnaryHandler`)."""
        self._validator.check(call.metadata)
        try:
            kind, payload = wire.decode_call(request)
        except wire.WireError as error:
            raise RpcError(Code.INVALID_ARGUMENT, f"peer: {error}") from None
        self._start(call, kind, payload)

    def serve_newcomer(self, call: Call, request: bytes) -> None:
        """Start serving a `Join` call, whose caller is not a member yet (`UnaryHandler`)."""
        self._validator.check_announcement(0, wire.parse_announcement(call.metadata))
        self._start(call, JOIN, request)

    def serve_anybody(self, call: Call, request: bytes) -> None:
        """Start serving a `Meet` call, whose caller may be of any cluster or none."""
        self._start(call, MEET, request)

    def _start(self, call: Call, kind: str, payload: bytes) -> None:
        if len(self._tasks) >= self._limits.max_calls:
            raise RpcError(Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests")
        task = self._tasks.start(self._serve(call, kind, payload))

        def abandon() -> None:
            task.cancel()

        call.on_done = abandon

    async def _serve(self, call: Call, kind: str, payload: bytes) -> None:
        try:
            call.reply(await self._handler.forwarded(kind, payload))
        except asyncio.CancelledError:
            call.fail(Code.UNAVAILABLE, "etcdserver: server stopped")
            raise
        except Exception:  # noqa: BLE001 - `status` logs it
            call.fail(*memory.status(_log, f"the forwarded call {kind!r} failed"))

    async def close(self) -> None:
        """Cancel all peer calls that are being served, and wait for their tasks."""
        self._tasks.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

"""Sends Raft messages and calls to one peer, and keeps the connection to that peer up."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from pykvd.cluster.peer import wire
from pykvd.cluster.peer.batching import Batcher
from pykvd.cluster.peer.channel import PeerChannel
from pykvd.cluster.peer.handler import peer_fields
from pykvd.cluster.peer.state import PeerContext, PeerStatistics
from pykvd.common import memory
from pykvd.common.corruption import NO_DATA
from pykvd.common.cycles import drop_traceback, no_callback
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.files.oserrors import reason
from pykvd.common.hints import hint_field
from pykvd.common.logs import get_logger
from pykvd.common.logs.repeats import Repeats
from pykvd.common.status import DEADLINE, NO_ANSWER
from pykvd.net.transport.client_call import no_listener
from pykvd.raft import Link

if TYPE_CHECKING:
    from collections.abc import Sequence

    from pykvd.net.transport.client_call import Call

REFUSALS = frozenset({Code.FAILED_PRECONDITION, Code.PERMISSION_DENIED, Code.INVALID_ARGUMENT})
"""The status codes by which a peer refuses this member; a quick retry would not help."""
REMOVED = Code.PERMISSION_DENIED
"""The status code that a peer sends only to a member that was removed."""
BACKOFF_SHARE = 0.05
"""The pause between two attempts to connect grows to at most this fraction of the outage so far."""

_log = get_logger("peer")


class Peer(Batcher):
    """The outgoing connection to one member, which a task keeps up; sending never waits."""

    def __init__(self, context: PeerContext, member_id: int, urls: Sequence[str]) -> None:
        super().__init__(context.limits, self._send_queue)
        self._context = context
        self.member_id = member_id
        self.urls = tuple(urls)
        #: URLs that the peer has named in its own handshake, to which it may have moved.
        self.handshake_urls: tuple[str, ...] = ()
        #: URLs that other members have reported for the peer, to which it may have moved.
        self.hinted_urls: tuple[str, ...] = ()
        #: The URL at which the last connection to the peer was made.
        self.url = ""
        self.closed = False
        self.totals = PeerStatistics()
        self._channel: PeerChannel | None = None
        self._stream: Call | None = None
        self._dialling = True
        self._repeats = Repeats()
        self._settled = asyncio.Event()
        self._retry = asyncio.Event()
        self._task = self._loop.create_task(self._keep_connected(), name=f"peer-{member_id:x}")
        memory.vital(self._task)

    @property
    def connected_since(self) -> float | None:
        """When the peer accepted this member's stream, on the loop's clock; None if it is down."""
        return self.totals.connected_since

    def statistics(self) -> PeerStatistics:
        """Return the peer's traffic totals, with the present size of its send queue."""
        return replace(self.totals, queued_messages=len(self.queue), queued_bytes=self.queue.size)

    # The methods below send messages and calls to the peer.

    def _send_queue(self) -> None:
        channel = self._channel
        stream = self._stream
        if channel is None or stream is None:
            # Without a connection, messages stay queued while a dial is in progress. During the
            # pause between two dials they are dropped.
            if not self._dialling:
                self._dropped += self.queue.clear()
        else:
            self._write(channel, stream)
        if self._dropped:
            self.totals.messages_dropped += self._dropped
            self._dropped = 0
            self._context.unreachable(self.member_id)

    def _write(self, channel: PeerChannel, stream: Call) -> None:
        totals = self.totals
        limit = self._context.limits.max_batch_bytes
        while self.queue and not stream.congested:
            messages = self.queue.take(limit)
            data = wire.encode_batch(messages)
            channel.send_now(stream, data)
            totals.messages_sent += len(messages)
            totals.batches_sent += 1
            totals.bytes_sent += len(data)

    async def call(self, kind: str, payload: bytes, limit: float) -> bytes:
        """Call the peer within `limit` seconds, waiting for a dial in progress. Raises RpcError."""
        deadline = self._loop.time() + limit
        if self._stream is None and self._dialling:
            try:
                async with asyncio.timeout_at(deadline):
                    await self._settled.wait()
            except TimeoutError as error:
                # Drop the TimeoutError's traceback, which refers to this task and would keep it
                # alive in a reference cycle.
                drop_traceback(error)
                raise RpcError(Code.DEADLINE_EXCEEDED, DEADLINE) from None
        channel = self._channel
        if channel is None or self._stream is None:
            raise RpcError(Code.UNAVAILABLE, f"peer {self.member_id:x} is unreachable")
        metadata = self._context.handshake(self.member_id).metadata()
        request = wire.encode_call(kind, payload)
        return await channel.unary(wire.CALL, metadata, request, deadline - self._loop.time())

    # The methods below keep the connection to the peer up.

    def set_urls(self, urls: Sequence[str]) -> None:
        """Dial these URLs from now on; an open connection stays, as the peer may not have moved."""
        self.urls = tuple(urls)
        self.retry_now()

    @property
    def all_urls(self) -> list[str]:
        """The URLs to dial: the recorded ones first, so that a clone cannot displace the peer."""
        return list(dict.fromkeys((*self.urls, *self.handshake_urls, *self.hinted_urls)))

    def retry_now(self) -> None:
        """Dial the peer now instead of after the backoff, because it seems to be alive."""
        if self._stream is None:
            self._retry.set()

    def resend_handshake(self) -> None:
        """Send the peer a changed handshake by switching to a new message stream.

        No message is lost if the peer accepts the new stream.
        """
        channel = self._channel
        old = self._stream
        if channel is None or old is None:
            return
        try:
            stream = channel.open(wire.STREAM, self._context.handshake(self.member_id).metadata())
        except RpcError:
            # Ignore the failure to open a stream: the connection is ending anyway, and the next
            # connection sends the updated handshake.
            return
        self._use(channel, stream)
        old.changed = no_listener
        channel.send(old, wire.encode_batch(()), last=True)

    def _use(self, channel: PeerChannel, stream: Call) -> None:
        stream.changed = partial(self._stream_changed, channel, stream)
        self._stream = stream

    async def close(self) -> None:
        """Send queued messages if that is possible at once, and disconnect."""
        self.closed = True
        if self._channel is not None and self._stream is not None:
            self._write(self._channel, self._stream)
        self._task.cancel()
        await asyncio.wait([self._task])
        self._send_queued = no_callback
        channel = self._channel
        self._channel = None
        self._stream = None
        if channel is not None:
            await channel.wait_closed()

    async def _keep_connected(self) -> None:
        limits = self._context.limits
        pause = limits.backoff_min
        lost_at = self._loop.time()
        while True:
            self._dialling = True
            self._settled.clear()
            self._retry.clear()
            link = await self._connect()
            self._dialling = False
            self._settled.set()
            if link is Link.UP:
                pause = await self._stay_connected()
                link = Link.DOWN
                lost_at = self._loop.time()
            self._hang_up()
            self._context.link_changed(self.member_id, link)
            if self.totals.rejected:
                pause = limits.backoff_max
            await self._wait(pause * self._context.rng.uniform(0.5, 1.0))
            longest = max(limits.backoff_min, BACKOFF_SHARE * (self._loop.time() - lost_at))
            pause = min(2 * pause, longest, limits.backoff_max)

    async def _stay_connected(self) -> float:
        """Wait until the connection to the peer ends; return the seconds until the redial."""
        assert self._channel is not None
        limits = self._context.limits
        since = self._loop.time()
        self._context.link_changed(self.member_id, Link.UP)
        await asyncio.wait([self._channel.gone])
        has_lasted = self._loop.time() - since >= limits.backoff_min
        return limits.redial_pause if has_lasted else limits.backoff_min

    async def _wait(self, seconds: float) -> None:
        try:
            async with asyncio.timeout(seconds):
                await self._retry.wait()
        except TimeoutError:
            pass

    async def _connect(self) -> Link:
        """Dial the peer's URLs in order until one accepts the stream; return the link's state."""
        link = Link.DOWN
        for url in self.all_urls:
            try:
                context = self._context
                self._channel = await PeerChannel.connect(
                    url, context.limits, context.tls, lookup_s=context.limits.connect_timeout
                )
                await self._open_stream(self._channel)
            except RpcError as status:
                self._failed(status.message, refused=status.code in REFUSALS)
                self._check_removal(url, status.code)
            except (OSError, ValueError) as error:
                told = reason(error) if isinstance(error, OSError) else str(error)
                self._failed(f"{url}: {told or NO_ANSWER}", refused=False)
                if isinstance(error, ConnectionRefusedError):
                    link = Link.REFUSED
            else:
                self._connected(url)
                return Link.UP
            self._stream = None
            if self._channel is not None:
                self._channel.close()
                self._channel = None
        return link

    async def _open_stream(self, channel: PeerChannel) -> None:
        """Open the stream of Raft messages with the handshake, and wait until the peer accepts."""
        handshake = self._context.handshake(self.member_id)
        stream = channel.open(wire.STREAM, handshake.metadata())
        responded = asyncio.Event()
        stream.changed = responded.set
        async with asyncio.timeout(self._context.limits.connect_timeout):
            while not stream.accepted and stream.code is None:
                responded.clear()
                await responded.wait()
        if stream.code is not None:
            text = stream.text or "peer ended the stream"
            if stream.code == Code.UNIMPLEMENTED:
                text = NO_DATA
            raise RpcError(stream.code or Code.UNAVAILABLE, text)
        self._use(channel, stream)
        if handshake != self._context.handshake(self.member_id):
            self.resend_handshake()

    def _connected(self, url: str) -> None:
        self.totals.connected_since = self._loop.time()
        self.url = url
        self.totals.connections += 1
        self.totals.rejected = self.totals.error = ""
        self._repeats = Repeats()
        # Keep etcd's wording of this log line: the start script of Bitnami's image waits for it.
        _log.info("established TCP streaming connection with remote peer", **self.fields(), url=url)
        self.flush()

    def _failed(self, text: str, *, refused: bool) -> None:
        """Record why the peer is unreachable, and log the error unless it is only repeated."""
        self.totals.rejected = text if refused else ""
        if self.totals.error != text:
            self.totals.error = text
            if self._repeats.wants(text):
                _log.warn("peer is unreachable", **self.fields(), error=text, **hint_field(text))

    def _check_removal(self, url: str, code: int) -> None:
        # Believe a report of this member's removal only from a recorded URL of the peer. At another
        # URL a clone may respond, on which --force-new-cluster has removed all other members.
        if code == REMOVED and url in self.urls:
            self._context.removed()

    def fields(self) -> dict[str, str]:
        """Return the peer's name and id as fields of a log line."""
        return peer_fields(self._context.name_of, self.member_id)

    def _hang_up(self) -> None:
        self._stream = None
        self.totals.connected_since = None
        channel, self._channel = self._channel, None
        if channel is not None:
            channel.close()
        # Report the peer as unreachable even if its queue is empty: messages in flight may be lost.
        self._dropped += self.queue.clear()
        self.totals.messages_dropped += self._dropped
        self._dropped = 0
        self._context.unreachable(self.member_id)

    def _stream_changed(self, channel: PeerChannel, stream: Call) -> None:
        """Handle an outgoing message stream that is writable again, or has ended.

        Peers send no messages on it.
        """
        stream.messages.clear()
        if channel is not self._channel:
            return
        if stream.code is None:
            if self.queue:
                self.flush_soon()
            return
        self._failed(stream.text, refused=stream.code in REFUSALS)
        self._stream = None
        self.totals.connected_since = None
        self._check_removal(self.url, stream.code)
        channel.close()

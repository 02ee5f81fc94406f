"""Sends to one peer: its queue, its connection, and the pauses between attempts."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from pykvd.cluster.peer import wire
from pykvd.cluster.peer.batching import Batcher
from pykvd.cluster.peer.channel import Channel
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
"""Refusals that another attempt will not change soon."""
REMOVED = Code.PERMISSION_DENIED
"""The code that only a removed member gets."""
BACKOFF_SHARE = 0.05
"""The part of an outage by which a pause between two attempts may prolong it."""

_log = get_logger("peer")


class Peer(Batcher):
    """Sends to one member. A task keeps the connection up; sending never waits."""

    def __init__(self, context: PeerContext, member_id: int, urls: Sequence[str]) -> None:
        super().__init__(context.limits, self._send_queue)
        self._context = context
        self.member_id = member_id
        self.urls = tuple(urls)
        #: URLs that it may have moved to: from its handshake, and from other members.
        self.handshake_urls: tuple[str, ...] = ()
        self.hinted_urls: tuple[str, ...] = ()
        #: The URL of the last connection.
        self.url = ""
        self.closed = False
        self.totals = PeerStatistics()
        self._channel: Channel | None = None
        self._stream: Call | None = None
        self._dialling = True
        self._repeats = Repeats()
        self._settled = asyncio.Event()
        self._retry = asyncio.Event()
        self._task = self._loop.create_task(self._keep_connected(), name=f"peer-{member_id:x}")
        memory.vital(self._task)

    @property
    def connected_since(self) -> float | None:
        """When the peer accepted our stream, on the loop's clock."""
        return self.totals.connected_since

    def statistics(self) -> PeerStatistics:
        """The totals, with the queue as it is now."""
        return replace(self.totals, queued_messages=len(self.queue), queued_bytes=self.queue.size)

    # Sending.

    def _send_queue(self) -> None:
        channel = self._channel
        stream = self._stream
        if channel is None or stream is None:
            # Messages stay queued while connecting, but not during the pause between attempts.
            if not self._dialling:
                self._dropped += self.queue.clear()
        else:
            self._write(channel, stream)
        if self._dropped:
            self.totals.messages_dropped += self._dropped
            self._dropped = 0
            self._context.unreachable(self.member_id)

    def _write(self, channel: Channel, stream: Call) -> None:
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
        """Make a unary call within `limit` seconds; waits if it is connecting. Raises RpcError."""
        deadline = self._loop.time() + limit
        if self._stream is None and self._dialling:
            try:
                async with asyncio.timeout_at(deadline):
                    await self._settled.wait()
            except TimeoutError as error:
                drop_traceback(error)  # it leads to this task
                raise RpcError(Code.DEADLINE_EXCEEDED, DEADLINE) from None
        channel = self._channel
        if channel is None or self._stream is None:
            raise RpcError(Code.UNAVAILABLE, f"peer {self.member_id:x} is unreachable")
        metadata = self._context.handshake(self.member_id).metadata()
        request = wire.encode_call(kind, payload)
        return await channel.unary(wire.CALL, metadata, request, deadline - self._loop.time())

    # The connection.

    def set_urls(self, urls: Sequence[str]) -> None:
        """Use these URLs for new connections; an open one stays, as the peer may not have moved."""
        self.urls = tuple(urls)
        self.retry_now()

    @property
    def all_urls(self) -> list[str]:
        """The URLs to try. The recorded ones come first: a copy of a member cannot displace it."""
        return list(dict.fromkeys((*self.urls, *self.handshake_urls, *self.hinted_urls)))

    def retry_now(self) -> None:
        """The peer seems to be alive: connect now instead of after the pause."""
        if self._stream is None:
            self._retry.set()

    def repeat_handshake(self) -> None:
        """Switch to a stream with the current handshake; no message is lost if it is accepted."""
        channel = self._channel
        old = self._stream
        if channel is None or old is None:
            return
        try:
            stream = channel.open(wire.STREAM, self._context.handshake(self.member_id).metadata())
        except RpcError:
            return  # the connection is ending, and the next one has the new handshake
        self._use(channel, stream)
        old.changed = no_listener
        channel.send(old, wire.encode_batch(()), last=True)

    def _use(self, channel: Channel, stream: Call) -> None:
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
        """Wait for the end of the connection; returns the pause before the next one."""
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
        """Try the URLs in turn, until one of them accepts our stream."""
        link = Link.DOWN
        for url in self.all_urls:
            try:
                context = self._context
                self._channel = await Channel.connect(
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

    async def _open_stream(self, channel: Channel) -> None:
        """Send the handshake and wait for the peer's answer."""
        handshake = self._context.handshake(self.member_id)
        stream = channel.open(wire.STREAM, handshake.metadata())
        answered = asyncio.Event()
        stream.changed = answered.set
        async with asyncio.timeout(self._context.limits.connect_timeout):
            while not stream.accepted and stream.code is None:
                answered.clear()
                await answered.wait()
        if stream.code is not None:
            text = stream.text or "peer ended the stream"
            if stream.code == Code.UNIMPLEMENTED:
                text = NO_DATA
            raise RpcError(stream.code or Code.UNAVAILABLE, text)
        self._use(channel, stream)
        if handshake != self._context.handshake(self.member_id):
            self.repeat_handshake()

    def _connected(self, url: str) -> None:
        self.totals.connected_since = self._loop.time()
        self.url = url
        self.totals.connections += 1
        self.totals.rejected = self.totals.error = ""
        self._repeats = Repeats()
        # The text is etcd's: the start script of Bitnami's image waits for it.
        _log.info("established TCP streaming connection with remote peer", **self.fields(), url=url)
        self.flush()

    def _failed(self, text: str, *, refused: bool) -> None:
        """Record the error; repeated ones are not logged at every attempt."""
        self.totals.rejected = text if refused else ""
        if self.totals.error != text:
            self.totals.error = text
            if self._repeats.wants(text):
                _log.warn("peer is unreachable", **self.fields(), error=text, **hint_field(text))

    def _check_removal(self, url: str, code: int) -> None:
        # At another URL a clone may answer, which --force-new-cluster has made remove all others.
        if code == REMOVED and url in self.urls:
            self._context.removed()

    def fields(self) -> dict[str, str]:
        """The peer, as fields of a log line."""
        return peer_fields(self._context.name_of, self.member_id)

    def _hang_up(self) -> None:
        self._stream = None
        self.totals.connected_since = None
        channel, self._channel = self._channel, None
        if channel is not None:
            channel.close()
        # Messages in flight may be lost, even if the queue is empty.
        self._dropped += self.queue.clear()
        self.totals.messages_dropped += self._dropped
        self._dropped = 0
        self._context.unreachable(self.member_id)

    def _stream_changed(self, channel: Channel, stream: Call) -> None:
        """Handle a stream that is writable again, or has ended.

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

"""Sends one snapshot to one peer, and resumes after lost connections."""

from __future__ import annotations

import asyncio
import hashlib
from contextlib import closing
from itertools import islice
from typing import TYPE_CHECKING, BinaryIO

from pykvd.cluster.peer import wire
from pykvd.cluster.peer.channel import PeerChannel
from pykvd.cluster.peer.outbound import REFUSALS
from pykvd.cluster.peer.snapshot_compression import Packer
from pykvd.common.clocks import perf_counter
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.logs import get_logger
from pykvd.common.threads import off_loop

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pykvd.cluster.peer.handler import Content
    from pykvd.cluster.peer.outbound import Peer
    from pykvd.cluster.peer.state import PeerContext
    from pykvd.net.transport.client_call import Call
    from pykvd.raft import Message

FINAL = REFUSALS | {Code.RESOURCE_EXHAUSTED, Code.UNIMPLEMENTED}
"""Errors after which a retry is useless."""
READ_TOGETHER = 8
"""Chunks that a thread prepares while those before them are sent."""
HASHED_AT_ONCE = 1 << 20
"""Bytes read at a time when hashing the part that the receiver has."""

_log = get_logger("peer")


class SnapshotSender:
    """Sends one snapshot to one peer, retrying until it is installed or no longer needed."""

    def __init__(
        self, context: PeerContext, peer: Peer, message: Message, content: Content
    ) -> None:
        self._context = context
        self._limits = context.limits
        self._peer = peer
        self._message = message
        self._content = content
        self._attempts_left = self._limits.snapshot_attempts
        self._confirmed = 0

    async def run(self) -> None:
        """Send the snapshot. Raises RpcError if it is given up, OSError if it cannot be read."""
        totals = self._peer.totals
        try:
            offer = self._make_offer()
            totals.snapshot_size = offer.size
            await self._send(offer)
        finally:
            totals.snapshot_sent = totals.snapshot_size = 0

    def _make_offer(self) -> wire.Offer:
        """Build the offer that starts a transfer, with an id derived from the snapshot's content.

        Equal content has the same id, so that a later call can resume.
        """
        snapshot = self._message.snapshot
        assert snapshot is not None
        state = (self._message.sender, snapshot.index, snapshot.term)
        digest = hashlib.sha256(repr((state, self._content.identity)).encode()).digest()
        return wire.Offer(digest[: wire.SNAPSHOT_ID_BYTES], self._content.size, self._message)

    async def _send(self, offer: wire.Offer) -> None:
        while True:
            before = self._confirmed
            try:
                await self._attempt(offer)
            except (RpcError, OSError, ValueError, TimeoutError) as error:
                advanced = self._confirmed > before
                self._attempts_left = (
                    self._limits.snapshot_attempts if advanced else self._attempts_left - 1
                )
                final = isinstance(error, RpcError) and error.code in FINAL
                if final or not self._attempts_left or self._peer.closed:
                    raise
                # Log only an interruption after some progress. Attempts without progress are logged
                # once, when the snapshot is given up.
                if advanced:
                    self._note(error)
            else:
                return
            await asyncio.sleep(self._limits.backoff_min * self._context.rng.uniform(1.0, 2.0))

    def _note(self, error: Exception) -> None:
        _log.warn(
            "sending a snapshot was interrupted",
            **self._peer.fields(),
            confirmed_bytes=self._confirmed,
            error=str(error) or "no answer",
        )

    async def _attempt(self, offer: wire.Offer) -> None:
        """Try to send the snapshot once, on its own connection so as not to delay heartbeats."""
        peer = self._peer
        # Prefer the URL of the open connection to the recorded URLs: a member that has moved gets
        # its new URL recorded only after it has caught up.
        urls = peer.urls if peer.connected_since is None else (peer.url,)
        if not urls:
            raise RpcError(Code.UNAVAILABLE, "peer has no URLs")
        url = urls[self._attempts_left % len(urls)]
        channel = await PeerChannel.connect(url, self._limits, self._context.tls)
        try:
            metadata = self._context.handshake(peer.member_id).metadata()
            transfer = _Transfer(channel, channel.open(wire.SNAPSHOT, metadata), self._confirm)
            transfer.send(wire.encode_offer(offer))
            stall_timeout = self._limits.snapshot_stall_timeout
            await transfer.until(lambda: transfer.resume is not None, stall_timeout)
            if transfer.resume is not None:
                with closing(self._content.open()) as file:
                    await self._send_file(file, offer.size, transfer.resume, transfer)
            # Wait without a timeout while the receiver installs the snapshot, which may take long.
            # A lost connection still ends the wait.
            await transfer.until(lambda: False, None)
        finally:
            await channel.wait_closed()

    async def _send_file(self, file: BinaryIO, size: int, offset: int, transfer: _Transfer) -> None:
        digest = wire.FileDigest()
        await off_loop(_hash_prefix, digest, file, offset)
        chunks = _chunks(
            digest, file, range(offset, size, self._limits.chunk_bytes), transfer.packer
        )

        def read_ahead() -> asyncio.Task[list[bytes]]:
            return asyncio.create_task(off_loop(lambda: list(islice(chunks, READ_TOGETHER))))

        reading = read_ahead()
        try:
            while messages := await reading:
                reading = read_ahead()
                for message in messages:
                    await self._send_chunk(message, transfer)
        finally:
            reading.cancel()
            await asyncio.gather(reading, return_exceptions=True)
        transfer.send(wire.encode_digest(digest.digest()), last=True)

    async def _send_chunk(self, message: bytes, transfer: _Transfer) -> None:
        if self._peer.closed:
            raise RpcError(Code.CANCELLED, "peer was removed")
        transfer.send(message)
        begin = perf_counter()
        must_wait = transfer.congested
        await transfer.until(lambda: not transfer.congested, self._limits.snapshot_stall_timeout)
        if must_wait:
            transfer.packer.waited(perf_counter() - begin)

    def _confirm(self, offset: int) -> None:
        self._confirmed = self._peer.totals.snapshot_sent = offset


class _Transfer:
    """The sender's end of the gRPC stream for one attempt to transfer a snapshot."""

    def __init__(self, channel: PeerChannel, call: Call, confirm: Callable[[int], None]) -> None:
        self._channel = channel
        self._call = call
        self._confirm = confirm
        self._changed = asyncio.Event()
        self.resume: int | None = None
        """The offset to send from; None until the receiver has responded, or if it has all."""
        self.packer = Packer()
        call.changed = self._on_change

    @property
    def congested(self) -> bool:
        """Whether so much snapshot data is queued on the stream that the sender must wait."""
        return self._call.congested

    def send(self, message: bytes, *, last: bool = False) -> None:
        """Queue a message on the snapshot stream; `last` ends the sending side."""
        self._channel.send(self._call, message, last=last)

    async def until(self, condition: Callable[[], bool], stall_timeout: float | None) -> None:
        """Wait until the condition holds or the snapshot stream ends with OK.

        Raises RpcError for any other status, TimeoutError when nothing happens for `stall_timeout`
        seconds.
        """
        call = self._call
        while call.code is None and not condition():
            self._changed.clear()
            async with asyncio.timeout(stall_timeout):
                await self._changed.wait()
        # Any status but OK means that the transfer was refused, has failed or was cut off.
        if call.code:
            raise RpcError(call.code, call.text)

    def _on_change(self) -> None:
        self._changed.set()
        while self._call.messages:
            message = self._channel.take(self._call)
            try:
                self._progress(wire.decode_snapshot_response(message))
            except wire.WireError as error:
                self._channel.cancel(self._call, str(error), Code.INTERNAL)
                return

    def _progress(self, response: wire.TransferResponse) -> None:
        """Handle the receiver's response: first the offset to resume from, then its progress."""
        if self.resume is None:
            self.resume = response.offset
        self.packer.receiver_waits = response.is_waiting
        self._confirm(response.offset)


def _hash_prefix(digest: wire.FileDigest, file: BinaryIO, size: int) -> None:
    """Add the first `size` bytes, which the receiver already has, to the file's digest."""
    for offset in range(0, size, HASHED_AT_ONCE):
        _read_chunk(digest, file, min(HASHED_AT_ONCE, size - offset))


def _chunks(
    digest: wire.FileDigest, file: BinaryIO, offsets: range, packer: Packer
) -> Iterator[bytes]:
    """Yield the encoded chunks of the snapshot file at `offsets`, compressed if worthwhile."""
    for offset in offsets:
        data = _read_chunk(digest, file, min(offsets.step, offsets.stop - offset))
        packed = packer.pack(data)
        yield wire.encode_chunk(offset, packed or data, is_packed=bool(packed))


def _read_chunk(digest: wire.FileDigest, file: BinaryIO, size: int) -> bytes:
    data = file.read(size)
    if len(data) != size:
        raise OSError("the snapshot ends before its size")
    digest.update(data)
    return data

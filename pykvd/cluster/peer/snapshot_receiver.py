"""Receives the file of a snapshot into a scratch directory, and has it installed.

A partial file is named after the snapshot's id and survives lost connections and restarts; its
length says how much was received. Only the newest one is kept, so the disk needs space for only
one.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections import Counter
from contextlib import ExitStack
from typing import TYPE_CHECKING

from pykvd.cluster.peer import wire
from pykvd.cluster.peer.handler import peer_fields
from pykvd.cluster.peer.snapshot_compression import WAITING_SHARE, can_unpack, unpack
from pykvd.common.clocks import perf_counter
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.histogram import DISK_BOUNDS, Histogram, exponential, timing
from pykvd.common.logs import get_logger
from pykvd.common.logs.progress import Progress
from pykvd.common.logs.repeats import Repeats
from pykvd.common.pacing import Pacer
from pykvd.common.system import sync_file
from pykvd.common.tasks import shield
from pykvd.common.threads import off_loop
from pykvd.raft import MessageKind
from pykvd.store.mvcc.backend.spool import borrowed_bytes, make_room

if TYPE_CHECKING:
    from pathlib import Path

    from pykvd.cluster.peer.handler import PeerHandler, SnapshotArrival
    from pykvd.cluster.peer.inbound import PeerValidator
    from pykvd.cluster.peer.limits import PeerLimits
    from pykvd.net.transport import AsyncStream
    from pykvd.raft import Message

SUFFIX = ".snapshot.part"
_PARTS = "[0-9a-f]" * (2 * wire.SNAPSHOT_ID_BYTES) + SUFFIX
READ_AT_ONCE = 1 << 20
"""Bytes read at a time to hash what an earlier attempt left."""
WRITTEN_TOGETHER = 8
"""The most chunks that are handed to the writing thread at once."""

_log = get_logger("peer")


class SnapshotReceiver:
    """Receives snapshots from the leader, one at a time, and has the member install them.

    A transfer of the same snapshot on a newer connection replaces the older transfer.
    """

    def __init__(
        self, scratch: Path, validator: PeerValidator, handler: PeerHandler, limits: PeerLimits
    ) -> None:
        self._scratch = scratch
        self._validator = validator
        self._handler = handler
        self._limits = limits
        self._current_id = b""
        self._current: asyncio.Task[None] | None = None
        self._installed_id = b""
        self._installing: asyncio.Task[None] | None = None
        self._failures = Repeats()
        self.received: Counter[int] = Counter()
        """Snapshots installed, by sender."""
        self.fsync_seconds = Histogram(DISK_BOUNDS)
        """How long the syncs of received files took."""
        self.save_seconds = Histogram(exponential(0.1, 2, 10))
        """How long receiving and syncing whole files took."""

    async def serve(self, stream: AsyncStream) -> None:
        """Receive one snapshot and have it installed (a coroutine for `async_stream`)."""
        handshake = self._validator.check(stream.metadata)
        stream.send_headers()
        offer = _expect_offer(await stream.recv(), handshake.sender)
        if offer.id == self._installed_id:
            return
        if self._installing is not None and offer.id == self._current_id:
            await stream.send(wire.encode_resume(offer.size))
            await shield(self._installing)
            return
        await self._take_over(offer)
        task = asyncio.current_task()
        assert task is not None
        self._current = task
        self._current_id = offer.id
        try:
            with timing(self.save_seconds):
                path, arrival = await self._receive(stream, offer)
            await self._install(offer, path, arrival)
            self.received[handshake.sender] += 1
        finally:
            if self._current is task:
                self._current = None

    async def forget_unfinished(self) -> None:
        """Remove what an earlier process received of a snapshot and never completed.

        To be called once the member has caught up: until then the sender may continue it.
        """
        if self._current is None and self._installing is None:
            await off_loop(_remove_all, self._scratch)

    async def close(self) -> None:
        """Cancel the snapshot transfer or installation; the partly received file stays."""
        tasks = [task for task in (self._current, self._installing) if task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _take_over(self, offer: wire.Offer) -> None:
        if self._installing is not None:
            raise RpcError(Code.UNAVAILABLE, "peer: a snapshot is being installed")
        while (current := self._current) is not None:
            if offer.id != self._current_id:
                raise RpcError(Code.UNAVAILABLE, "peer: another snapshot is being received")
            # The sender offers the same snapshot again, so it has given up its former connection,
            # even if that connection still looks open here.
            current.cancel()
            await asyncio.wait([current])

    async def _receive(
        self, stream: AsyncStream, offer: wire.Offer
    ) -> tuple[Path, SnapshotArrival]:
        """Receive, verify and sync a snapshot's file; return its path and its early reader."""
        path = self._scratch / f"{offer.id.hex()}{SUFFIX}"
        partial = _Partial(path)
        try:
            await off_loop(partial.open, offer.size, self._limits.max_snapshot_bytes)
            await stream.send(wire.encode_resume(partial.size))
            with ExitStack() as undo:
                arrival = self._handler.snapshot_arriving(path, offer.size)
                undo.callback(arrival.close)
                await self._receive_chunks(stream, partial, offer.size, arrival)
                with timing(self.fsync_seconds):
                    await off_loop(sync_file, partial.descriptor)
                undo.pop_all()
        except OSError as error:
            self._note_failure(offer, error)
            raise RpcError(Code.UNAVAILABLE, f"peer: snapshot: {error}") from error
        except RpcError as error:
            self._note_failure(offer, error)
            # ABORTED means that the whole file's digest is wrong. Any part may be corrupt, so
            # delete the file instead of resuming it.
            if error.code == Code.ABORTED:
                await off_loop(_remove, path)
            raise
        finally:
            partial.close()
        return path, arrival

    def _note_failure(self, offer: wire.Offer, error: Exception) -> None:
        if self._failures.wants(str(error)):
            fields = peer_fields(self._handler.name_of, offer.message.sender)
            _log.warn("receiving a snapshot failed", **fields, error=str(error))

    async def _receive_chunks(
        self, stream: AsyncStream, partial: _Partial, size: int, arrival: SnapshotArrival
    ) -> None:
        told = partial.size
        since = perf_counter()
        busy = 0.0
        arrival.grown(partial.size)
        chunks: list[wire.Chunk] = []
        progress = Progress("receiving a snapshot", "bytes")
        async for message in stream:
            try:
                part = wire.decode_transfer(message)
            except wire.WireError as error:
                raise RpcError(Code.INVALID_ARGUMENT, f"peer: {error}") from error
            if isinstance(part, wire.Offer):
                raise RpcError(Code.INVALID_ARGUMENT, "peer: a snapshot has one offer")
            if isinstance(part, wire.Chunk):
                chunks.append(part)
                if stream.waiting and len(chunks) < WRITTEN_TOGETHER:
                    continue
            begin = perf_counter()
            await off_loop(partial.add, chunks, size, self._limits.max_message_bytes)
            chunks = []
            progress(partial.size, size)
            arrival.grown(partial.size)
            if isinstance(part, wire.Digest):
                partial.verify(part.value, size)
                return
            now = perf_counter()
            busy += now - begin
            if partial.size - told >= self._limits.progress_bytes:
                waits = busy < (1 - WAITING_SHARE) * (now - since)
                told = partial.size
                since = now
                busy = 0.0
                await stream.send(wire.encode_progress(told, is_waiting=waits and can_unpack()))
        raise RpcError(Code.DATA_LOSS, "peer: snapshot ended early")

    async def _install(self, offer: wire.Offer, path: Path, arrival: SnapshotArrival) -> None:
        """Have the member install a received snapshot, even if the connection is lost meanwhile."""
        fields = peer_fields(self._handler.name_of, offer.message.sender)
        _log.info("received a snapshot", size=offer.size, **fields)
        self._installing = asyncio.get_running_loop().create_task(
            self._run_install(offer, path), name="peer-install-snapshot"
        )
        self._installing.add_done_callback(lambda _: arrival.close())
        await shield(self._installing)

    async def _run_install(self, offer: wire.Offer, path: Path) -> None:
        try:
            await self._handler.snapshot_received(offer.message, path)
            self._installed_id = offer.id
        except Exception as error:
            _log.error("installing a snapshot failed", error=str(error))
            raise
        finally:
            await off_loop(_remove, path)
            self._installing = None


def _expect_offer(message: bytes | None, sender: int) -> wire.Offer:
    try:
        offer = wire.decode_transfer(message or b"")
    except wire.WireError as error:
        raise RpcError(Code.INVALID_ARGUMENT, f"peer: {error}") from error
    if not isinstance(offer, wire.Offer) or not _is_snapshot(offer.message, sender):
        raise RpcError(Code.INVALID_ARGUMENT, "peer: a snapshot begins with its offer")
    return offer


def _is_snapshot(message: Message, sender: int) -> bool:
    return message.kind is MessageKind.SNAPSHOT and message.sender == sender


class _Partial:
    """A snapshot file that is being received, with its length and its checksum so far."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.descriptor = -1
        self.size = 0
        self._digest = wire.FileDigest()

    def open(self, whole: int, max_bytes: int) -> None:
        """Open the file to resume it, and delete other partial snapshots.

        Raises RpcError if the disk lacks the space for the `whole` size.
        """
        path = self._path
        directory = self._path.parent
        directory.mkdir(parents=True, exist_ok=True)
        for other in directory.glob(_PARTS):
            if other != path:
                other.unlink(missing_ok=True)
        size = path.stat().st_size if path.exists() else 0
        if size > whole:
            path.unlink()
            size = 0
        room = shutil.disk_usage(directory).free + borrowed_bytes(directory)
        if whole > max_bytes or whole - size > room:
            raise RpcError(Code.RESOURCE_EXHAUSTED, f"peer: no room for {whole} bytes")
        self.descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        for offset in range(0, size, READ_AT_ONCE):
            self._digest.update(os.pread(self.descriptor, min(READ_AT_ONCE, size - offset), offset))
        self.size = size
        self._pacer = Pacer(self.descriptor, size=size)

    def close(self) -> None:
        """Close the partial snapshot file, if it was opened."""
        if self.descriptor >= 0:
            os.close(self.descriptor)

    def add(self, chunks: list[wire.Chunk], whole: int, max_bytes: int) -> None:
        """Append chunks to the file. Raises RpcError for a misplaced chunk or a full disk."""
        for chunk in chunks:
            try:
                data = unpack(chunk.data, max_bytes) if chunk.is_packed else chunk.data
            except ValueError as error:
                raise RpcError(Code.DATA_LOSS, f"peer: chunk at {chunk.offset}: {error}") from error
            if chunk.offset != self.size or self.size + len(data) > whole:
                raise RpcError(Code.DATA_LOSS, f"peer: chunk at {chunk.offset} is misplaced")
            self._append(data)

    def _append(self, data: bytes) -> None:
        make_room(self._path, len(data))
        try:
            self._pacer.write(data)
        except OSError as error:
            os.ftruncate(self.descriptor, self.size)
            raise RpcError(Code.RESOURCE_EXHAUSTED, f"peer: snapshot: {error}") from error
        self.size += len(data)
        self._digest.update(data)

    def verify(self, digest: bytes, size: int) -> None:
        """Raise RpcError unless the received file has the expected size and checksum."""
        if self.size != size:
            raise RpcError(Code.DATA_LOSS, f"peer: snapshot has {self.size} of {size} bytes")
        if self._digest.digest() != digest:
            raise RpcError(Code.ABORTED, "peer: snapshot does not match its digest")


def _remove_all(directory: Path) -> None:
    for path in directory.glob(_PARTS):
        _remove(path)


def _remove(path: Path) -> None:
    path.unlink(missing_ok=True)

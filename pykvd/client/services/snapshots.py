"""Downloads a snapshot and verifies its checksum, as plans that do no I/O themselves."""

from __future__ import annotations

from copy import copy
from typing import TYPE_CHECKING

from pykvd.client.core import methods
from pykvd.client.core.engine import later_message
from pykvd.client.core.retry import translate
from pykvd.client.core.steps import REQUIRE_LEADER, Send
from pykvd.client.errors import DataLoss, EtcdError
from pykvd.client.inputs.arguments import MAX_SECONDS
from pykvd.client.runtime.forking import OwningProcess
from pykvd.client.runtime.log import logger
from pykvd.client.transport import CallError, decode
from pykvd.common.caller_warnings import warn_caller
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.transport import AsyncStream, Metadata, Stream
    from pykvd.common.clocks import Duration

DIGEST_BYTES = 32
#: A store's file is a multiple of this size, so a snapshot's bytes beyond a multiple are its
#: checksum.
SECTOR_BYTES = 512
#: Bytes to gather for one write to a file, which may take a thread.
BATCH_BYTES = 4 << 20
#: Seconds in which a member must confirm that it is up to date.
CONFIRM_S = 2.0


class Freshness:
    """Asks a member, before its snapshot, whether it has all that the cluster has committed.

    Only a linearizable read shows that: a member that is cut off may still name a leader.
    A snapshot needs the role root, which may read every key.
    """

    def __init__(self, engine: Engine) -> None:
        self._clock = engine.clock
        self.warning = ""

    def check(self, endpoint: str, metadata: Metadata, left_s: float) -> Plan[None]:
        """Set `warning` unless the member confirms that it is up to date.

        The check leaves at least half of `left_s` to the download.
        """
        self.warning = ""
        request = rpc.RangeRequest(key=b"health", count_only=True).SerializeToString()
        deadline = self._clock() + min(CONFIRM_S, left_s / 2)
        try:
            yield Send(endpoint, methods.RANGE.path, request, deadline, metadata + REQUIRE_LEADER)
        except CallError as failure:
            self.warning = (
                f"the snapshot may be old: {endpoint} could not confirm that it is up to date "
                f"({failure.message})"
            )


class Checksum:
    """Compares the SHA-256 at the end of a stream of bytes with that of what precedes it."""

    def __init__(self) -> None:
        import hashlib  # noqa: PLC0415 - other programs start sooner

        self._digest = hashlib.sha256()
        self._tail = b""
        self.size = 0

    def add(self, blob: bytes) -> None:
        """Add the next bytes."""
        if len(blob) < DIGEST_BYTES:
            data = self._tail + blob
        # The last bytes so far are held back, as they may be the checksum. Hash them separately
        # from a large new chunk: concatenating the two each time would copy the whole file once
        # more.
        else:
            self._digest.update(self._tail)
            data = blob
        self._digest.update(memoryview(data)[:-DIGEST_BYTES])
        self._tail = data[-DIGEST_BYTES:]
        self.size += len(blob)

    def fault(self) -> str:
        """Return what is wrong with the bytes so far, in etcd's words; empty for a whole file."""
        if self.size % SECTOR_BYTES != DIGEST_BYTES:
            return f"sha256 checksum not found [bytes: {self.size}]"
        if self._digest.digest() == self._tail:
            return ""
        expected, got = (" ".join(map(str, each)) for each in (self._tail, self._digest.digest()))
        return f"expected sha256 [{expected}], got [{got}]"


class Snapshot:
    """One download of a snapshot in chunks; the last chunk is the SHA-256 of the others."""

    def __init__(
        self,
        engine: Engine,
        endpoint: str | None,
        timeout: Duration | None,
        reach: float | None = None,
    ) -> None:
        """Prepare to download a snapshot from `endpoint`, or from any member if that is None.

        For `reach` see `Engine.download`.
        """
        if not isinstance(endpoint, str | None):
            raise TypeError(
                f"endpoint: expected a member's address, got {type(endpoint).__name__}; "
                "save_snapshot(path) writes a file"
            )
        self._engine = engine
        self._timeout = timeout
        self.source = endpoint or str(engine.pool)
        self._freshness = Freshness(engine)
        request = rpc.SnapshotRequest()
        check = self._freshness.check
        is_unlimited = timeout == MAX_SECONDS
        self._start = engine.download(
            methods.SNAPSHOT,
            request,
            timeout,
            endpoint,
            reach,
            check,
            large_messages=is_unlimited,
        )
        self._stream: Stream | AsyncStream | None = None
        self.checksum = Checksum()
        self.closed = False
        self._owner = OwningProcess()
        self._failure: EtcdError | None = None

    def next(self) -> Plan[bytes | None]:
        """The next chunk; None at the end.

        Raises:
            DataLoss: the received data does not match the checksum.
            DeadlineExceeded: no chunk within the timeout.

        """
        self._owner.check("snapshot")
        if self._failure:
            raise copy(self._failure)
        if self.closed:
            return None
        try:
            return self._check((yield from self._receive()))
        except EtcdError as failure:
            # Keep a copy of the error, because its traceback would keep the reader alive.
            self._failure = copy(failure)
            self.close()
            raise

    @classmethod
    def for_saving(cls, engine: Engine, endpoint: str | None, timeout: Duration | None) -> Snapshot:
        """Create a snapshot download; without `timeout`, only finding a member is time-limited.

        A member may take long to begin sending its snapshot.
        """
        if timeout is not None:
            return cls(engine, endpoint, timeout)
        return cls(engine, endpoint, MAX_SECONDS, reach=engine.left(engine.deadline(None)))

    def batch(self) -> Plan[list[bytes]]:
        """The next chunks, about BATCH_BYTES of them; none at the end. Raises as `next` does."""
        chunks = []
        enough = self.checksum.size + BATCH_BYTES
        while self.checksum.size < enough and (chunk := (yield from self.next())) is not None:
            chunks.append(chunk)
        return chunks

    def close(self) -> None:
        """Cancel the download."""
        self.closed = True
        if self._stream is not None and not self._owner.inherited:
            self._stream.close()

    def _receive(self) -> Plan[bytes | None]:
        if self._stream is None:
            self._stream, data = yield from self._start
            # If `close` was called while the stream was being opened, cancel the stream now.
            if self.closed:
                self.close()
            if warning := self._freshness.warning:
                logger().warning("%s", warning)
                # Never raise this warning as an error: an old backup is better than none.
                warn_caller(warning, may_raise=False)
            return data
        return (yield from later_message(self._stream, self._engine.deadline(self._timeout)))

    def _check(self, data: bytes | None) -> bytes | None:
        if data is None:
            self.close()
            if fault := self.checksum.fault():
                raise DataLoss(f"the snapshot does not end with its checksum: {fault}")
            return None
        try:
            blob = decode(rpc.SnapshotResponse, data).blob
        except CallError as failure:
            raise translate(failure, repeatable=True) from None
        self.checksum.add(blob)
        return blob

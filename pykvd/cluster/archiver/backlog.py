"""Queues the log objects that are encoded and wait for their upload.

Usually the queue has one log, in memory. More are encoded, and spooled to disk, only when the store
or the journal cannot keep the changes until a slow upload ends.
"""

from collections import deque
from typing import NamedTuple

from pykvd.store.archive.names import Name
from pykvd.store.mvcc.backend.backend import Backend
from pykvd.store.mvcc.backend.spool import Chunk, Spool, SpoolError

#: The log objects that wait for upload may exceed the store's size by this many bytes. A larger
#: backlog is given up: it shows that uploads are slower than writes, and a new snapshot then
#: catches up sooner.
SLACK_BYTES = 256 << 20
#: A log counts as at least this size, because each takes a request and some memory.
LEAST_BYTES = 1 << 20


class Tip(NamedTuple):
    """The last archived state of a store: its Raft index, revision, checksum and time."""

    entry: int
    revision: int
    crc: int
    time_ns: int


class Log(NamedTuple):
    """A log object that is not in the archive yet."""

    name: Name
    end: Tip
    content: Chunk
    compress: bool
    complete_at: float | None
    """Once this log is uploaded, the archive is complete up to this monotonic time, in seconds."""


class Backlog:
    """The log objects that wait for their upload, in order and bounded in bytes."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self.logs: deque[Log] = deque()
        self._largest_store = 0

    @property
    def first(self) -> Log | None:
        """The log to upload next."""
        return self.logs[0] if self.logs else None

    async def spill(self, spool: Spool) -> None:
        """Move the waiting logs from memory to the spool on disk. Raises SpoolError."""
        # If no waiting log object is on disk, a new backlog begins. Its limit depends on the
        # store's largest size, so forget the size that was noted for the previous backlog.
        if all(each.content.in_memory for each in self.logs):
            self._largest_store = 0
        # Limit the backlog by the store's largest size, not its present size: the store may have
        # shrunk since the snapshot whose upload the logs wait for.
        self._largest_store = max(self._largest_store, self._backend.size)
        size = sum(max(each.content.size, LEAST_BYTES) for each in self.logs)
        if size > self._largest_store + SLACK_BYTES:
            raise SpoolError("the changes that wait for their upload are larger than a snapshot")
        chunks = [each.content for each in self.logs if each.content.in_memory]
        await self._backend.read(lambda _: [*map(spool.take, chunks)])

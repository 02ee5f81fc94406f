"""Reads the records of a member's store after a revision, for the archiver.

The records are not copied to memory: the sweep of a compaction waits for them instead, but only
while the store has room. The cluster takes priority over its backup.
"""

import asyncio
from bisect import bisect_left
from collections.abc import AsyncIterator
from contextlib import ExitStack
from typing import NamedTuple

import google_crc32c

from pykvd.cluster.archiver.source import Source
from pykvd.common.etcd.quota import SHORT
from pykvd.store.archive import ArchiveError
from pykvd.store.mvcc.record import MAIN_SHIFT

#: Records read from the store in one loop iteration: about half a millisecond.
SLICE_RECORDS = 500
SLICE_BYTES = 1 << 20
#: Compaction waits for changes to be archived, but only until the unarchived changes reach
#: WAITING_BYTES_MAX or the fraction ROOM_SHARE of the free backend quota.
WAITING_BYTES_MAX = 256 << 20
ROOM_SHARE = 0.25


class Piece(NamedTuple):
    """A batch of successive records from the store: their ids and their joined contents."""

    ids: list[int]
    records: bytes


class ChangeFeed:
    """Reads the unarchived records of the store, and pins them against compaction.

    Call `pin` again as records are archived. Call `release` in the end.
    """

    def __init__(self, source: Source, quota: int) -> None:
        """Set up the reading of a store's unarchived records; nothing is pinned yet.

        `quota` is the limit of the store in bytes; 0 or less is none.
        """
        self._source = source
        self._store = source.applier.store
        self._backend = source.applier.store.backend
        self._quota = quota
        self._pinning = ExitStack()
        self._written = 0
        self._written_at_first = self._all_written
        #: The pinned revision: compaction keeps the records after it.
        self.pinned: int | None = None

    def pin(self, revision: int) -> None:
        """Stop compaction from removing records newer than `revision`."""
        pinning = ExitStack()
        pinning.enter_context(self._store.pinning(revision))
        self._pinning.close()
        self._pinning = pinning
        self.pinned = revision
        self._written = self._all_written

    def release(self) -> None:
        """Remove the revision pin, so that compaction may remove unarchived records."""
        self._pinning.close()
        self.pinned = None

    @property
    def _all_written(self) -> int:
        return self._backend.statistics.record_bytes + self._backend.uncommitted_bytes

    @property
    def waiting_bytes(self) -> int:
        """The bytes of records written since the revision that is pinned for archiving."""
        return self._all_written - self._written

    @property
    def _delays_sweep(self) -> bool:
        return self.pinned is not None and self.pinned < self._store.compact_revision

    @property
    def pressure(self) -> float:
        """How much of their allowed space the unarchived changes use, where 1 is all of it.

        It is 0 unless they delay the sweep of a compaction.
        """
        if not self._delays_sweep:
            return 0.0
        return self.waiting_bytes / max(self._allowed_bytes, 1)

    @property
    def has_room(self) -> bool:
        """Whether all writes since this object was made fit the byte limit for unarchived data."""
        return self._all_written - self._written_at_first < self._allowed_bytes

    @property
    def _allowed_bytes(self) -> float:
        if self._quota <= 0:
            return WAITING_BYTES_MAX
        return min(WAITING_BYTES_MAX, ROOM_SHARE * (self._quota - self._backend.size_in_use))

    @property
    def is_in_the_way(self) -> bool:
        """Whether unarchived changes delay a compaction that a client or a full store needs."""
        is_short = 0 < SHORT * self._quota < self._backend.size
        return self._delays_sweep and (is_short or self._source.sweeper.waiting > 0)

    async def read(self, revision: int, last: int, after: int = 0) -> AsyncIterator[Piece]:
        """Yield the records after `revision` up to `last`, with ids above `after`.

        A piece may end within a revision; the loop runs other work between two. Raises ArchiveError
        if some are gone.
        """
        first = max((revision + 1) << MAIN_SHIFT, after + 1)
        end = (last + 1) << MAIN_SHIFT
        while first < end:
            if self._store.swept_revision > revision:
                raise ArchiveError("compaction has removed changes that were not archived")
            ids, records = self._backend.slice_since(first, SLICE_RECORDS, SLICE_BYTES)
            if ids and ids[-1] >= end:
                ids = ids[: bisect_left(ids, end)]
            if not ids:
                return
            yield Piece(ids, b"".join(records[: len(ids)]))
            first = ids[-1] + 1
            await asyncio.sleep(0)

    async def leads_on_from(self, revision: int, crc: int) -> bool | None:
        """Whether the store once had a revision with the checksum `crc`; None if that is unknown.

        The store's running checksum (`running_crc.py`) is compared with the one computed
        from `crc` and the records after the revision.
        """
        if revision > self._store.revision:
            return False
        if revision < self._store.swept_revision:
            return None
        with self._store.pinning(revision):
            await self._source.committer.flush()
            end = self._backend.digest.newest
            size = 0
            async for _, records in self.read(revision, end.revision):
                crc, size = google_crc32c.extend(crc, records), size + len(records)
                if size > WAITING_BYTES_MAX:
                    return None
        return crc == end.crc

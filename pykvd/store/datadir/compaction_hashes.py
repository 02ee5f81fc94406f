"""The hashes that compactions take before removing records, for HashKV and comparing members.

As in etcd: before a compaction removes anything, it hashes the records up to its revision as the
previous compaction left them. So members give the same HashKV at that revision before and after
compacting, and also after the next compaction, unless the revision deletes the last key. The last
hashes are kept in memory.
"""

import asyncio
from functools import partial
from typing import NamedTuple

import lmdb

from pykvd.common.logs import get_logger
from pykvd.store.datadir.committer import Committer
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.errors import CorruptStoreError
from pykvd.store.mvcc.hash import SEED
from pykvd.store.mvcc.record import MAIN_SHIFT, TOMBSTONE
from pykvd.store.mvcc.store import Store

#: How many compaction hashes are kept in memory; etcd keeps the same number.
REMEMBERED = 10
#: Hashing works in slices of at most this many bytes of records, which take about a millisecond of
#: the store's thread.
SLICE_BYTES = 1 << 20
#: etcd's compaction pauses once for each batch of records. pykvd goes over the records three times
#: (to hash them, to take them from the index, and to remove them), so hashing pauses only a third
#: as long for each batch.
PAUSE_SHARE = 1 / 3

_log = get_logger("compaction")


class CompactionHash(NamedTuple):
    """The result of HashKV at `revision`, given the earlier compaction at `compact_revision`."""

    revision: int
    compact_revision: int
    hash: int


class CompactionHashes:
    """Takes a hash of the store before each compaction, and remembers the latest hashes.

    After each `batch` of records or keys it pauses for PAUSE_SHARE of `pause` seconds.
    """

    def __init__(self, store: Store, committer: Committer, *, batch: int, pause: float) -> None:
        self._store = store
        self._committer = committer
        # The batch size comes from a command-line flag, which may be negative.
        self._batch = abs(batch)
        self._pause = pause * PAUSE_SHARE
        self._hashes: dict[int, CompactionHash] = {}

    def get(self, revision: int) -> CompactionHash | None:
        """The hash that the compaction at a revision took, if it is remembered."""
        return self._hashes.get(revision)

    def newest_first(self) -> list[CompactionHash]:
        """All remembered hashes."""
        return list(self._hashes.values())[::-1]

    async def take(self, revision: int, previous: int) -> None:
        """Hash the store up to a compaction's `revision`, before the compaction removes records.

        The records superseded at `previous`, the compaction before (-1 for none), must be removed
        already.
        """
        try:
            crc = await self._hash(revision, previous)
        except (lmdb.Error, CorruptStoreError) as error:
            _log.warn("cannot hash for a compaction", compact_revision=revision, error=str(error))
            return
        self._hashes[revision] = CompactionHash(revision, previous, crc)
        if len(self._hashes) > REMEMBERED:
            del self._hashes[next(iter(self._hashes))]
        _log.info("storing new hash", hash=crc, revision=revision, compact_revision=previous)

    async def _hash(self, revision: int, previous: int) -> int:
        skipped = await self._superseded(revision, previous) if previous >= 0 else set()
        await self._committer.flush()
        crc = SEED
        first = 0
        last = _end(revision) - 1
        while first <= last:
            work = partial(
                _extend, crc=crc, first=first, last=last, skipped=skipped, batch=self._batch
            )
            crc, first, count = await self._store.backend.read(work)
            if first <= last:
                await asyncio.sleep(self._pause * (count / self._batch))
        return crc

    async def _superseded(self, revision: int, previous: int) -> set[int]:
        """Return the ids of records that survived the `previous` compaction but are not hashed.

        HashKV at `revision` leaves them out (`mvcc.hash`).
        """
        index = self._store.index
        tombstones: set[int] = set()
        superseded: set[int] = set()
        compacted = _end(previous)
        end = _end(revision)
        for position, key in enumerate(list(index.past), 1):
            # Look for records from before the previous compaction. It left at most one such record
            # of each key, so only the key's first record needs checking.
            ids = index.past[key]
            if (first := ids[0]) < compacted:
                if first & TOMBSTONE:
                    tombstones.add(first)
                elif ids[1] < end if len(ids) > 1 else index.mod_revision(key) <= revision:
                    superseded.add(first)
            if position % self._batch == 0:
                await asyncio.sleep(self._pause)
        if superseded and await self._keeps_any(revision):
            return tombstones | superseded
        return tombstones

    async def _keeps_any(self, revision: int) -> bool:
        """Whether a key exists at a revision or is deleted by it: etcd's compactions keep both."""
        index = self._store.index
        for position, key in enumerate([*index.live, *index.past], 1):
            if index.id_at(key, revision) or index.deletes(key, revision):
                return True
            if position % self._batch == 0:
                await asyncio.sleep(0)
        return False


def _end(revision: int) -> int:
    """The exclusive upper bound of the record ids up to a revision."""
    return (revision + 1) << MAIN_SHIFT


def _extend(
    environment: Environment, *, crc: int, first: int, last: int, skipped: set[int], batch: int
) -> tuple[int, int, int]:
    """Hash a slice of the records from `first` to `last`.

    Returns the hash, the next id, and the number of records.
    """
    run = environment.run(first, last, batch, SLICE_BYTES)
    if not run.keys:
        return crc, last + 1, 0
    hashed = run.only([each not in skipped for each in run.ids()]) if skipped else run
    return hashed.hashed(crc), int.from_bytes(run.keys[-1]) + 1, len(run.keys)

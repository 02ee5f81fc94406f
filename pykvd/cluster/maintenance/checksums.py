"""Checksums of a member's data, by which members are compared.

There are six kinds of calls, answered from memory or by the store's thread, in JSON.

    digest      the running checksum of everything written, at some revisions; reads nothing
    slice       the checksum of the records on disk with ids in a small range
    hash        HashKV, of the whole store up to a revision
    compaction  the hash that a compaction took; reads nothing
    tables      the checksums of users, roles, leases and quotas, with the revision and compaction
    shared      HashKV as if under a later compaction, for members whose compactions differ

An answer is a checksum, or None if the member cannot be compared now: it lags behind, has another
compaction, or has not finished removing its records. Whether it lags is decided by the index of the
log, because the revision at an index is itself compared.
"""

import asyncio
import json
from collections.abc import Iterable
from typing import NamedTuple

import google_crc32c
import lmdb

from pykvd.cluster.maintenance.table_checksums import TableChecksums, read_table_checksums
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import Peers
from pykvd.common.logs import get_logger
from pykvd.store.datadir.committer import Committer
from pykvd.store.datadir.sweeper import Sweeper
from pykvd.store.mvcc.backend.contents import WRONG_CONTENT
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.errors import CorruptStoreError
from pykvd.store.mvcc.record import ID_BYTES
from pykvd.store.mvcc.store import Store

DIGEST = "digest"
SLICE = "slice"
HASH = "hash"
COMPACTION = "compaction"
TABLES = "tables"
SHARED = "shared"
#: A slice: about half a millisecond of the store's thread.
SLICE_RECORDS = 1000
SLICE_BYTES = 256 << 10
#: Seconds that a member waits to reach the index for which it is asked.
CATCH_UP_TIMEOUT_S = 2.0
#: Checksum result when the member's file is corrupt; it differs from all others.
UNREADABLE = -1
#: Checksum result when the member has applied the index but lacks the revision.
ABSENT = -2

_DAMAGE = (CorruptStoreError, *WRONG_CONTENT)
_log = get_logger("server")

Reading = int | None


def _log_refusal(error: lmdb.Error) -> None:
    """A lack of memory or readers makes a checksum unknown; UNREADABLE would raise an alarm."""
    _log.warn("cannot read the store to compare it with other members", error=str(error))


class Slice(NamedTuple):
    """Records of the file: the last one's id, how many, and their checksum."""

    last: int
    records: int
    crc: int


class Checksums:
    """Answers calls for this member's checksums, and calls others for theirs."""

    def __init__(
        self,
        local: LocalMember,
        store: Store,
        committer: Committer,
        sweeper: Sweeper,
        peers: Peers,
        *,
        replaces_itself: bool,
    ) -> None:
        """A corrupt member that `replaces_itself` is not compared: an alarm would stop writes."""
        self._local = local
        self._store = store
        self._committer = committer
        self._sweeper = sweeper
        self._unreadable = None if replaces_itself else UNREADABLE
        peers.serve(DIGEST, self._answer_digest)
        peers.serve(SLICE, self._answer_slice)
        peers.serve(HASH, self._answer_hash)
        peers.serve(COMPACTION, self._answer_compaction)
        peers.serve(TABLES, self._answer_tables)
        peers.serve(SHARED, self._answer_shared)

    # Local checksums

    def digest(self, origin: int, revisions: Iterable[int]) -> dict[str, int]:
        """Map points of the history to the running checksum there; empty if it has another origin.

        The points are the revisions that are still remembered, and the log index of the last
        commit, whose entry includes the revision reached.
        """
        digest = self._store.backend.digest
        committer = self._committer
        if digest.origin != origin:
            return {}
        found = {f"revision {revision}": digest.at(revision) for revision in revisions}
        if committer.settled_index:
            newest = digest.newest
            found[f"index {committer.settled_index}"] = newest.revision << 32 | newest.crc
        return {point: crc for point, crc in found.items() if crc is not None}

    async def read_slice(self, first: int, last: int) -> Slice | None:
        """Checksum the records from `first` to `last`; None if they cannot be read just now.

        If the file is corrupt, the slice is only the first; `slice_reading` then says so.
        """
        if not await self._settled(self._store.compact_revision):
            return None
        return await self._slice(first, last)

    async def _slice(self, first: int, last: int) -> Slice | None:
        """UNREADABLE if the file is corrupt, there or anywhere; None after a shortage."""
        backend = self._store.backend
        corrupt = Slice(first, 1, UNREADABLE)
        try:
            found = await backend.read(lambda each: _scan(each, first, last))
        except _DAMAGE:
            return corrupt
        except lmdb.Error as error:
            _log_refusal(error)
            return None
        return corrupt if backend.altered else found

    async def _settled(self, compacted: int) -> bool:
        """Whether the file has exactly the records that the compaction leaves and all applied ones.

        Later changes are committed after the next job of the store's thread.
        """
        await self._commit()
        unswept = self._sweeper.sweeping or self._store.backend.removing
        return not unswept and self._store.compact_revision == compacted

    async def _commit(self) -> None:
        """Wait until the file has everything that is applied."""
        committer = self._committer
        backend = self._store.backend
        # A flush writes and syncs even if nothing has changed. In a halted member it raises.
        if committer.settled_index != committer.reached or backend.removing or self._local.stopping:
            await committer.flush()

    async def _reach(self, index: int) -> bool:
        """Wait for a while until everything up to an index of the log is applied."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + CATCH_UP_TIMEOUT_S
        while self._committer.index < index:
            if loop.time() > deadline:
                return False
            await asyncio.sleep(self._local.config.heartbeat_interval)
        return True

    async def hash(self, index: int, revision: int, compacted: int) -> Reading:
        """HashKV at a revision under a compaction, as of an index or later."""
        if not await self._reach(index) or not await self._settled(compacted):
            return None
        return await self._hash(revision, compacted)

    async def shared_hash(self, index: int, revision: int, compacted: int) -> Reading:
        """As `hash`, also if this member has an earlier compaction; None for a corrupt file.

        HashKV leaves out the records that the given compaction would remove.
        """
        if not await self._reach(index):
            return None
        await self._commit()
        if self._store.compact_revision > compacted:
            return None
        reading = await self._hash(revision, compacted)
        return None if reading == UNREADABLE else reading

    async def tables(self, index: int) -> TableChecksums | None:
        """Summarize the file as of an index or later; None if it cannot be read just now."""
        if not await self._reach(index):
            return None
        await self._commit()
        backend = self._store.backend
        try:
            found = await backend.read(read_table_checksums)
        except _DAMAGE:
            return None  # the slices report it
        except lmdb.Error as error:
            _log_refusal(error)
            return None
        return None if backend.altered else found

    async def _hash(self, revision: int, compacted: int) -> Reading:
        store = self._store
        if store.revision < revision:
            return ABSENT
        try:
            return await store.backend.hash_revision(revision, compacted)
        except _DAMAGE:
            return self._unreadable
        except lmdb.Error as error:
            _log_refusal(error)
            return None

    def compaction(self, revision: int, compacted: int) -> Reading:
        """The hash that the compaction at a revision took."""
        taken = self._sweeper.hashes.get(revision)
        return taken.hash if taken and taken.compact_revision == compacted else None

    # Handlers of peer calls

    async def _answer_digest(self, payload: bytes) -> bytes:
        query = json.loads(payload)
        return _encode(self.digest(query["origin"], query["revisions"]))

    async def _answer_slice(self, payload: bytes) -> bytes:
        query = json.loads(payload)
        return _encode(await self.slice_reading(**query))

    async def slice_reading(self, index: int, first: int, last: int, compacted: int) -> Reading:
        """Checksum the records with these ids; compaction and index are handled as in `hash`."""
        if not await self._reach(index) or not await self._settled(compacted):
            return None
        if (found := await self._slice(first, last)) is None:
            return None
        return self._unreadable if found.crc == UNREADABLE else found.crc

    async def _answer_hash(self, payload: bytes) -> bytes:
        query = json.loads(payload)
        return _encode(await self.hash(**query))

    async def _answer_compaction(self, payload: bytes) -> bytes:
        query = json.loads(payload)
        return _encode(self.compaction(**query))

    async def _answer_tables(self, payload: bytes) -> bytes:
        query = json.loads(payload)
        found = await self.tables(query["index"])
        return _encode(found and found._asdict())

    async def _answer_shared(self, payload: bytes) -> bytes:
        query = json.loads(payload)
        return _encode(await self.shared_hash(**query))


def _scan(environment: Environment, first: int, last: int) -> Slice:
    parts: list[bytes] = []
    size = 0
    end = first
    for end, framed in environment.scan(first, last):
        parts += (end.to_bytes(ID_BYTES, "big"), framed)
        size += len(framed)
        if size >= SLICE_BYTES or len(parts) >= 2 * SLICE_RECORDS:
            break
    return Slice(end, len(parts) // 2, google_crc32c.extend(0, b"".join(parts)))


def _encode(answer: object) -> bytes:
    return json.dumps(answer).encode()

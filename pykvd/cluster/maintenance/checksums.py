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
#: A field in a `tables` call. With it the caller promises only to log a warning, and to raise no
#: alarm, if users, roles, leases or quotas differ. This release always sends it, because a member
#: of 0.15.0 gives no checksums to a caller that does not.
ONLY_WARNS = "only_warns"
#: The most records in one slice that members compare: about half a millisecond of the store's
#: thread.
SLICE_RECORDS = 1000
#: The most bytes in one slice of records that members compare.
SLICE_BYTES = 256 << 10
#: Seconds that a member waits to apply the log index at which it is asked for a checksum.
CATCH_UP_TIMEOUT_S = 2.0
#: The checksum that a member reports when its file is corrupt; it counts as different from all
#: others.
UNREADABLE = -1
#: The value that a member reports instead of a checksum if it has applied the requested Raft index,
#: yet its store lacks the revision to be hashed.
ABSENT = -2

_DAMAGE = (CorruptStoreError, *WRONG_CONTENT)
_log = get_logger("server")

Reading = int | None


def _log_refusal(error: lmdb.Error) -> None:
    """Log that a checksum is unknown because LMDB lacked memory or readers.

    Reporting UNREADABLE instead would raise an alarm.
    """
    _log.warn("cannot read the store to compare it with other members", error=str(error))


class Slice(NamedTuple):
    """Consecutive stored records that members compare: the last id, the count and the checksum."""

    last: int
    records: int
    crc: int


class MemberChecksums:
    """Computes the checksums of this member's data, for its own comparisons and the leader's."""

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
        """Set up this member's checksums, and serve the peer calls that ask for them.

        With `replaces_itself` a corrupt member reports no checksum, so as to raise no alarm. Such a
        member rejoins by itself, and an alarm would stop the cluster's writes.
        """
        self._local = local
        self._store = store
        self._committer = committer
        self._sweeper = sweeper
        self._unreadable = None if replaces_itself else UNREADABLE
        peers.serve(DIGEST, self._serve_digest)
        peers.serve(SLICE, self._serve_slice)
        peers.serve(HASH, self._serve_hash)
        peers.serve(COMPACTION, self._serve_compaction)
        peers.serve(TABLES, self._serve_tables)
        peers.serve(SHARED, self._serve_shared)

    # The methods below compute the checksums of this member's own data.

    def digest(self, origin: int, revisions: Iterable[int]) -> dict[str, int]:
        """Return the running checksum of all writes at these revisions and at the last commit.

        The result is empty if this member's checksum began at another `origin`. Revisions that are
        no longer remembered are left out. The last commit is named by its log index, and its value
        includes the revision reached.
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
        """Checksum a slice of records: UNREADABLE if the file is corrupt, None if LMDB refuses."""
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
        """Flush the store; return whether its file is compacted to exactly revision `compacted`.

        The file then has all applied records that the compaction leaves. Later changes are
        committed after the next job of the store's thread.
        """
        await self._commit()
        unswept = self._sweeper.sweeping or self._store.backend.removing
        return not unswept and self._store.compact_revision == compacted

    async def _commit(self) -> None:
        """Wait until all applied changes are committed to the store's file."""
        committer = self._committer
        backend = self._store.backend
        # Flush only if needed, because a flush syncs even if nothing has changed. On a stopping
        # member flush anyway: the flush then raises, which ends the request.
        if committer.settled_index != committer.reached or backend.removing or self._local.stopping:
            await committer.flush()

    async def _reach(self, index: int) -> bool:
        """Wait briefly until the log is applied up to `index`; return whether it is."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + CATCH_UP_TIMEOUT_S
        while self._committer.index < index:
            if loop.time() > deadline:
                return False
            await asyncio.sleep(self._local.config.heartbeat_interval)
        return True

    async def hash(self, index: int, revision: int, compacted: int) -> Reading:
        """Return HashKV at `revision` once `index` is applied; None if the compaction differs."""
        if not await self._reach(index) or not await self._settled(compacted):
            return None
        return await self._hash(revision, compacted)

    async def shared_hash(self, index: int, revision: int, compacted: int) -> Reading:
        """Return HashKV as if this member had compacted to `compacted`; None if it cannot.

        It cannot if its own compaction is later or its file is corrupt. HashKV leaves out the
        records that the given compaction would remove.
        """
        if not await self._reach(index):
            return None
        await self._commit()
        if self._store.compact_revision > compacted:
            return None
        reading = await self._hash(revision, compacted)
        return None if reading == UNREADABLE else reading

    async def tables(self, index: int) -> TableChecksums | None:
        """Return checksums of users, roles, leases and quotas once `index` is applied, or None."""
        if not await self._reach(index):
            return None
        await self._commit()
        backend = self._store.backend
        try:
            found = await backend.read(read_table_checksums)
        except _DAMAGE:
            # Report no checksum for corrupt tables: the comparison of slices reports the
            # corruption.
            return None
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
        """Return the hash that this member took when it compacted to `revision`, or None."""
        taken = self._sweeper.hashes.get(revision)
        return taken.hash if taken and taken.compact_revision == compacted else None

    # The methods below handle other members' requests for checksums.

    async def _serve_digest(self, payload: bytes) -> bytes:
        query = json.loads(payload)
        return _encode(self.digest(query["origin"], query["revisions"]))

    async def _serve_slice(self, payload: bytes) -> bytes:
        query = json.loads(payload)
        return _encode(await self.slice_reading(**query))

    async def slice_reading(self, index: int, first: int, last: int, compacted: int) -> Reading:
        """Checksum the records from `first` to `last` for the leader; None if not comparable."""
        if not await self._reach(index) or not await self._settled(compacted):
            return None
        if (found := await self._slice(first, last)) is None:
            return None
        return self._unreadable if found.crc == UNREADABLE else found.crc

    async def _serve_hash(self, payload: bytes) -> bytes:
        query = json.loads(payload)
        return _encode(await self.hash(**query))

    async def _serve_compaction(self, payload: bytes) -> bytes:
        query = json.loads(payload)
        return _encode(self.compaction(**query))

    async def _serve_tables(self, payload: bytes) -> bytes:
        query = json.loads(payload)
        found = await self.tables(query["index"])
        return _encode(found and found._asdict())

    async def _serve_shared(self, payload: bytes) -> bytes:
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


def _encode(response: object) -> bytes:
    return json.dumps(response).encode()

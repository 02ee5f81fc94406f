"""The hash of a member's records, for gRPC and the peer port."""

from pykvd.common.etcd.errors import Failure
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.datadir.committer import Committer
from pykvd.store.datadir.compaction_hashes import CompactionHashes
from pykvd.store.mvcc.store import Store


async def hash_kv(
    store: Store, committer: Committer, hashes: CompactionHashes, revision: int
) -> tuple[int, rpc.HashKVResponse]:
    """Hash the key-value records up to a revision, 0 meaning the newest.

    Returns the newest revision at that moment, for the header, and the response without one. For
    the revision of the last compactions it is the hash that they took. Raises RpcError for other
    compacted revisions and for future ones.
    """
    taken = hashes.get(revision)
    if revision and taken:
        return store.revision, rpc.HashKVResponse(
            hash=taken.hash,
            compact_revision=taken.compact_revision,
            hash_revision=taken.revision,
        )
    if revision > store.revision:
        raise Failure.FUTURE_REVISION.error()
    async with store.backend.maintenance_lock:
        while True:
            newest = store.revision
            await committer.flush()
            # Read the compacted revision only after the flush: any later compaction is committed
            # after the hash has read the store.
            compacted = store.compact_revision
            if revision or newest >= compacted:
                break
        if 0 < revision < compacted:
            raise Failure.COMPACTED.error()
        revision = revision or newest
        number = await store.backend.hash_revision(revision, compacted)
    return newest, rpc.HashKVResponse(
        hash=number, compact_revision=compacted, hash_revision=revision
    )

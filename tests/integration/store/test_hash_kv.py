"""HashKV where a revision deletes the last key: the figures are etcd 3.7.1's."""

from pathlib import Path

from pykvd.pb import rpc_pb2 as rpc
from tests.harness import methods
from tests.integration.store.serving import Client, serving


async def hashed(client: Client, revision: int = 0) -> tuple[int, int, int, int]:
    told = await client.hash_kv(revision)
    return told.hash, told.compact_revision, told.hash_revision, told.header.revision


async def test_hashkv_matches_etcd_when_a_revision_deletes_all_keys_and_recreates_a_key(
    tmp_path: Path,
) -> None:
    async with serving(tmp_path) as client:
        for key, value in ((b"a", b"1"), (b"b", b"2"), (b"a", b"3")):
            await client.put(key, value)
        await client.compact(3)
        delete = rpc.DeleteRangeRequest(key=b"\0", range_end=b"\0")
        put = rpc.PutRequest(key=b"a", value=b"4")
        ops = [rpc.RequestOp(request_delete_range=delete), rpc.RequestOp(request_put=put)]
        await client.call(methods.TXN, rpc.TxnRequest(success=ops))
        assert await hashed(client) == (4029087323, 3, 5, 5)
        await client.put(b"c", b"5")
        assert await hashed(client) == (1969790935, 3, 6, 6)
        assert await hashed(client, 5) == (4029087323, 3, 5, 6)


async def test_hashkv_matches_etcd_after_compacting_the_deletion_of_the_last_key(
    tmp_path: Path,
) -> None:
    async with serving(tmp_path) as client:
        await client.put(b"a", b"1")
        await client.put(b"b", b"2")
        await client.compact(3)
        await client.delete(b"\0", b"\0")
        assert await hashed(client) == (3044120765, 3, 4, 4)
        await client.compact(4)
        assert await hashed(client, 4) == (842926332, 3, 4, 4)
        assert await hashed(client) == (1084519789, 4, 4, 4)

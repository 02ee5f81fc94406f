"""The space quota, from the first refusal to the first write after it (etcd API: Quota)."""

from contextlib import suppress
from pathlib import Path

import grpc
import grpc.aio
import pytest

from pykvd.cluster.space import admission, freeing
from pykvd.common.etcd.quota import SHORT
from pykvd.pb import rpc_pb2 as rpc
from pykvd.server.member import Server
from pykvd.server.wiring import make_space
from pykvd.store.mvcc.backend.backend import Backend
from tests.harness import eventually, methods
from tests.integration.store.serving import Client, config, connected, refused, serving

QUOTA = 2 << 20
NO_SPACE = (grpc.StatusCode.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
VALUE = bytes(60_000)


async def fill(client: Client) -> int:
    """Put until the quota refuses; returns how many were taken."""
    for number in range(1000):
        with suppress(grpc.aio.AioRpcError):
            await client.put(b"k%04d" % number, VALUE)
            if number % 10 == 9:
                # The size is that of the last commit: let there be one.
                await client.hash_kv()
            continue
        async with refused(*NO_SPACE):
            await client.put(b"k%04d" % number, VALUE)
        return number
    pytest.fail("the quota refused nothing")


async def test_a_full_store_takes_writes_again_after_compaction_defrag_and_disarm(
    tmp_path: Path,
) -> None:
    async with serving(tmp_path, quota_backend_bytes=QUOTA, auto_disarm=False) as client:
        count = await fill(client)
        assert 10 < count < 100
        status = await client.status()
        assert status.dbSizeQuota == QUOTA

        async def is_raised() -> bool:
            return await client.alarm(rpc.AlarmRequest.GET) == [rpc.NOSPACE]

        await eventually(is_raised, "the alarm")
        member = status.header.member_id
        assert list((await client.status()).errors) == [f"memberID:{member} alarm:NOSPACE "]
        # Small puts, transactions with puts and leases are refused; the rest is not.
        async with refused(*NO_SPACE):
            await client.put(b"small")
        async with refused(*NO_SPACE):
            await client.grant(7, 60)
        assert (await client.all()).count == count
        # Deleting alone frees nothing.
        assert await client.delete(b"k", b"l") == count
        async with refused(*NO_SPACE):
            await client.put(b"small")
        await client.compact((await client.all()).header.revision)
        await client.call(methods.DEFRAGMENT)
        assert (await client.status()).dbSize < QUOTA // 4
        # The alarm outlives its cause.
        async with refused(*NO_SPACE):
            await client.put(b"small")
        assert await client.alarm(rpc.AlarmRequest.DEACTIVATE, rpc.NOSPACE, member) == [rpc.NOSPACE]
        await client.put(b"small")
        assert list((await client.status()).errors) == []


async def test_the_nospace_alarm_survives_a_restart_until_it_is_disarmed(tmp_path: Path) -> None:
    async with serving(tmp_path, quota_backend_bytes=QUOTA) as client:
        await fill(client)
    async with serving(tmp_path, quota_backend_bytes=100 << 20, auto_disarm=False) as client:
        assert await client.alarm(rpc.AlarmRequest.GET) == [rpc.NOSPACE]
        async with refused(*NO_SPACE):
            await client.put(b"small")
        member = (await client.status()).header.member_id
        await client.alarm(rpc.AlarmRequest.DEACTIVATE, rpc.NOSPACE, member)
        await client.put(b"small")


async def is_writable(client: Client) -> bool:
    """Whether no alarm is up, and a put succeeds."""
    if await client.alarm(rpc.AlarmRequest.GET):
        return False
    await client.put(b"small")
    return True


async def test_the_nospace_alarm_clears_itself_after_defrag_or_a_quota_increase(
    tmp_path: Path,
) -> None:
    async with serving(tmp_path, quota_backend_bytes=QUOTA) as client:
        await fill(client)
        await client.delete(b"k", b"l")
        await client.compact((await client.all()).header.revision)
        await client.call(methods.DEFRAGMENT)
        await eventually(lambda: is_writable(client), "the alarm to end")
        await fill(client)
    # More room is as good as a smaller store.
    async with serving(tmp_path, quota_backend_bytes=100 << 20) as client:
        await eventually(lambda: is_writable(client), "the alarm to end")


async def test_a_nospace_alarm_raised_by_a_client_is_not_cleared_automatically(
    tmp_path: Path,
) -> None:
    async with Server(config(tmp_path)) as server, connected(server) as client:
        node = server._node
        assert node
        await client.alarm(rpc.AlarmRequest.ACTIVATE, rpc.NOSPACE, node.local.member_id)
        keeper = make_space(node, QUOTA, auto_disarm=True)
        await keeper.check()
        assert await client.alarm(rpc.AlarmRequest.GET) == [rpc.NOSPACE]


async def test_auto_compaction_and_auto_defrag_recover_a_full_store_unattended(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Keys fill the store and are deleted; a first defragmentation fails."""
    defragment, failures = Backend.defragment, [OSError("no room for a copy")]

    async def failing(backend: Backend) -> None:
        if failures:
            raise failures.pop()
        await defragment(backend)

    monkeypatch.setattr(Backend, "defragment", failing)
    monkeypatch.setattr(admission, "INTERVAL", 0.1)
    monkeypatch.setattr(freeing, "PAUSE_AFTER_FAILURE", 0.0)
    retention = {"auto_compaction_retention": "200ms"}
    async with serving(tmp_path, quota_backend_bytes=QUOTA, **retention) as client:
        # Live keys, as the compactions could keep up with a slow writer that overwrites one.
        async with refused(*NO_SPACE):
            for number in range(1000):
                await client.put(b"k%04d" % number, VALUE)
        await client.delete(b"k", b"l")

        async def has_room() -> bool:
            size = (await client.status()).dbSize
            return size < SHORT * QUOTA and await is_writable(client)

        await eventually(has_room, "room")
    assert not failures


async def test_a_negative_quota_disables_the_space_limit(tmp_path: Path) -> None:
    async with serving(tmp_path, quota_backend_bytes=-1) as client:
        for number in range(50):
            await client.put(b"k%04d" % number, VALUE)
        assert await client.alarm(rpc.AlarmRequest.GET) == []


@pytest.mark.parametrize("kind", [-1, 3, 77])
async def test_an_alarm_of_an_unknown_type_survives_a_restart_and_blocks_no_writes(
    tmp_path: Path, kind: int
) -> None:
    """Enums are open: a client may send any number, and the log keeps it."""
    async with serving(tmp_path) as client:
        assert await client.alarm(rpc.AlarmRequest.ACTIVATE, kind, 1) == [kind]
    async with serving(tmp_path) as client:
        await client.put(b"k")
        assert await client.alarm(rpc.AlarmRequest.GET) == [kind]
        assert len((await client.status()).errors) == 1

"""The calls and tasks that a lock and a software transaction cost; on virtual time."""

import asyncio
from collections import Counter

import pytest

from pykvd.client.errors import SessionExpired
from tests.unit.client.virtual_runs import at_level, running


@pytest.fixture(params=["etcd", 6])
def world(request):
    return at_level(request.param)


@pytest.fixture
def calls(world):
    """Counts the unary calls by method."""
    counts = Counter()
    send = world.network.unary

    def counting(endpoint, path, *rest):
        counts[path.rpartition("/")[2]] += 1
        return send(endpoint, path, *rest)

    world.network.unary = counting
    return counts


@pytest.mark.parametrize(
    ("kind", "win", "end"), [("lock", "acquire", "release"), ("election", "campaign", "resign")]
)
def test_a_hand_over_takes_one_read(world, calls, kind, win, end):
    @running(world)
    async def _(client):
        first, second = (getattr(client, kind)("name") for _ in range(2))
        await getattr(first, win)()
        waiting = asyncio.create_task(getattr(second, win)())
        await asyncio.sleep(1)
        calls.clear()
        await getattr(first, end)()
        await waiting
        assert calls == {"LeaseRevoke": 1, "Range": 1}


@pytest.mark.parametrize("data_keys", [0, 3])
def test_a_waiter_whose_key_was_deleted_does_not_get_the_lock(world, data_keys):
    @running(world)
    async def _(client):
        async with client.lock("name") as first:
            for number in range(data_keys):
                await client.put(f"name/data{number}", "")
            waiting = asyncio.create_task(client.lock("name").acquire())
            await asyncio.sleep(1)
            newest = await client.range("name/", prefix=True, sort_by="create_revision")
            assert newest[-1].key != first.key
            await client.delete(newest[-1].key)
        with pytest.raises(SessionExpired):
            await waiting


def test_a_short_hold_of_a_lock_leaves_no_task(world):
    @running(world)
    async def _(client):
        before = asyncio.all_tasks()
        async with client.lock("name"):
            assert asyncio.all_tasks() == before


@pytest.mark.parametrize(
    ("isolation", "expected"),
    [("serializable_snapshot", {"Range": 1, "Txn": 1}), ("repeatable_reads", {"Txn": 2})],
)
def test_a_software_transaction_reads_a_single_key_by_range_unless_a_cache_could_answer(
    world, calls, isolation, expected
):
    async def add(memory):
        memory.put("n", await memory.get("n") + b"1")

    @running(world)
    async def _(client):
        await client.put("n", "1")
        calls.clear()
        await client.stm(add, isolation=isolation)
        assert calls == expected
        assert (await client.get("n")).value == b"11"

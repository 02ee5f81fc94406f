"""What idle workers cost, and that no item waits for a wake-up; on virtual time."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from pykvd.api.v3.idle_workers import PATIENCE
from pykvd.client import AsyncClient
from tests.harness import old_queues
from tests.unit.client.virtual_runs import at_level, running, take

pytestmark = pytest.mark.slow


@pytest.fixture
def world(monkeypatch):
    """A member at level 7, with workers whose polls are too rare to stand in for a wake-up."""
    monkeypatch.setattr("pykvd.client.queues.search.IDLE_PAUSE", 60.0)
    return at_level(7)


def sent_by(world, numbers, since):
    """The calls and the requests on streams that these clients have sent since a time."""
    lines = [str(text).split() for time, text in world.network.log if time >= since]
    sent = [each for each in lines if each[1:2] == ["to"] and len(each) == 3]
    sent += [each for each in lines if each[1:2] == ["at"] and each[3] == "request"]
    return [each[0] for each in sent if int(each[2].split(":")[1]) in numbers]


@asynccontextmanager
async def idle_workers(world, numbers, call="claim"):
    """Let clients with these numbers wait for one item each, in this order; gives their tasks."""
    async with AsyncExitStack() as stack:
        tasks = []
        for number in numbers:
            client = await stack.enter_async_context(AsyncClient(f"a:{number}"))
            tasks.append(asyncio.ensure_future(take(client.queue("q"), call, timeout=500)))
            await asyncio.sleep(0.2)
        await asyncio.sleep(1)
        try:
            yield tasks
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)


async def seconds_until_taken(world, tasks, count=1):
    began = world.loop.time()
    for done in list(asyncio.as_completed(tasks))[:count]:
        await done
    return world.loop.time() - began


@pytest.mark.parametrize(("level", "delayed"), [(7, 0), (7, 3), (6, 0), ("etcd", 0)])
def test_an_idle_worker_sends_few_messages(level, delayed):
    world = at_level(level)

    @running(world)
    async def _(client):
        await client.queue("q").put_many(["later"] * delayed, delay=600)
        async with idle_workers(world, [2]):
            since = world.loop.time()
            await asyncio.sleep(30)
            assert 0 < len(sent_by(world, [2], since)) <= (15 if level == 7 else 35)


@pytest.mark.quick
@pytest.mark.parametrize("call", ["get", "claim"])
@pytest.mark.parametrize("items", [1, 3])
def test_each_item_wakes_only_the_worker_that_has_waited_longest(world, call, items):
    @running(world)
    async def _(client):
        async with idle_workers(world, range(2, 10), call) as tasks:
            since = world.loop.time()
            await client.queue("q").put_many(["job"] * items)
            assert await seconds_until_taken(world, tasks[:items], items) < 2 * PATIENCE
            await asyncio.sleep(2)
            assert not sent_by(world, range(2 + items, 10), since)


def test_an_item_is_taken_soon_although_the_first_workers_to_be_woken_are_silent(world):
    @running(world)
    async def _(client):
        async with idle_workers(world, range(2, 8)) as tasks:
            world.network.frozen.update(f"a:{number}" for number in range(2, 7))
            await client.queue("q").put("job")
            assert await seconds_until_taken(world, tasks[-1:]) < 4 * PATIENCE


def test_a_write_too_long_to_search_wakes_the_idle_workers(world):
    @running(world)
    async def _(client):
        world.store._node.store.step = 4
        async with idle_workers(world, [2, 3]) as tasks:
            await client.queue("q").put_many(["job"] * 30)
            assert await seconds_until_taken(world, tasks, 2) < 1


@pytest.mark.parametrize("level", ["etcd", 7])
def test_an_item_that_is_put_and_compacted_while_a_workers_watch_is_broken_is_taken(level):
    world = at_level(level)

    @running(world)
    async def _(client):
        async with idle_workers(world, [2]) as tasks:
            world.network.cut_off.add(2)
            world.network.after(0, world.network._break_all)
            await asyncio.sleep(0.5)
            await client.queue("q").put("job")
            await client.compact((await client.put("other", "")).revision)
            world.network.cut_off.clear()
            assert await seconds_until_taken(world, tasks) < 2


@pytest.mark.parametrize("level", ["etcd", 7])
@pytest.mark.parametrize("delay", [0.1, 0.45, 7])
def test_a_delay_is_good_to_a_tenth_of_a_second_beside_an_idle_worker(level, delay):
    world = at_level(level)

    @running(world)
    async def _(client):
        await client.queue("q").put("later", delay=600)
        async with idle_workers(world, [2]) as tasks:
            began = world.loop.time()
            await client.queue("q").put("job", delay=delay)
            await asyncio.wait(tasks)
            taken = next(each for each in world.store.history if b"/run/" in each.kv.key)
            assert delay <= taken.time - began < delay + 0.1


@pytest.mark.parametrize("cause", ["a dead worker", "an old item"])
def test_a_member_wakes_a_worker_for(world, cause):
    @running(world)
    async def _(client):
        await client.queue("q").put("job")
        await client.queue("q").claim().__aenter__()
        async with idle_workers(world, [2]) as tasks:
            if cause == "an old item":
                await client.put(old_queues.item_key(b"q"), "old")
            else:
                await client.delete("q#/worker/", prefix=True)
            assert await seconds_until_taken(world, tasks) < 3 * PATIENCE

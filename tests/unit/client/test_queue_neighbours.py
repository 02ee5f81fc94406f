"""A queue spares nested queues and locks, and honours its other spellings; on virtual time."""

import asyncio
from contextlib import suppress

import pytest

from pykvd.client import errors
from tests.unit.client.virtual_runs import at_level, running, take, work

pytestmark = pytest.mark.filterwarnings("ignore:the queue .* skips")
CALLS = pytest.mark.parametrize("call", ["get", "claim"])


@pytest.fixture(params=["etcd", 5, 6])
def world(request):
    return at_level(request.param)


async def drain(queue, call):
    taken = []
    with suppress(errors.QueueEmpty):
        while True:
            taken.append(await take(queue, call, blocking=False))
    return taken


@CALLS
@pytest.mark.parametrize("outer_puts", [False, True])
def test_items_that_are_delayed_or_claimed_under_another_spelling_are_passed(
    world, call, outer_puts
):
    @running(world)
    async def _(client):
        spellings = [client.queue("/shop/q"), client.namespace("/shop/").queue("q")]
        producer, worker = spellings if outer_puts else spellings[::-1]
        await producer.put_many(["later"] * 20, delay=60)
        await producer.put_many(["claimed", "free"])
        async with producer.claim():
            assert await worker.counts() == (1, 1, 20, 0)
            assert await drain(worker, call) == [b"free"]
        began, writes = world.scheduler.now, world.store.writes
        assert await take(worker, call, timeout=100) == b"later"
        assert world.scheduler.now - began > 55
        assert world.store.writes - writes < 10  # it has not tried again and again


@CALLS
def test_a_waiting_worker_does_not_get_an_item_that_another_spelling_delays(world, call):
    @running(world)
    async def _(client):
        worker = asyncio.ensure_future(take(client.queue("shop/q"), call, timeout=30))
        await asyncio.sleep(2)
        await client.namespace("shop/").queue("q").put("later", delay=600)
        with pytest.raises(errors.QueueEmpty):
            await worker


@CALLS
def test_a_worker_skips_a_nested_queue_even_behind_a_backlog_and_warns_once(world, call):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        await queue.put_many(["own"] * 20)
        keys = await client.queue("q/dead").put_many(["dead"] * 20)
        await queue.put_many(["own"] * 20)
        with pytest.warns(RuntimeWarning, match=f"skips {keys[0].decode()!r}") as seen:
            assert await drain(queue, call) == [b"own"] * 40
        assert (len(seen), world.store.keys(b"")) == (1, keys)


@CALLS
def test_keys_that_a_program_has_named_and_priorities_stay_items(world, call):
    @running(world)
    async def _(client):
        names = "dead/doc", "2027/1234567890123456789", "10001/7", "https://example.org/a"
        await client.put_many({f"q/{name}": "named" for name in names})
        await client.priority_queue("q").put("urgent", 10001)
        assert await client.queue("q").counts() == (5, 0, 0, 0)
        assert len(await drain(client.queue("q"), call)) == 5


def test_clear_counts_and_failed_leave_out_all_keys_of_nested_queues(world):
    async def fill(queue, *priority):
        await queue.put_many(["fails", "retried", "waits"], *priority)
        await queue.put("later", *priority, delay=600)
        await work(queue, fails=True, attempts=1)
        await work(queue, fails=True, attempts=5, retry_delay=600)

    @running(world)
    async def _(client):
        nested = [client.queue(f"q/{name}") for name in ("0", "17", "10001", "dead/letters")]
        for each in [*nested, client.namespace("q/").queue("inner")]:
            await fill(each)
        await fill(client.priority_queue("q/high"), 7)
        kept = world.store.keys(b"")
        await fill(queue := client.queue("q"))
        await client.put("q/dead/named", "")
        assert await queue.counts() == (2, 0, 2, 1)
        assert [len(await queue.failed(limit=limit)) for limit in (0, 1)] == [1, 1]
        with pytest.raises(ValueError, match="not a failed item of this queue"):
            await queue.put_back(*await nested[0].failed())
        assert await queue.clear() == 5
        assert world.store.keys(b"") == kept


def test_clear_spares_more_nested_queues_than_one_transaction_can_name():
    @running(world := at_level(6))
    async def _(client):
        kept = sorted([await client.queue(f"q/t{number}").put("") for number in range(40)])
        await client.put_many({f"q/t{number}x": "" for number in range(40)})
        assert await client.queue("q").clear() == 40
        assert world.store.keys(b"") == kept


@CALLS
def test_a_delay_of_a_deleted_item_does_not_hide_the_next_item_of_that_key(world, call):
    @running(world)
    async def _(client):
        key = await client.queue("q").put("old", delay=600)
        await client.delete(key)
        await client.put(key, "new")
        assert await drain(client.queue("q"), call) == [b"new"]


def test_at_level_6_get_honours_a_delay_that_its_user_may_not_read():
    @running(world := at_level(6))
    async def _(client):
        await client.queue("shop/q").put("later", delay=600)
        await client.queue("shop/q").put("now")
        for name in ("root", "app"):
            await client.auth.add_role(name)
            await client.auth.add_user(name, "secret")
            await client.auth.grant_role(name, name)
        await client.auth.grant_permission("app", "readwrite", "shop/", "shop0")
        await client.auth.enable()
        async with world.client(2, user="app", password="secret") as app:
            assert await app.queue("shop/q").get() == b"now"
            writes = world.store.writes
            with pytest.raises(errors.QueueEmpty):
                await app.queue("shop/q").get(timeout=30)
            assert world.store.writes - writes <= 1

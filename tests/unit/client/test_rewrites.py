"""A write to a claimed item is the job's progress, or a new job; on virtual time."""

import asyncio
from contextlib import suppress
from itertools import count

import pytest

from pykvd.client import QueueEmpty, Unavailable, nested, put
from tests.unit.client.simulated.network import Faults
from tests.unit.client.virtual_runs import at_level, fill, running, work

KEY = "q/doc"


@pytest.fixture(params=[pytest.param("etcd", marks=pytest.mark.slow), 6])
def world(request):
    return at_level(request.param)


@pytest.fixture(autouse=True)
def _no_other_warning(recwarn):
    yield
    assert [str(each.message) for each in recwarn] == []


def lose_responses(world):
    world.network.faults = Faults(answer_lost=1)
    world.network.after(0.5, lambda: setattr(world.network, "faults", Faults()))


def next_job(world, block, **options):
    """What a worker gets after `block` has run on an item, and as which attempt."""
    jobs = []

    @running(world)
    async def _(client):
        async with world.client(2) as producer:
            await producer.put(KEY, "1")
            claim = client.queue("q").claim(on_lost="raise", **options)
            with suppress(ZeroDivisionError):
                async with claim:
                    await block(client, producer, claim)
        with suppress(QueueEmpty):
            jobs.append(await work(client.queue("q"), blocking=False, **options))
        assert not world.store.keys(b"")

    return jobs[0] if jobs else None


@pytest.mark.parametrize("ending", ["succeeds", "fails", "gives back"])
@pytest.mark.parametrize(
    "options",
    [
        {"attempts": 1},
        pytest.param({}, marks=pytest.mark.slow),
        pytest.param({"attempts": 3, "retry_delay": 600}, marks=pytest.mark.slow),
    ],
    ids=str,
)
def test_job_queue_redelivers_an_item_that_a_producer_overwrote_while_a_worker_held_it(
    world, ending, options
):
    async def block(_, producer, claim):
        await producer.put(KEY, "2")
        if ending == "gives back":
            await claim.give_back()
        if ending == "fails":
            raise ZeroDivisionError

    assert next_job(world, block, **options) == (b"2", 1)


@pytest.mark.parametrize(("on_rewrite", "job"), [("deliver", (b"2", 1)), ("progress", None)])
def test_job_queue_on_rewrite_option_decides_redelivery_whoever_overwrote_the_item_mid_job(
    world, on_rewrite, job
):
    async def block(worker, producer, _):
        await (worker if on_rewrite == "deliver" else producer).put(KEY, "2")

    assert next_job(world, block, on_rewrite=on_rewrite) == job


async def run_jobs(world, writer, endings, kind="queue", **options):
    """The value and attempt of each claim, all by new clients, while `writer` writes the item."""
    jobs = []
    for number, ending in enumerate(endings, 1):
        async with world.client(2) as worker:
            claim = getattr(worker, kind)("q").claim(blocking=False, **options)
            with suppress(QueueEmpty, ZeroDivisionError):
                async with claim as value:
                    jobs.append((int(value), claim.attempt))
                    await writer.put(claim.key, str(number))
                    if ending == "gives back":
                        await claim.give_back()
                    if ending == "fails":
                        raise ZeroDivisionError
    return jobs


@pytest.mark.parametrize("is_named", [False, True])
def test_the_tenth_redelivery_in_a_row_raises_and_sets_the_last_value_aside(world, is_named):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        await (client.put(KEY, "0") if is_named else queue.put("0"))
        assert await run_jobs(world, client, ["succeeds"] * 9) == [(n, 1) for n in range(9)]
        await work(queue, fails=True)  # a claim without a new job ends the row
        assert len(await run_jobs(world, client, ["succeeds", "fails", "gives back"] * 3)) == 9
        with pytest.raises(RuntimeError, match=r'10 claims in a row.*on_rewrite="deliver"'):
            await run_jobs(world, client, ["succeeds"])
        (failed,) = await queue.failed()
        assert (failed.value, [failed.key]) == (b"1", world.store.keys(b""))


OWN_PUTS = {
    "put": lambda db: db.put(KEY, "2"),
    "namespace": lambda db: db.namespace("q/").put("doc", "2"),
    "nested": lambda db: db.txn().then(nested(db.txn().then(put(KEY, "2")))).commit(),
    "subtask": lambda db: asyncio.ensure_future(db.put(KEY, "2", ttl=5)),
}


@pytest.mark.parametrize("how", OWN_PUTS)
def test_a_blocks_own_put_raises_and_sets_the_item_aside_even_if_the_block_catches_it(world, how):
    async def job(client):
        async with client.queue("q").claim():
            with pytest.raises(RuntimeError, match=r"claim\.progress"):
                await OWN_PUTS[how](client)

    @running(world)
    async def _(client):
        await client.put(KEY, "1")
        with pytest.raises(RuntimeError, match="set aside"):
            await job(client)
        assert [each.value for each in await client.queue("q").failed()] == [b"1"]
        assert not await client.get(KEY)
        await client.put(KEY, "3")


def test_a_put_of_another_task_that_shares_the_workers_client_is_a_new_job(world):
    @running(world)
    async def _(client):
        async def save():
            await asyncio.sleep(1)
            await client.put(KEY, "2")

        await client.put_many({"q/a": "first", KEY: "1"})
        async with client.queue("q").claim():
            saving = asyncio.create_task(save())  # it outlives the block that has started it
        async with client.queue("q").claim():
            await saving
        assert await work(client.queue("q")) == (b"2", 1)


@pytest.mark.parametrize("on_rewrite", ["auto", "deliver", "progress"])
@pytest.mark.parametrize("attempts", [None, 3])
def test_progress_keeps_the_attempts_and_is_deleted_with_the_job(world, on_rewrite, attempts):
    async def block(_, __, claim):
        assert all(await asyncio.gather(claim.progress("50%"), claim.progress("50%")))
        raise ZeroDivisionError

    assert next_job(world, block, on_rewrite=on_rewrite, attempts=attempts) == (b"50%", 2)


def test_progress_whose_response_is_lost_is_no_new_job(world):
    async def block(_, __, claim):
        world.network.faults = Faults(answer_lost=1)
        with pytest.raises(Unavailable):
            await claim.progress("50%")
        world.network.faults = Faults()

    assert next_job(world, block) is None


def test_progress_does_not_overwrite_a_new_job(world):
    async def block(_, producer, claim):
        assert await claim.progress("10%")
        await producer.put(KEY, "2")
        assert not await claim.progress("50%")

    assert next_job(world, block) == (b"2", 1)


def test_progress_keeps_the_items_lease_and_does_not_revive_a_cancelled_item(world):
    @running(world)
    async def _(client):
        await client.put(KEY, "1", ttl=600)
        async with (claim := client.queue("q").claim(on_lost="ignore")):
            assert await claim.progress("10%")
            assert await client.ttl(KEY)
            await client.queue("q").cancel(KEY)
            assert not await claim.progress("50%")
        with pytest.raises(RuntimeError, match="no item"):
            await claim.progress("100%")
        assert not world.store.keys(b"")


def test_job_queue_with_on_rewrite_deliver_redelivers_an_overwritten_item_without_limit(world):
    @running(world)
    async def _(client):
        key = await client.queue("q").put("0")
        jobs = await run_jobs(world, client, ["succeeds"] * 11, on_rewrite="deliver")
        assert (len(jobs), world.store.keys(b"")) == (11, [key])


@pytest.mark.parametrize("removal", ["cancel", "delete"])
def test_job_queue_deletes_the_redelivery_counter_of_a_cancelled_or_deleted_item(world, removal):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        key = await queue.put("0")
        await run_jobs(world, client, ["succeeds"])
        assert world.store.keys(b"__claims/q/repeats/")
        if removal == "cancel":
            await queue.cancel(key)
        else:
            await client.delete(key)
            with pytest.raises(QueueEmpty):
                await work(queue, timeout=10)
        assert not world.store.keys(b"")


def test_job_queue_item_inherits_no_redelivery_count_from_a_deleted_item_with_the_same_key(world):
    @running(world)
    async def _(client):
        key = await client.queue("q").put("0")
        await run_jobs(world, client, ["succeeds"])
        await client.delete(key)
        await client.put(key, "0")
        await run_jobs(world, client, ["succeeds"])
        assert await work(client.queue("q"), blocking=False) == (b"1", 1)


@pytest.mark.parametrize("request_number", [1, 2])
def test_job_queue_redelivers_an_item_updated_mid_job_even_if_finishing_loses_a_response(
    world, monkeypatch, request_number
):
    async def block(worker, producer, _):
        await producer.put(KEY, "2")
        call, numbers = worker._engine.call, count(1)

        def lossy_call(method, *arguments, **options):
            if method.path.endswith("/Txn") and next(numbers) == request_number:
                lose_responses(world)
            return call(method, *arguments, **options)

        monkeypatch.setattr(worker._engine, "call", lossy_call)

    assert next_job(world, block) == (b"2", 1)


def test_job_queue_limits_redelivery_of_an_overwritten_item_even_at_a_full_quota():
    @running(world := at_level(6))
    async def _(client):
        assert await fill(client, lambda _: client.queue("q").put("0"), max_keys=1) == 1
        with pytest.raises(RuntimeError, match="10 claims in a row"):
            await run_jobs(world, client, ["succeeds"] * 10)


def test_job_queue_worker_that_lost_its_claim_does_not_delete_a_producers_new_value(world):
    @running(world)
    async def _(client):
        await client.put(KEY, "1")
        async with world.client(2) as producer, client.queue("q").claim(on_lost="ignore"):
            await producer.delete("__claims/", prefix=True)
            await producer.put(KEY, "2")
        assert await client.get_text(KEY) == "2"


@pytest.mark.parametrize("on_rewrite", ["auto", "deliver"])
def test_an_item_overwritten_between_two_attempts_restarts_at_attempt_1(world, on_rewrite):
    @running(world)
    async def _(client):
        await client.put(KEY, "1")
        await work(client.queue("q"), fails=True, attempts=2)
        await client.put(KEY, "2")
        assert await work(client.queue("q"), attempts=2, on_rewrite=on_rewrite) == (b"2", 1)


@pytest.mark.slow
@pytest.mark.parametrize("attempts", [None, 1])
def test_job_queue_delivers_the_last_value_of_each_key_under_concurrent_overwrites(world, attempts):
    last, delivered = {}, set()

    async def run_worker(client):
        with suppress(QueueEmpty):
            while True:
                claim = client.queue("q").claim(timeout=20, attempts=attempts)
                with suppress(ZeroDivisionError):
                    async with claim as value:
                        delivered.add(value)
                        if world.rng.random() < 0.5:
                            await claim.progress("50%")
                        if world.rng.random() < 0.2:
                            raise ZeroDivisionError

    async def scenario(client):
        world.network.faults = Faults(latency=0.05)
        workers = asyncio.gather(*(run_worker(client) for _ in range(3)))
        async with world.client(2) as producer:
            for number in range(300):
                key = f"q/doc-{number // 3}"
                last[key] = b"%d" % number
                await producer.put(key, last[key])
                await asyncio.sleep(world.rng.uniform(0, 0.3))
        await workers

    running(world)(scenario)
    assert delivered >= set(last.values())

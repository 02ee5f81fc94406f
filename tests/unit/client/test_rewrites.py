"""A write to a claimed item is the job's progress, or a new job; on virtual time."""

import asyncio
from contextlib import contextmanager, nullcontext, suppress
from itertools import count

import pytest

from pykvd.client import QueueEmpty, Unavailable, nested, put, version
from tests.unit.client.simulated.network import Faults
from tests.unit.client.virtual_runs import at_level, fill, running, work

KEY = "q/doc"
DISCARDED = 'discarded.*on_rewrite="progress".*"deliver"'
WRITTEN_AGAIN = 'taken for progress.*on_rewrite="progress".*"deliver"'


@pytest.fixture(params=[pytest.param("etcd", marks=pytest.mark.slow), 5])
def world(request):
    return at_level(request.param)


@pytest.fixture(autouse=True)
def _no_other_warning(recwarn):
    yield
    assert [str(each.message) for each in recwarn] == []


@contextmanager
def one_warning(text):
    with pytest.warns(RuntimeWarning, match=text) as seen:
        yield
    assert len(seen) == 1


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


@pytest.mark.parametrize(("writers", "value"), [("wp", b"p1"), ("pw", b"p0"), ("pwpww", b"p2")])
def test_job_queue_delivers_a_producers_update_although_the_worker_also_overwrote_the_item(
    world, writers, value
):
    async def block(worker, producer, _):
        for number, writer in enumerate(writers):
            await (worker if writer == "w" else producer).put(KEY, f"{writer}{number}")

    with one_warning(DISCARDED) if writers.endswith("w") else nullcontext():
        assert next_job(world, block) == (value, 1)


def test_job_queue_delivers_an_item_recreated_mid_job_although_the_worker_overwrote_it(world):
    async def block(worker, producer, _):
        await worker.put(KEY, "10%")
        await producer.delete(KEY)
        await producer.put(KEY, "2")
        await worker.put(KEY, "50%")

    with one_warning(DISCARDED):
        assert next_job(world, block) == (b"2", 1)


@pytest.mark.parametrize("job", [None, (b"2", 1)])
def test_job_queue_does_not_redeliver_a_workers_own_write_after_a_producer_refreshes_its_ttl(
    world, job
):
    async def block(worker, producer, _):
        if job:
            await producer.put(KEY, "2")
        await worker.put(KEY, "50%")
        await producer.touch(KEY, 600)

    with one_warning(DISCARDED):
        assert next_job(world, block) == job


@pytest.mark.parametrize("expiry", ["none", "lease", "ttl"])
def test_job_queue_restores_a_producers_update_with_its_ttl_after_the_worker_overwrote_it(
    world, expiry
):
    async def scenario(client):
        await client.put(KEY, "1")
        async with world.client(2) as producer, client.queue("q").claim():
            lease = await producer.lease(600) if expiry == "lease" else None
            await producer.put(KEY, "2", lease=lease, ttl=600 if expiry == "ttl" else None)
            await client.put(KEY, "50%", ttl=5)
        assert await client.get_text(KEY) == "2"
        assert await client.ttl(KEY) > 500
        assert not lease or (await client.get(KEY)).lease == lease.id

    with one_warning(DISCARDED):
        running(world)(scenario)


def test_job_queue_warns_if_a_worker_overwrote_a_producers_update_that_was_then_compacted(world):
    async def block(worker, producer, _):
        await producer.put(KEY, "2")
        await worker.compact((await worker.put(KEY, "50%")).revision)

    with pytest.warns(RuntimeWarning, match="may have overwritten"):
        assert next_job(world, block) == (b"50%", 1)


def test_job_queue_does_not_redeliver_an_item_after_any_kind_of_write_by_its_own_worker(world):
    async def block(worker, _, claim):
        await worker.increment(KEY)
        await worker.compare_and_swap(KEY, "2", "3")
        await worker.put_many({KEY: "4"})
        await worker.touch(KEY, 600)
        await worker.namespace("q/").put("doc", "5")
        inner = worker.txn().when(version(KEY) == 0).otherwise(put(KEY, "6"))
        await worker.txn().when(claim.held()).then(nested(inner)).commit()

    with one_warning(DISCARDED):
        assert next_job(world, block) is None


def test_job_queue_delivers_a_producers_update_after_the_workers_compare_and_swap_failed(world):
    async def block(worker, producer, _):
        await producer.put(KEY, "2")
        assert not await worker.compare_and_swap(KEY, "1", "2")

    assert next_job(world, block) == (b"2", 1)


def test_job_queue_does_not_redeliver_an_item_after_its_workers_put_lost_its_response(world):
    async def block(worker, _, __):
        world.network.faults = Faults(answer_lost=1)
        with pytest.raises(Unavailable):
            await worker.put(KEY, "50%", timeout=1)
        world.network.faults = Faults()
        assert await worker.get_text(KEY) == "50%"
        await worker.put(KEY, "90%")

    with one_warning(DISCARDED):
        assert next_job(world, block) is None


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


@pytest.mark.parametrize(("kind", "priority"), [("queue", ()), ("priority_queue", (7,))])
def test_job_queue_redelivers_an_auto_keyed_item_only_once_if_overwritten_during_every_job(
    world, kind, priority
):
    @running(world)
    async def _(client):
        await getattr(client, kind)("q").put("0", *priority)
        assert await run_jobs(world, client, ["succeeds"], kind) == [(0, 1)]
        with one_warning(WRITTEN_AGAIN):
            assert await run_jobs(world, client, ["succeeds"], kind) == [(1, 1)]
        assert not world.store.keys(b"")


def test_job_queue_resets_an_items_attempts_only_once_if_another_client_keeps_overwriting_it(world):
    @running(world)
    async def _(client):
        await client.queue("q").put("0")
        with pytest.warns(RuntimeWarning, match=WRITTEN_AGAIN):
            jobs = await run_jobs(
                world, client, ["fails", "gives back", *["fails"] * 3], attempts=3
            )
        assert jobs == [(0, 1), (1, 1), (2, 1), (3, 2), (4, 3)]
        (failed,) = await client.queue("q").failed()
        assert (failed.value, [failed.key]) == (b"5", world.store.keys(b""))


def test_job_queue_redelivers_an_item_overwritten_mid_job_even_if_it_was_also_edited_before(world):
    @running(world)
    async def _(client):
        await client.put(key := await client.queue("q").put("edited"), "0")
        await run_jobs(world, client, ["succeeds"])
        async with client.queue("q").claim(blocking=False) as value:
            await client.put(key, "50%")
        assert (value, world.store.keys(b"")) == (b"1", [])


def test_job_queue_with_on_rewrite_deliver_redelivers_an_overwritten_item_without_limit(world):
    @running(world)
    async def _(client):
        key = await client.queue("q").put("0")
        jobs = await run_jobs(world, client, ["succeeds"] * 11, on_rewrite="deliver")
        assert (len(jobs), world.store.keys(b"")) == (11, [key])


@pytest.mark.parametrize("key", [KEY, "q/1541815603606036480"])
def test_job_queue_warns_when_a_user_keyed_item_is_overwritten_during_ten_jobs_in_a_row(world, key):
    @running(world)
    async def _(client):
        await client.put(key, "0")
        assert len(await run_jobs(world, client, ["succeeds"] * 9, attempts=3)) == 9
        with one_warning('again and again.*on_rewrite="progress"'):
            await run_jobs(world, client, ["succeeds"], attempts=3)
        assert await work(client.queue("q")) == (b"1", 1)
        assert not world.store.keys(b"")


def test_job_queue_warns_if_a_worker_keeps_overwriting_its_item_through_a_second_client(world):
    @running(world)
    async def _(client):
        async def run_jobs(values):
            for value in values:
                async with client.queue("q").claim(attempts=3):
                    await other.put(KEY, value)

        await client.put(KEY, "job")
        async with world.client(2) as other:
            with pytest.warns(RuntimeWarning, match='on_rewrite="progress"'):
                await run_jobs(["100%"] * 11)


@pytest.mark.parametrize("removal", ["cancel", "delete"])
def test_job_queue_deletes_the_redelivery_counter_of_a_cancelled_or_deleted_item(world, removal):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        key = await queue.put("0")
        await run_jobs(world, client, ["succeeds"])
        await work(queue, fails=True, retry_delay=5)
        assert not await run_jobs(world, client, ["succeeds"])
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
    @running(world := at_level(5))
    async def _(client):
        assert await fill(client, lambda _: client.queue("q").put("0"), max_keys=1) == 1
        with one_warning(WRITTEN_AGAIN):
            assert len(await run_jobs(world, client, ["succeeds"] * 3)) == 2


@pytest.mark.parametrize("value", ["draft", "final"])
@pytest.mark.parametrize("is_lost", [False, True])
def test_job_queue_warns_only_once_of_discarding_workers_writes_to_items_of_finished_jobs(
    world, value, is_lost
):
    @running(world)
    async def _(client):
        with one_warning(f"'q/a'.*{DISCARDED}"):
            for key in ("q/a", "q/b"):
                await client.put(key, "draft")
                async with client.queue("q").claim(on_lost="ignore"):
                    await client.put(key, value)
                    if is_lost:
                        await client.delete("__claims/", prefix=True)
        assert not world.store.keys(b"")


def test_job_queue_warns_of_discarding_a_workers_write_to_its_item_despite_lost_responses(world):
    async def block(worker, _, __):
        await worker.put(KEY, "2")
        lose_responses(world)

    with one_warning(DISCARDED):
        assert next_job(world, block) is None


@pytest.mark.parametrize(
    ("on_rewrite", "ending", "job"),
    [("auto", "fails", (b"2", 2)), ("auto", "deletes", None), ("progress", "succeeds", None)],
)
def test_job_queue_gives_no_warning_if_a_workers_write_to_its_item_is_kept_or_meant_to_go(
    world, on_rewrite, ending, job
):
    async def block(worker, _, __):
        await worker.put(KEY, "2")
        if ending == "deletes":
            await worker.delete(KEY)
        if ending == "fails":
            raise ZeroDivisionError

    assert next_job(world, block, on_rewrite=on_rewrite) == job


def test_job_queue_worker_that_lost_its_claim_does_not_delete_a_producers_new_value(world):
    @running(world)
    async def _(client):
        await client.put(KEY, "1")
        async with world.client(2) as producer, client.queue("q").claim(on_lost="ignore"):
            await producer.delete("__claims/", prefix=True)
            await producer.put(KEY, "2")
        assert await client.get_text(KEY) == "2"


def test_job_queue_with_on_rewrite_deliver_restarts_an_overwritten_item_at_attempt_1(world):
    @running(world)
    async def _(client):
        await client.put(KEY, "1")
        await work(client.queue("q"), fails=True, attempts=2)
        await client.put(KEY, "2")
        assert await work(client.queue("q"), attempts=2, on_rewrite="deliver") == (b"2", 1)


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
                            await client.put(claim.key, "50%")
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

    with one_warning(DISCARDED):
        running(world)(scenario)
    assert delivered >= set(last.values())

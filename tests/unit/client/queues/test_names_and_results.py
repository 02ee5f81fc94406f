"""One job for each name, and what handlers return; on virtual time."""

import asyncio

import pytest

from pykvd.client import JobFailed, JobNotFound
from tests.harness import eventually
from tests.unit.client.virtual_runs import running, work

pytestmark = pytest.mark.slow


@pytest.mark.quick
@pytest.mark.parametrize("first_delay", [0, 600])
@pytest.mark.parametrize("delay", [0, 5])
def test_a_put_replaces_the_value_delay_and_attempts_of_the_job_with_its_name(
    world, first_delay, delay
):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        key = await queue.put("draft", name="docs/7")
        await work(queue, fails=True, attempts=3, retry_delay=first_delay)
        assert await queue.put("final", name="docs/7", delay=delay) == key
        assert await queue.counts() == (not delay, 0, bool(delay), 0)
        assert await work(queue, attempts=3) == (b"final", 1)
        assert delay <= world.loop.time() < delay + 2
        assert not world.store.keys(b"")


def test_concurrent_puts_of_a_name_make_one_job(world):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        keys = await asyncio.gather(*(queue.put("", name="doc", delay=n % 2) for n in range(8)))
        assert (len(set(keys)), sum(await queue.counts())) == (1, 1)


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("delay", [0, 2])
def test_a_name_that_is_put_during_each_run_runs_again_each_time_and_never_twice_at_once(
    world, fails, delay
):
    seen = []

    @running(world)
    async def _(client):
        async def handler(job):
            seen.append((job.name, int(job.value), job.attempt, world.loop.time()))
            if int(job.value) == 12:
                return stop.set()
            for value in ("replaced", str(int(job.value) + 1)):
                await queue.put(value, name="doc", delay=delay)
            assert not await job.progress("lost")
            await asyncio.sleep(1)
            return 1 / (not fails)

        queue, stop = client.queue("q"), asyncio.Event()
        await queue.put("0", name="doc")
        await queue.work(handler, concurrency=4, attempts=1, stop=stop)
        assert not world.store.keys(b"")

    assert [each[:3] for each in seen] == [(b"doc", number, 1) for number in range(13)]
    assert seen[-1][3] > 12 * max(delay, 1)


def test_a_worker_that_has_lost_its_job_does_not_delete_a_newer_value_of_its_name(world):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        await queue.put("old", name="doc")
        async with queue.claim(on_lost="ignore", attempts=1):
            await queue.put("new", name="doc")
            await client.delete("q#/worker/", prefix=True)
            await asyncio.sleep(1)
            async with (other := queue.claim(attempts=1)):
                await other.give_back()
        assert await work(queue, attempts=1) == (b"new", 1)


@pytest.mark.parametrize("way", ["cancel", "delete"])
def test_the_name_of_a_removed_job_is_free(world, way):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        key = await queue.put("old", name="doc")
        await (queue.cancel(key) if way == "cancel" else client.delete(key))
        assert await queue.put("new", name="doc") != key
        assert await work(queue) == (b"new", 1)
        assert not world.store.keys(b"")


def test_a_plain_put_to_a_running_jobs_key_is_no_new_job(world):
    @running(world)
    async def _(client):
        await client.queue("q").put("a", name="doc")
        await client.queue("q").work(lambda job: client.put(job.key, "b"), burst=True)
        assert not world.store.keys(b"")


@pytest.mark.quick
def test_a_result_is_stored_by_the_write_that_finishes_its_job_and_expires(world):
    returned = [b"\xff", "text", "", None]

    @running(world)
    async def _(client):
        queue = client.queue("q")
        keys = await queue.put_many(map(str, range(4)))
        with pytest.raises(TimeoutError, match="not finished in time"):
            await queue.result(keys[0], timeout=1)
        waiting = asyncio.gather(*map(queue.result, keys))
        await queue.work(
            lambda job: returned[int(job.value)], result_ttl=5, burst=True, concurrency=4
        )
        assert await waiting == returned
        history = world.store.history
        ends = {history.end_of(kv) for kv in history.at(2, b"q#/job/")}
        assert {kv.mod_revision for kv in history.now()} == ends
        await eventually(lambda: not world.store.keys(b"q#/result/"), "the results' end", 8)
        with pytest.raises(JobNotFound):
            await queue.result(keys[0])
        assert not world.store.keys(b"")


@pytest.mark.parametrize(
    ("returned", "text"),
    [(7, "expected bytes, str or None"), ("x" * 7000, "above the limit")],
    ids=["type", "size"],
)
def test_a_result_that_cannot_be_stored_fails_only_its_job(world, returned, text):
    @running(world)
    async def _(client):
        client._engine._max_request_bytes = 6000
        queue = client.queue("q")
        bad, *good = await queue.put_many(["bad"] + ["good"] * 5)
        waiting = asyncio.ensure_future(queue.result(bad))

        def handler(job):
            return returned if job.value == b"bad" else "y" * 3000

        await queue.work(handler, result_ttl=60, attempts=1, concurrency=6, burst=True)
        with pytest.raises(JobFailed, match=text) as raised:
            await waiting
        assert raised.value.dead_letter.value == b"bad"
        assert {await queue.result(key) for key in good} == {"y" * 3000}


def test_result_says_so_when_the_job_is_cancelled_or_its_worker_keeps_no_results(world):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        keys = await queue.put_many(["cancelled", "done"])
        waiting = asyncio.gather(*map(queue.result, keys), return_exceptions=True)
        await queue.cancel(keys[0])
        await queue.work(lambda _: "unused", burst=True)
        assert [*map(type, await waiting)] == [JobNotFound] * 2
        with pytest.raises(ValueError, match="not a job of this queue"):
            await queue.result("other")

"""No job gets stuck after tools that know nothing of queues have changed its keys."""

import asyncio

import pytest

from pykvd.client import errors
from tests.harness import eventually
from tests.unit.client.virtual_runs import running, until_counts, work

pytestmark = pytest.mark.slow


async def drain(queue, seconds=30):
    """Return the values and names that a worker gets in this time."""
    seen = []
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(queue.work(lambda job: seen.append((job.value, job.name))), seconds)
    return sorted(seen, key=lambda each: each[0])


async def fill(queue):
    """Put one job into each state; return the claim of the one that runs."""
    await queue.put("running")
    await (claim := queue.claim(on_lost="ignore")).__aenter__()
    await queue.put("delayed", delay=20)
    await queue.put("ready", name="doc")
    return claim


ALL = [(b"delayed", None), (b"ready", b"doc"), (b"running", None)]


def test_a_copy_without_leases_as_import_and_make_mirror_write_it_is_worked_off(world):
    @running(world)
    async def _(client):
        await fill(client.queue("q"))
        await client.put_many({b"copy" + kv.key[1:]: kv.value for kv in world.store.history.now()})
        assert await client.queue("copy").counts() == (2, 0, 1, 0)
        assert await drain(client.queue("copy")) == ALL
        assert not world.store.keys(b"copy")


@pytest.mark.parametrize("tool", ["undo", "revert"])
def test_a_deleted_queue_comes_back_with_its_delays(world, tool):
    @running(world)
    async def _(client):
        claim = await fill(client.queue("q"))
        deleted = await client.delete("q#/", prefix=True)
        await claim.__aexit__(None, None, None)
        if tool == "undo":
            await client.undo("q#/", prefix=True)
        else:
            await client.revert("q#/", revision=deleted.revision - 1)
        assert await drain(client.queue("q"), 5) == ALL[1:]
        assert await drain(client.queue("q")) == ALL[:1]


@pytest.mark.parametrize("folder", ["ready", "due", "run"])
def test_a_job_without_a_marker_gets_one_with_its_name_and_delay(world, folder):
    @running(world)
    async def _(client):
        await fill(client.queue("q"))
        await client.delete(f"q#/{folder}/", prefix=True)
        await client.delete("q#/worker/", prefix=True)
        assert sum(await client.queue("q").counts()) == 3
        first, second = await asyncio.gather(*(drain(client.queue("q"), 5) for _ in range(2)))
        assert sorted(first + second) == ALL[1:]
        assert await drain(client.queue("q")) == ALL[:1]


@pytest.mark.parametrize(
    ("value", "counts"),
    [(b"ready", (0, 1, 1, 0)), (b"running", (1, 0, 1, 0)), (b"delayed", (1, 1, 0, 0))],
)
def test_a_job_whose_key_is_deleted_is_not_counted(world, value, counts):
    @running(world)
    async def _(client):
        await fill(queue := client.queue("q"))
        (key,) = [kv.key for kv in await client.range("q#/job/", prefix=True) if kv.value == value]
        await client.delete(key)
        assert await queue.counts() == counts
        await client.delete("q#/worker/", prefix=True)
        assert await queue.counts() == (counts[0] + counts[1], 0, counts[2], 0)
        await until_counts(queue, (2, 0, 0, 0))


def test_markers_without_jobs_are_dropped(world):
    @running(world)
    async def _(client):
        await fill(client.queue("q"))
        for folder in ("job", "worker", "name"):
            await client.delete(f"q#/{folder}/", prefix=True)
        assert await drain(client.queue("q")) == []
        assert not world.store.keys(b"")


def test_a_live_worker_gives_back_a_finished_job_that_a_revert_has_put_under_it(world):
    @running(world)
    async def _(client):
        await client.queue("q").put("a")
        draining = asyncio.ensure_future(drain(client.queue("q"), 10))
        await eventually(lambda: not world.store.keys(b"q#/job/"), "the job's end")
        taken = next(each.kv for each in world.store.history if b"/run/" in each.kv.key)
        await client.revert("q#/", revision=taken.mod_revision)
        assert await draining == [(b"a", None)] * 2


def test_a_second_marker_causes_at_most_a_second_run(world):
    @running(world)
    async def _(client):
        key = await client.queue("q").put("a")
        seen = []

        async def handler(job):
            if not seen:
                await client.put(key.replace(b"/job/", b"/ready/"), "")
            seen.append(job.value)

        await client.queue("q").work(handler, burst=True)
        assert (seen, world.store.keys(b"")) == ([b"a"], [])


def test_undo_of_a_prefix_takes_back_an_accident_and_not_the_work_done_since(world):
    @running(world)
    async def _(client):
        await client.put_many({"app/a": "1", "app/b": "2"})
        accident = await client.delete("app/", prefix=True)
        queue = client.queue("app/q")
        await queue.put_many(["job"] * 9, delay=1)
        await until_counts(queue, (9, 0, 0, 0))
        await work(queue, fails=True)
        await work(queue)
        await queue.cancel(await queue.put("", name="doc", delay=5))
        await queue.get()
        await queue.work(lambda _: None, concurrency=4, burst=True)
        assert not world.store.keys(b"")
        assert (await client.undo("app/", prefix=True)).revision == accident.revision
        assert world.store.keys(b"") == [b"app/a", b"app/b"]


def test_undo_of_a_queue_that_was_only_worked_off_puts_nothing_back(world):
    @running(world)
    async def _(client):
        await client.queue("q").put_many(["job"] * 8)
        await client.queue("q").work(lambda _: None, concurrency=4, burst=True)
        with pytest.raises(errors.NothingToUndo):
            await client.undo("q#/", prefix=True)

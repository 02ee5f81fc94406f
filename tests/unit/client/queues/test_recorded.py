"""Queues recorded from 0.14.1 to 0.16.0 (`tests/data/queues`) lose no job in this release."""

import asyncio
import json
from collections import Counter
from pathlib import Path

import pytest

from pykvd.client import delete, put
from tests.unit.client.virtual_runs import running, work

RECORDED = Path(__file__).parents[3] / "data" / "queues"
QUEUES = {
    "plain": lambda client: client.queue("plain"),
    "ranked": lambda client: client.priority_queue("ranked"),
    "in its namespace": lambda client: client.namespace("/shop/").queue("inner"),
    "by its whole name": lambda client: client.queue("/shop/inner"),
}
pytestmark = pytest.mark.slow
each_queue = pytest.mark.parametrize("make", QUEUES.values(), ids=QUEUES)
each_converted_release = pytest.mark.parametrize("version", ["0.14.1", "0.15.0"])


async def replay(client, version):
    """Write each recorded revision as one; claims and delays last 600 s."""
    leases = {0: None}
    for line in (RECORDED / f"{version}.jsonl").read_text().splitlines():
        operations = []
        for key, value, number in json.loads(line):
            if number not in leases:
                leases[number] = await client.lease(600)
            operations.append(
                delete(key) if value is None else put(key, value, lease=leases[number])
            )
        await client.txn().then(*operations).commit()


def other_queues(world):
    return Counter(
        next(n for n in (b"plain", b"ranked", b"inner") if n in key)
        for key in world.store.keys(b"")
    )


@each_queue
@each_converted_release
def test_each_item_comes_in_its_order_with_its_attempts(world, version, make):
    @running(world)
    async def _(client):
        await replay(client, version)
        queue = make(client)
        assert await work(queue, attempts=5) == (b"failed twice, given back", 3)
        letters = await queue.failed()
        reports = [(b"dead letter", None, None)]
        if version == "0.15.0":
            reports.append(
                (b"dead letter with an error", "ZeroDivisionError: division by zero", 4711)
            )
        assert [(each.value, each.error, each.pid) for each in letters] == reports

        assert await work(queue) == (b"failed without a limit", 2)
        assert [await queue.get() for _ in range(3)] == [b"waiting 1", b"waiting 2", b"waiting 3"]
        assert await queue.counts() == (1, 0, 2, len(letters))

        await asyncio.sleep(602)
        for letter in letters:
            assert await queue.put_back(letter)
        seen = []
        await queue.work(lambda job: seen.append((job.value, job.attempt)), burst=True)
        hidden = [(b"delayed", 1), (b"failed once, delayed", 2), (b"claimed", 2)]
        assert sorted(seen) == sorted(hidden + [(each.value, 1) for each in letters])
        assert len(other_queues(world)) == 2


@each_queue
@each_converted_release
@pytest.mark.parametrize("way", ["cancel", "clear"])
def test_cancel_and_clear_remove_items_in_every_state_with_their_helper_keys(
    world, version, make, way
):
    @running(world)
    async def _(client):
        await replay(client, version)
        queue = make(client)
        total = sum(await queue.counts())
        if way == "clear":
            assert await queue.clear() == total
        else:
            namespace = b"/shop/" * (make is QUEUES["in its namespace"])
            prefix = namespace + queue._queue.name + b"/"
            keys = {kv.key for _, kv, _ in world.store.history if kv.key.startswith(prefix)}
            outcomes = [await queue.cancel(key.removeprefix(namespace)) for key in keys]
            assert (len(outcomes), sum(outcomes)) == (total, 7)
        assert len(other_queues(world)) == 2


@each_queue
def test_the_jobs_of_0_16_keep_their_states_attempts_and_errors(world, make):
    @running(world)
    async def _(client):
        await replay(client, "0.16.0")
        queue = make(client)
        assert await queue.counts() == (5, 1, 2, 2)
        letters = await queue.failed()
        assert [each.error for each in letters] == [None, "ZeroDivisionError: division by zero"]
        assert all([await queue.put_back(each) for each in letters])
        for key in world.store.keys(b""):
            if b"#/worker/" in key:
                await client.delete(key)
        seen = []
        await queue.work(lambda job: seen.append((job.value, job.attempt)), burst=True)
        assert seen == [
            (b"dead letter", 1),
            (b"dead letter with an error", 1),
            (b"claimed", 2),
            (b"failed twice, given back", 3),
            (b"failed without a limit", 1),
            *((b"waiting %d" % number, 1) for number in (1, 2, 3)),
        ]
        assert await queue.counts() == (0, 0, 2, 0)


def test_the_names_and_results_of_0_16_hold(world):
    @running(world)
    async def _(client):
        await replay(client, "0.16.0")
        queue = client.queue("named")
        (result,) = world.store.keys(b"named#/result/")
        key = result.replace(b"/result/", b"/job/")
        assert (await queue.status(key), await queue.result(key)) == ("done", "result")
        assert [await queue.put_back(each) for each in await queue.failed()] == [True, False]
        await queue.put("sooner", name="delayed")
        await client.delete("named#/worker/", prefix=True)
        seen = []
        await queue.work(lambda job: seen.append(job.value), burst=True)
        assert seen == [b"newer letter", b"sooner", b"final", b"waiting"]
        assert world.store.keys(b"named#/") == [result]

"""Queues recorded from 0.14.1 and 0.15.0 (`tests/data/queues`) lose no job in this release."""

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
pytestmark = [
    pytest.mark.slow,
    pytest.mark.parametrize("make", QUEUES.values(), ids=QUEUES),
    pytest.mark.parametrize("version", ["0.14.1", "0.15.0"]),
]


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

"""How many requests and keys it takes to find, describe and convert; on virtual time."""

from contextlib import AsyncExitStack
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from pykvd.client.core.engine import Engine
from pykvd.client.queues import inspection
from pykvd.client.queues.queue import Queue
from pykvd.client.schedules import records, status
from pykvd.pb import rpc_pb2 as rpc
from tests.harness.old_queues import item_key
from tests.unit.client.virtual_runs import running

pytestmark = pytest.mark.slow


@pytest.fixture
def cost(monkeypatch):
    """Gives a function that awaits a call, and returns its result with what it has read."""
    call = Engine.call

    async def measure(work):
        used = SimpleNamespace(requests=0, reads=0, keys=0)

        def counting(*arguments, **options):
            response = yield from call(*arguments, **options)
            ranges = [response] if isinstance(response, rpc.RangeResponse) else []
            if isinstance(response, rpc.TxnResponse):
                kind = "response_range"
                ranges = [each.response_range for each in response.responses if each.HasField(kind)]
            used.requests += 1
            used.reads += len(ranges)
            used.keys += sum(len(each.kvs) for each in ranges)
            return response

        with monkeypatch.context() as patch:
            patch.setattr(Engine, "call", counting)
            used.result = await work
        return used

    return measure


def plan(client, function, *arguments):
    return client._runner.run(function(client._engine, *arguments))


def test_a_search_skips_backlogs_and_a_later_one_reads_only_new_keys(world, cost):
    @running(world)
    async def _(client):
        await client.queue("a").put_many([""] * 400)
        await client.put_many({f"data/{number}": "" for number in range(200)})
        await client.put(item_key(b"old"), "")
        first = await cost(plan(client, inspection.find_queues, b""))
        assert first.result.names == {b"a", b"old"}
        assert first.keys < 250

        await client.queue("new").put("")
        later = await cost(plan(client, inspection.find_queues, b"", first.result.revision))
        assert (later.result.names, later.requests, later.keys) == ({b"new"}, 1, 2)


def test_a_list_takes_one_request_for_each_queue(world, cost):
    @running(world)
    async def _(client):
        for number in range(10):
            await client.queue(f"app/mail/{number}").put("")
        used = await cost(plan(client, inspection.list_queues, b""))
        assert [each.counts.waiting for each in used.result] == [1] * 10
        assert used.requests == 1 + 10


def test_a_list_describes_many_schedules_in_one_request(world, cost):
    @running(world)
    async def _(client):
        now = datetime(2027, 1, 1, tzinfo=UTC)
        names = [b"report/%02d" % number for number in range(50)]
        for name in names:
            record = records.Record(now, "host", 1, None, name.decode(), "UTC", now)
            await client.put(name + records.RECORD, records.encoded(record))
        await client.put(b"report/10-other" + records.RECORD, "of another program")
        used = await cost(plan(client, status.list_schedules))
        assert [(each.name, each.expression.encode()) for each in used.result] == [
            (name, name) for name in names
        ]
        assert used.requests == 4


def test_the_requests_that_describe_a_queue_do_not_grow_with_its_workers(world, cost):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        requests = set()
        async with AsyncExitStack() as stack:
            for number in range(5):
                await queue.put(str(number))
                await stack.enter_async_context(queue.claim())
                used = await cost(
                    client._runner.run(inspection.describe(Queue(client._engine, b"q")))
                )
                requests.add(used.requests)
        values = sorted([job.value for job in each.jobs] for each in used.result.workers)
        assert (values, len(requests)) == ([[b"%d" % number] for number in range(5)], 1)


def test_conversion_reads_no_helper_keys_where_there_are_none(world, cost):
    @running(world)
    async def _(client):
        await client.put_many({item_key(b"app/mail"): "" for _ in range(100)})
        done = []
        used = await cost(client.queue("app/mail").work(done.append, concurrency=16, burst=True))
        assert len(done) == 100
        assert used.reads < 5 * 100


@pytest.mark.parametrize("state", ["ready", "delayed"])
def test_counts_reads_few_keys_of_a_backlog_from_which_a_job_was_deleted_by_hand(
    world, cost, state
):
    @running(world)
    async def _(client):
        queue = client.priority_queue("q")
        keys = {"ready": [], "delayed": []}
        for priority in (1, 9):
            keys["ready"] += await queue.put_many([""] * 400, priority)
            keys["delayed"] += await queue.put_many([""] * 400, priority, delay=600)
        await client.delete(keys[state][500])
        used = await cost(queue.counts())
        assert used.result == (800 - (state == "ready"), 0, 800 - (state == "delayed"), 0)
        assert used.keys < 300


def test_a_job_with_a_name_does_not_read_the_keys_of_all_workers(world, cost):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        others = {f"q#/worker/{number:034}": "" for number in range(100)}
        await client.put_many(others, ttl=600)
        for number in range(50):
            await queue.put("", name=str(number))
        used = await cost(queue.work(lambda _: None, burst=True))
        assert used.keys < 20 * 100


def test_the_search_for_old_jobs_skips_nested_queues_and_a_programs_data(world, cost):
    @running(world)
    async def _(client):
        await client.queue("q/nested").put_many([""] * 400)
        await client.put_many({f"q/users/{number}": "" for number in range(800)})
        await client.put(item_key(b"q"), "")
        used = await cost(client.queue("q").counts())
        assert (used.result, used.keys < 400) == ((1, 0, 0, 0), True)

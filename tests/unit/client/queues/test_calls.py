"""Batches, cancelling, counts, and what ends with an item; on virtual time."""

import asyncio
import dataclasses
from contextlib import suppress
from datetime import timedelta

import pytest

from pykvd.client import LeaseLost, QueueEmpty, Unavailable, put, version
from pykvd.client.errors import NoSpace
from pykvd.common import clocks
from tests.harness import eventually
from tests.unit.client.simulated import member
from tests.unit.client.simulated.network import Faults
from tests.unit.client.virtual_runs import at_level, running, take, until_counts, work

pytestmark = pytest.mark.slow


@pytest.fixture(params=[("queue", ()), ("priority_queue", (7,))], ids=lambda each: each[0])
def make(request):
    """Gives a client's queue `q`, and the arguments that follow a value."""
    kind, priority = request.param
    return lambda client: (getattr(client, kind)("q"), priority)


def test_concurrent_priority_queue_puts_of_one_priority_never_compete(world):
    @running(world)
    async def _(client):
        queue = client.priority_queue("q")
        keys = await asyncio.gather(*(queue.put("", 1) for _ in range(200)))
        assert sorted(keys) == world.store.keys(b"q#/job/")
        assert world.store.history.revision == 1 + 200


@pytest.mark.quick
def test_items_of_equal_priority_stay_in_fifo_order_despite_clock_jumps(world, make):
    @running(world)
    async def _(client):
        queue, rest = make(client)
        with pytest.MonkeyPatch.context() as patch:
            for number, seconds in enumerate([0, 0, 5e9, 1e9, 2e9]):
                patch.setattr(clocks, "time_ns", lambda seconds=seconds: int(seconds * 1e9))
                put = queue.put_many if number == 4 else queue.put
                await put([str(number)] if number == 4 else str(number), *rest)
        assert [int(await queue.get()) for _ in range(5)] == list(range(5))


@pytest.mark.parametrize("fails", [False, True])
def test_a_worker_saving_progress_in_its_item_causes_no_extra_delivery_or_attempt_reset(
    world, make, fails
):
    @running(world)
    async def _(client):
        queue, rest = make(client)
        await queue.put("0", *rest)
        claim, seen = queue.claim(blocking=False, attempts=3, on_lost="raise"), []
        for _ in range(5):
            with suppress(QueueEmpty, ZeroDivisionError):
                async with claim as item:
                    seen.append(item)
                    assert await claim.progress(str(claim.attempt))
                    _ = 1 / (not fails)
        assert seen == ([b"0", b"1", b"2"] if fails else [b"0"])
        assert [each.value for each in await queue.failed()] == [b"3"] * fails
        assert len(world.store.keys(b"")) == fails


def test_item_failures_under_no_attempt_limit_do_not_count_against_a_limit_set_later(world, make):
    @running(world)
    async def _(client):
        queue, rest = make(client)
        await queue.put("a", *rest)
        for attempts in (None, 3):
            seen = [await work(queue, fails=True, attempts=attempts) for _ in range(3)]
            assert seen == [(b"a", 1), (b"a", 2), (b"a", 3)]
        assert await queue.counts() == (0, 0, 0, 1)


async def outage(world, seconds):
    world.network.after(0, world.store.stop)
    await asyncio.sleep(seconds)
    world.network.after(0, world.store.start)


@pytest.mark.parametrize("call", ["get", "claim"])
@pytest.mark.parametrize("timeout", [None, 100])
def test_a_blocked_queue_consumer_survives_an_outage_and_gets_the_next_item(world, call, timeout):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        await queue.put("later", delay=600)
        waiting = asyncio.ensure_future(take(queue, call, timeout=timeout))
        await asyncio.sleep(2)
        await outage(world, 35)
        await queue.put("job")
        assert await waiting == b"job"


@pytest.mark.parametrize("recipe", ["lock", "election", "double_barrier"])
def test_a_lock_election_or_barrier_waiter_survives_an_outage_that_begins_as_it_wakes(
    world, recipe
):
    async def block(client, seconds):
        async with getattr(client, recipe)("x", *[2] * (recipe == "double_barrier"), ttl=600):
            await asyncio.sleep(seconds)

    @running(world)
    async def _(client):
        blocks = [asyncio.ensure_future(block(client, 5))]
        await eventually(lambda: world.store.keys(b"x/"), "the first key")
        blocks.append(asyncio.ensure_future(block(client, 1)))
        await asyncio.sleep(3)
        sound, ends = world.network.unary, []

        def unary(endpoint, path, *others):
            if path.endswith("/Range") and len(world.store.keys(b"x/")) < 2:
                ends.append(world.loop.time() + 25)
            if not (path.endswith("/Range") and ends and world.loop.time() < ends[0]):
                sound(endpoint, path, *others)

        world.network.unary = unary
        await asyncio.gather(*blocks)
        assert world.loop.time() > ends[0]


def test_double_barrier_enter_raises_lease_lost_if_its_key_is_deleted_while_it_waits(world):
    @running(world)
    async def _(client):
        waiting = asyncio.ensure_future(client.double_barrier("x", 2).enter())
        await eventually(lambda: world.store.keys(b"x/"), "the waiter's key")
        await client.delete("x/", prefix=True)
        with pytest.raises(LeaseLost):
            await waiting


@pytest.mark.parametrize("call", ["get", "claim"])
@pytest.mark.parametrize("server", ["answers", "is far away", "is silent", "is down"])
def test_a_timed_out_get_or_claim_raises_queue_empty_if_the_server_is_up_else_unavailable(
    call, server
):
    world = at_level(7)

    @running(world)
    async def _(client):
        if server == "is far away":
            world.network.delay = lambda: 0.2
        waiting = asyncio.ensure_future(take(client.queue("q"), call, timeout=6))
        await asyncio.sleep(2)
        if server == "is silent":
            world.network.cut_off.add(1)
        elif server == "is down":
            await outage(world, 10)
        with pytest.raises(TimeoutError) as raised:
            await waiting
        is_away = server in {"is silent", "is down"}
        assert isinstance(raised.value, Unavailable if is_away else QueueEmpty)


@pytest.mark.parametrize("delay", [0, timedelta(seconds=5)])
def test_put_many_keeps_the_order_across_transactions_and_lost_responses(make, delay):
    world, values = at_level(7), [b"%d" % number for number in range(40)]

    @running(world)
    async def _(client):
        queue, rest = make(client)
        client._engine._max_request_bytes = 2000
        assert await queue.put_many([], *rest) == []
        world.network.faults = Faults(answer_lost=0.3)
        keys = await queue.put_many(iter(values), *rest, delay=delay)
        world.network.faults = Faults()
        assert keys == world.store.keys(b"q#/job/")
        assert 1 < world.store.history.revision - 1 < 20
        assert await queue.counts() == ((0, 0, 40, 0) if delay else (40, 0, 0, 0))
        await until_counts(queue, (40, 0, 0, 0))
        assert [await queue.get() for _ in values] == values


def test_put_many_that_fails_midway_lists_the_written_items_in_its_error(make):
    world = at_level(7)

    @running(world)
    async def _(client):
        queue, rest = make(client)
        client._engine._max_request_bytes = 2000
        await client.quotas.set("q#/", max_keys=30)
        with pytest.raises(NoSpace) as raised:
            await queue.put_many(["job"] * 50, *rest)
        assert raised.value.written == world.store.keys(b"q#/job/") != []


@pytest.mark.parametrize("delay", [0, 5])
def test_an_enqueue_in_a_transaction_is_atomic_with_its_other_writes(world, make, delay):
    @running(world)
    async def _(client):
        queue, rest = make(client)
        for value in ("first", "second"):
            job = queue.put_operation(value, *rest, delay=delay)
            await client.txn().when(version("order") == 0).then(put("order", job.key), job).commit()
        assert world.store.keys(b"q#/job/") == [(await client.get("order")).value]
        assert await queue.counts() == (not delay, 0, bool(delay), 0)
        assert await work(queue) == (b"first", 1)
        assert world.loop.time() > delay


@pytest.mark.parametrize("delay", [-1, -0.001, timedelta(days=-1)], ids=str)
def test_an_item_put_or_retried_with_a_negative_delay_is_available_at_once(make, delay):
    @running(at_level(7))
    async def _(client):
        queue, rest = make(client)
        await queue.put("a", *rest, delay=delay)
        await work(queue, fails=True, blocking=False, retry_delay=lambda _: delay)
        assert await queue.counts() == (1, 0, 0, 0)


async def one_in_each_state(queue, rest):
    """The keys by state, and the claim that is in its block."""
    states = ("failed", "retried", "claimed", "waiting")
    keys = dict(zip(states, await queue.put_many(states, *rest), strict=True))
    keys["delayed"] = await queue.put("delayed", *rest, delay=600)
    await work(queue, fails=True, attempts=1)
    await work(queue, fails=True, retry_delay=600)
    await (claim := queue.claim(attempts=2, on_lost="raise")).__aenter__()
    return keys, claim


def test_queue_cancel_removes_waiting_delayed_claimed_and_failed_items(world, make):
    @running(world)
    async def _(client):
        queue, rest = make(client)
        keys, claim = await one_in_each_state(queue, rest)
        assert await queue.counts() == (1, 1, 2, 1)
        for state, was_waiting, counts in [
            ("waiting", True, (0, 1, 2, 1)),
            ("waiting", False, (0, 1, 2, 1)),
            ("delayed", True, (0, 1, 1, 1)),
            ("retried", True, (0, 1, 0, 1)),
            ("claimed", False, (0, 0, 0, 1)),
            ("failed", False, (0, 0, 0, 0)),
        ]:
            assert (await queue.cancel(keys[state]), await queue.counts()) == (was_waiting, counts)
        with pytest.raises(LeaseLost):
            await claim.__aexit__(None, None, None)
        assert not world.store.keys(b"")


def test_queue_cancel_finds_a_job_that_an_interrupted_get_has_put_back(world, make):
    @running(world)
    async def _(client):
        queue, rest = make(client)
        key = await queue.put("a", *rest)
        getting = asyncio.ensure_future(queue.get())
        world.store.changed.append(lambda: world.loop.call_soon(getting.cancel))
        await asyncio.wait([getting])
        await eventually(lambda: world.store.keys(b"q#/job/"), "the job's return", 5)
        assert any(change.deleted for change in world.store.history)
        assert (await queue.cancel(key), world.store.keys(b"")) == (True, [])


def test_queue_clear_removes_items_in_every_state_and_spares_other_queues(world, make):
    @running(world)
    async def _(client):
        queue, rest = make(client)
        for other in ("q2", "q/nested"):
            await client.queue(other).put("")
        await client.put("q/data", "")
        spared = world.store.keys(b"")
        _, claim = await one_in_each_state(queue, rest)
        assert await queue.clear() == 5
        with pytest.raises(LeaseLost):
            await claim.__aexit__(None, None, None)
        assert world.store.keys(b"") == spared


def test_a_callable_retry_delay_sets_the_delay_for_each_attempt_number(world):
    @running(world)
    async def _(client):
        queue, times = client.queue("q"), []
        await queue.put("a")
        for _ in range(3):  # the last attempt needs no delay
            await work(queue, fails=True, attempts=3, retry_delay={1: 10, 2: timedelta(0, 20)}.pop)
            times.append(world.loop.time())
        assert 10 < times[1] - times[0] < 10.2
        assert 20 < times[2] - times[1] < 20.2


@pytest.mark.parametrize(("delay", "error"), [({}.pop, KeyError), (str, TypeError)])
def test_an_error_in_the_retry_delay_callback_propagates_and_the_item_is_redelivered_at_once(
    world, delay, error
):
    @running(world)
    async def _(client):
        await client.queue("q").put("a")
        with pytest.raises(error):
            await work(client.queue("q"), fails=True, retry_delay=delay)
        assert await work(client.queue("q"), blocking=False) == (b"a", 2)


@pytest.mark.parametrize(
    ("call", "text"),
    [
        (lambda queue, rest: queue.put_many("abc", *rest), "values: expected a list"),
        (lambda queue, rest: queue.put_many(["a", 1], *rest), "values: expected str"),
        (lambda queue, rest: queue.put_many(["a", b"x" * 2**21], *rest), "values: .* limit"),
        (lambda queue, rest: queue.put_many(["a"], *rest, delay=float("nan")), "delay"),
        (lambda queue, rest: queue.put_operation(None, *rest), "value: expected str"),
        (lambda queue, _: queue.cancel("other/1"), "not a job of this queue"),
        (lambda queue, _: queue.cancel("q/"), "not a job of this queue"),
        (lambda queue, _: queue.cancel(None), "key: expected str"),
    ],
)
def test_invalid_queue_calls_raise_and_write_nothing(make, call, text):
    world = at_level(7)

    @running(world)
    async def _(client):
        with pytest.raises((TypeError, ValueError), match=text):
            await call(*make(client))
        assert not world.store.writes


@pytest.mark.parametrize("state", ["ready", "delayed", "failed"])
def test_no_call_reads_more_beside_a_backlog(world, state):
    async def keys_sent(client, backlog):
        queue = client.priority_queue(f"q{backlog}")
        await queue.put_many([""] * backlog, 9, delay=600 * (state == "delayed"))
        if state == "failed":
            await queue.work(lambda _: 1 / 0, attempts=1, concurrency=50, burst=True)
        world.store.reads.clear()
        await queue.put_many(["get", "claim"], 1)
        assert await queue.cancel(await queue.put("", 1, delay=600, name="name"))
        assert (await queue.get(), await work(queue)) == (b"get", (b"claim", 1))
        assert sum(await queue.counts()) == backlog
        spans = [each for each in world.store.reads if each.range_end and not each.count_only]
        stored = world.store.keys(b"")
        sizes = [(sum(each.key <= key < each.range_end for key in stored), each) for each in spans]
        return max(min(size, each.limit or size) for size, each in sizes)

    @running(world)
    async def _(client):
        assert await keys_sent(client, 60) <= 8  # with etcd, the markers that one Txn tries


def test_both_spellings_of_a_name_are_one_queue(world):
    @running(world)
    async def _(client):
        whole, inner = client.queue("/shop/q/"), client.namespace("/shop/").queue("q")
        await whole.put_many(["fails", "claimed", "free"])
        await inner.put("later", delay=60)
        await work(inner, fails=True, attempts=1)
        async with whole.claim():
            assert await inner.counts() == await whole.counts() == (1, 1, 1, 1)
            assert await inner.get() == b"free"
        assert await whole.put_back(*await whole.failed())
        assert await inner.get() == b"fails"


def test_due_times_go_by_the_members_clock_and_survive_its_restart(monkeypatch):
    @running(world := at_level(7))
    async def _(client):
        queue = client.queue("q")
        with monkeypatch.context() as patch:
            patch.setattr(clocks, "time_ns", lambda: world.time_ns() + 3600 * 10**9)
            await queue.put("later", delay=30)
            with pytest.raises(QueueEmpty):
                await queue.get(timeout=5)
        await outage(world, 5)
        assert await queue.get() == b"later"
        assert 30 < world.loop.time() < 30.2


def test_a_server_with_few_operations_for_a_txn_still_gives_all_jobs(monkeypatch):
    config = dataclasses.replace(member.CONFIG, max_txn_ops=16)
    monkeypatch.setattr(member, "CONFIG", config)

    @running(world := at_level("etcd"))
    async def _(client):
        queue = client.queue("q")
        await queue.put_many([""] * 60, delay=1)
        await until_counts(queue, (60, 0, 0, 0))
        await queue.work(lambda _: None, concurrency=50, burst=True)
        assert not world.store.keys(b"")

"""What queues promise their workers, for each kind of queue and of server; on virtual time."""

import asyncio
from contextlib import nullcontext, suppress

import pytest

from pykvd.client import LeaseLost, delete
from pykvd.client.errors import LeaseLostWarning, NoSpace
from pykvd.common.etcd import methods
from pykvd.pb import rpc_pb2 as rpc
from tests.unit.client.simulated.network import Faults
from tests.unit.client.virtual_runs import at_level, fill, running, take, work

pytestmark = pytest.mark.slow


@pytest.fixture(params=["etcd", 4, 7])
def world(request):
    return at_level(request.param)


@pytest.fixture(params=[("queue", ()), ("priority_queue", (7,))], ids=lambda each: each[0])
def jobs(request):
    """Gives a client's queue `q`, and a `put` that needs no priority."""
    kind, priority = request.param

    def make(client):
        queue = getattr(client, kind)("q")
        return queue, lambda item, **options: queue.put(item, *priority, **options)

    return make


@pytest.mark.parametrize("way", ["timeout", "cancellation"])
def test_queue_gets_that_time_out_or_are_cancelled_during_puts_lose_no_item(world, jobs, way):
    items, taken = [b"%02d" % number for number in range(25)], []

    async def take(queue):
        seconds = world.rng.uniform(0.001, 1)
        with suppress(TimeoutError):
            getting = queue.get(seconds) if way == "timeout" else queue.get()
            taken.append(await asyncio.wait_for(getting, None if way == "timeout" else seconds))

    @running(world)
    async def _(client):
        queue, put = jobs(client)
        world.network.faults = Faults(latency=0.3)
        for item in items:
            await asyncio.gather(put(item), take(queue), take(queue))
        await asyncio.sleep(20)
        left = await client.range("q#/job/", prefix=True)
        assert sorted(taken + [each.value for each in left]) == items
        assert await queue.counts() == (len(left), 0, 0, 0)


@pytest.mark.quick
@pytest.mark.parametrize("attempts", [None, 3])
def test_each_claim_counts_as_an_attempt_unless_the_item_is_given_back(world, jobs, attempts):
    @running(world)
    async def _(client):
        queue, put = jobs(client)
        await put("a")
        for attempt in (1, 2, 3):
            for raises in (False, True):
                claim = queue.claim(attempts=attempts, retry_delay=600, blocking=False)
                with suppress(ZeroDivisionError):
                    async with claim:
                        assert (claim.attempt, [claim.key]) == (
                            attempt,
                            world.store.keys(b"q#/job/"),
                        )
                        await claim.give_back()
                        assert not await client.txn().when(claim.held()).commit()
                        with pytest.raises(RuntimeError, match="has no job"):
                            await claim.give_back()
                        _ = 1 / (not raises)
            assert await work(queue, attempts=attempts, fails=attempt < 3) == (b"a", attempt)
        assert not world.store.keys(b"q")
        assert not world.store.leases


def test_cancelling_a_task_inside_a_claim_block_counts_as_a_failed_attempt(world, jobs):
    async def hang(queue):
        async with queue.claim(attempts=1):
            await asyncio.sleep(100)

    @running(world)
    async def _(client):
        queue, put = jobs(client)
        await put("a")
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(hang(queue), 5)
        assert len(await queue.failed()) == 1


@pytest.mark.parametrize("ending", ["done", "retry", "delay", "aside", "give_back"])
@pytest.mark.parametrize("on_lost", ["warn", "raise", "ignore"])
def test_losing_the_claim_on_an_item_warns_raises_or_is_ignored_as_the_on_lost_option_says(
    world, ending, on_lost
):
    options = {"delay": {"retry_delay": 5}, "aside": {"attempts": 1}}.get(ending, {})
    fails = ending not in {"done", "give_back"}
    told = nullcontext() if on_lost == "ignore" else pytest.warns(LeaseLostWarning, match="of 'q'")
    if on_lost == "raise" and not fails:
        told = pytest.raises(LeaseLost)

    @running(world)
    async def _(client):
        await client.queue("q").put("a")
        claim = client.queue("q").claim(on_lost=on_lost, **options)
        with told, suppress(ZeroDivisionError):
            async with claim:
                assert await client.txn().when(claim.held()).commit()
                await client.delete("q#/worker/", prefix=True)
                await client.queue("q").claim().__aenter__()
                assert not await client.txn().when(claim.held()).commit()
                if ending == "give_back":
                    await claim.give_back()
                _ = 1 / (not fails)


@pytest.mark.parametrize("event", ["deletes its item", "an answer is lost"])
def test_a_worker_deleting_its_claimed_item_or_losing_a_response_gets_no_lease_lost_error(
    world, event
):
    @running(world)
    async def _(client):
        await client.queue("q").put("a")
        claim = client.queue("q").claim(attempts=3, on_lost="raise")
        async with claim:
            if event == "deletes its item":
                assert await client.txn().when(claim.held()).then(delete(claim.key)).commit()
            else:
                fates = iter(["answer_lost"])
                world.network.fate = lambda: next(fates, "")
        assert not world.store.keys(b"_") + world.store.keys(b"q")
        assert not world.store.leases


@pytest.mark.quick
@pytest.mark.parametrize("call", ["get", "claim"])
def test_a_delayed_queue_item_is_delivered_when_due_and_does_not_block_later_items(
    world, jobs, call
):
    @running(world)
    async def _(client):
        queue, put = jobs(client)
        began = world.loop.time()
        await put("later", delay=29.5)
        assert not world.store.leases
        await put("now")
        assert await take(queue, call, blocking=False) == b"now"
        writes = world.store.writes
        with pytest.raises(TimeoutError, match="no job is free"):
            await take(queue, call, blocking=False)
        assert world.loop.time() - began < 1
        assert world.store.writes == writes
        assert await take(queue, call, timeout=100) == b"later"
        assert 29.5 < world.loop.time() - began < 29.6
        assert not world.store.keys(b"")


@pytest.mark.parametrize("call", ["get", "claim"])
def test_deleting_a_delayed_item_does_not_delay_the_next_item(world, jobs, call):
    @running(world)
    async def _(client):
        queue, put = jobs(client)
        await client.delete(await put("called off", delay=600))
        await client.delete(await put("called off"))
        await put("next")
        assert await take(queue, call, blocking=False) == b"next"


@pytest.mark.parametrize("call", ["get", "claim"])
def test_concurrent_nonblocking_gets_or_claims_each_receive_a_different_item(world, jobs, call):
    @running(world)
    async def _(client):
        queue, put = jobs(client)
        for number in range(12):
            await put(b"%02d" % number)
        taken = await asyncio.gather(*(take(queue, call, blocking=False) for _ in range(12)))
        assert sorted(taken) == [b"%02d" % number for number in range(12)]


@pytest.mark.parametrize(
    ("call", "error"),
    [
        (lambda queue, _: queue.get(blocking=0), TypeError),
        (lambda queue, _: queue.claim(blocking=None), TypeError),
        (lambda queue, _: queue.claim(on_lost="log"), ValueError),
        (lambda queue, _: queue.claim().give_back(), RuntimeError),
        (lambda _, put: put("a", delay=float("inf")), ValueError),
        (lambda _, put: put("a", delay="1"), TypeError),
    ],
)
def test_invalid_queue_arguments_raise_and_write_nothing(jobs, call, error):
    world = at_level(7)

    @running(world)
    async def _(client):
        with pytest.raises(error):
            await call(*jobs(client))
        assert not world.store.writes


@pytest.mark.in_ci("queue-*max_keys*")
@pytest.mark.parametrize("limit", [{"max_keys": 90}, {"max_bytes": 2500}], ids=str)
def test_a_queue_at_a_full_quota_can_be_drained_although_each_job_fails_once(jobs, limit):
    """Each delay needs a key more than the quota has room for."""
    world = at_level(7)

    @running(world)
    async def _(client):
        queue, put = jobs(client)
        count = await fill(client, put, **limit)
        for _ in range(count):
            await work(queue, fails=True, attempts=3, retry_delay=100)
        for refused in (put("job"), put("job", delay=5), client.put("k", "", ttl=5)):
            with pytest.raises(NoSpace):
                await refused
        async with client.lock("clean-up"):
            pass
        for _ in range(count):
            await work(queue, attempts=3, timeout=200)
        assert not world.store.keys(b"q")


def test_a_cancelled_get_requeues_its_item_even_if_the_quota_filled_meanwhile(jobs):
    world = at_level(7)

    @running(world)
    async def _(client):
        queue, put = jobs(client)
        count = await fill(client, put, max_keys=6)

        def take_its_room():
            world.store.changed.remove(take_its_room)
            other = rpc.PutRequest(key=b"other").SerializeToString()
            world.network.after(0, lambda: world.store.call(methods.PUT.path, other, (), id))
            world.loop.call_soon(getting.cancel)

        world.store.changed.append(take_its_room)
        getting = asyncio.ensure_future(queue.get())
        await asyncio.sleep(20)
        assert getting.cancelled()
        assert (len(world.store.keys(b"q#/job/")), len(world.store.keys(b"other"))) == (count, 1)


def test_a_failed_block_uses_its_attempt_although_its_end_is_cancelled_on_the_way(world):
    async def fail(queue):
        async with queue.claim(attempts=3):
            fates = iter(["silent"])
            world.network.fate, world.network.lateness = lambda: next(fates, ""), lambda: 8
            world.loop.call_later(0.1, asyncio.current_task().cancel)
            raise ZeroDivisionError

    @running(world)
    async def _(client):
        await client.queue("q").put("a")
        await asyncio.wait([asyncio.ensure_future(fail(client.queue("q")))])
        assert await work(client.queue("q"), attempts=3) == (b"a", 2)

"""What locks, queues and `stm` cost, and what becomes of failing items; on virtual time."""

import asyncio
from contextlib import suppress
from unittest.mock import patch

import pytest

from pykvd.client import EtcdError, LeaseLost
from pykvd.client.errors import ElectionNotLeader
from pykvd.common import clocks
from tests.unit.client.simulated.network import Faults
from tests.unit.client.simulated.world import World
from tests.unit.client.virtual_runs import running

pytestmark = pytest.mark.slow


@pytest.fixture
def world(make_world):
    return make_world(1)


async def work(queue, *, fails=False, timeout=100, **options):  # noqa: ASYNC109
    with suppress(ZeroDivisionError):
        async with queue.claim(timeout=timeout, **options) as item:
            if fails:
                raise ZeroDivisionError
    return item


def test_an_uncontended_lock_cycle_costs_two_writes_and_a_queue_job_costs_three():
    world = World(1, identifies=True)

    @running(world)
    async def _(client):
        async with client.lock("x"):
            pass
        assert (world.store.writes, world.store.reads) == (2, [])
        for backlog in (1, 1, 10):
            world.store.writes, world.store.reads = 0, []
            for _ in range(backlog):
                await client.queue("q").put("")
            for _ in range(backlog):
                await work(client.queue("q"), attempts=3)
            assert world.store.writes == 3 * backlog
        assert not world.store.leases
        assert not world.store.keys(b"")


def test_a_delayed_lock_request_writes_nothing_after_its_caller_was_cancelled():
    world = World(1, identifies=True)

    @running(world)
    async def _(client):
        await client.put("ticket", "")
        fates = iter(["silent"])
        world.network.fate, world.network.lateness = lambda: next(fates, ""), lambda: 5
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(client.lock("x", ttl=600).acquire(), 0.05)
        await asyncio.sleep(30)
        assert [event.kv.key for event in world.store.history] == [b"ticket"]
        assert not world.store.leases


def test_a_lock_whose_key_expired_while_acquire_was_retried_is_acquired_with_a_live_key():
    world = World(1, identifies=True)

    @running(world)
    async def _(client):
        await client.put("ticket", "")
        fates = iter(["answer_lost"])
        world.network.fate = lambda: next(fates, "refused" if world.loop.time() < 5 else "")
        assert await (lock := client.lock("x", ttl=2)).acquire()
        assert world.store.keys(b"x/") == [lock.key]


def test_a_partitioned_lock_holder_reports_the_lock_lost_one_ttl_after_first_requesting_it():
    world = World(1, identifies=True)

    @running(world)
    async def _(client):
        await client.put("ticket", "")
        fates, asked = iter(["answer_lost"]), world.loop.time()
        world.network.fate = lambda: next(fates, "refused" if world.loop.time() < 6 else "")
        assert await (lock := client.lock("x", ttl=30)).acquire()
        world.network.fate = lambda: "refused"
        await asyncio.sleep(asked + 30.02 - world.loop.time())
        assert not lock.locked


@pytest.mark.parametrize("way", ["own", "existing", "again and again", "renewed by another"])
def test_a_lease_whose_keep_alive_starts_late_is_renewed_in_time(world, way):
    @running(world)
    async def _(client):
        lease = await client.lease(30)
        await asyncio.sleep(28)
        if way == "existing":
            lease = await client.existing_lease(lease.id)
        elif way == "renewed by another":
            world.store.renew(lease.id)
            await asyncio.sleep(20)
            world.network.faults = Faults(latency=0.5)
        lease.keep_alive()
        for _ in range(100):
            await asyncio.sleep(1)
            if way == "again and again":
                lease.keep_alive()
        assert lease.alive
        assert await lease.refresh() == 30


def test_short_leases_with_keep_alive_stay_alive_on_a_high_latency_network(world):
    @running(world)
    async def _(client):
        world.network.delay = lambda: 0.2
        leases = []
        for number in range(8):  # a renewal then waits for the round before it
            leases.append(await client.lease(3))
            leases[-1].keep_alive()
            await asyncio.sleep(0.03 * number)
        await asyncio.sleep(30)
        assert all(lease.alive for lease in leases)


@pytest.mark.parametrize("shares_lease", [False, True])
def test_exiting_a_lock_block_raises_lease_lost_if_its_key_was_deleted(world, shares_lease):
    async def hold(client):
        async with client.lock("x", on_lost="raise") as lock:
            if shares_lease:
                await client.put("x-data", "", lease=lock.lease)
            await client.delete(lock.key)

    @running(world)
    async def _(client):
        with pytest.raises(LeaseLost):
            await hold(client)
        assert not world.store.keys(b"x")


def test_exiting_an_election_block_raises_lease_lost_after_a_failed_proclaim(world):
    async def lead(client):
        async with client.election("x", on_lost="raise") as election:
            await client.delete(election.key)
            with pytest.raises(ElectionNotLeader):
                await election.proclaim("still here")

    @running(world)
    async def _(client):
        with pytest.raises(LeaseLost):
            await lead(client)


def test_a_failed_queue_item_waits_for_its_retry_delay_while_later_items_are_delivered(world):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        for item in "abc":
            await queue.put(item)
        assert await work(queue, fails=True) == b"a"
        assert await work(queue, fails=True, retry_delay=29.5) == b"a"
        failed_at = world.loop.time()
        assert [await work(queue) for _ in range(3)] == [b"b", b"c", b"a"]
        assert 29.5 < world.loop.time() - failed_at < 32
        assert not world.store.leases


def test_a_queue_item_is_marked_failed_after_its_workers_die_on_every_allowed_attempt(world):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        await queue.put("deadly")
        for _ in range(2):
            async with world.client() as dying:
                assert await dying.queue("q").claim(ttl=5, attempts=2).__aenter__() == b"deadly"
        with pytest.raises(TimeoutError):
            await work(queue, attempts=2, timeout=10)
        assert [item.value for item in await queue.failed()] == [b"deadly"]
        assert not world.store.keys(b"q#/run/")
        assert not world.store.leases


@pytest.mark.parametrize("fails", [False, True])
def test_a_worker_that_lost_its_queue_claim_does_not_delete_the_next_workers_claim(world, fails):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        await queue.put("a")
        with suppress(ZeroDivisionError):
            async with queue.claim(attempts=1, on_lost="ignore"):
                await client.delete("q#/worker/", prefix=True)
                await queue.claim().__aenter__()
                if fails:
                    raise ZeroDivisionError
        assert await queue.counts() == (0, fails, 0, 0)


def test_a_new_queue_item_inherits_no_attempt_count_from_an_earlier_item_with_the_same_key(world):
    @running(world)
    async def _(client):
        queue = client.priority_queue("q")
        await queue.put("old", 1)
        await work(queue, fails=True, attempts=2)
        await queue.get()
        for item in (b"new", b"newer"):
            await queue.put(item, 1)
            assert [await work(queue, fails=True, attempts=2) for _ in range(2)] == [item] * 2
        assert len(await queue.failed()) == 2


def test_idle_queue_workers_write_nothing_and_contention_adds_few_writes(world):
    done, each = [], 3 if world.store.identifies else 5

    async def worker():
        async with world.client() as client:
            while len(done) < 160:
                with suppress(TimeoutError):
                    done.append(await work(client.queue("q"), timeout=3))

    @running(world)
    async def _(client):
        workers = asyncio.gather(*(worker() for _ in range(8)))
        await asyncio.sleep(10)
        assert not world.store.writes
        for _ in range(60):
            await client.queue("q").put("")
            await asyncio.sleep(0.7)
        assert world.store.writes < 60 * each * 1.8
        world.store.writes = 100
        await client.queue("q").put_many([""] * 100)
        await workers
        assert world.store.writes < 100 * each * 1.1
        assert len(done) == 160


@pytest.mark.parametrize("seed", range(4))
def test_on_a_bad_network_each_queue_item_is_completed_or_marked_failed(make_world, seed):
    world, runs = make_world(seed), []

    async def worker(queue):
        while world.store.keys(b"q#/job/"):
            with suppress(EtcdError, TimeoutError, ZeroDivisionError):
                async with queue.claim(timeout=5, ttl=5, attempts=3, retry_delay=2) as item:
                    runs.append(int(item))
                    _ = 1 / (int(item) % 2)

    @running(world)
    async def _(client):
        queue = client.queue("q")
        for number in range(8):
            await queue.put(str(number))
        world.network.faults = Faults(late=0.1, answer_lost=0.1, silent=0.05, request_lost=0.05)
        await asyncio.gather(*(worker(queue) for _ in range(3)))
        world.network.faults = Faults()
        await asyncio.sleep(60)
        aside = [int(item.value) for item in await queue.failed()]
        assert len(aside) == len(set(aside))
        assert {*aside, *(number for number in runs if number % 2)} == set(range(8))
        assert max(map(runs.count, runs)) <= 3
        assert not world.store.keys(b"q#/run/")


def test_queues_and_double_barriers_work_while_the_wall_clock_is_frozen(world):
    @running(world)
    async def _(client):
        with patch.object(clocks, "time_ns", lambda: 10**18):
            for item in "abc":
                await client.queue("q").put(item)
            await asyncio.gather(*(client.double_barrier("b", 2).enter(5) for _ in range(2)))
        assert [await client.queue("q").get() for _ in range(3)] == [b"a", b"b", b"c"]


def contend(callers, total):
    """The runs of each success of `stm`, by caller, until `total`. The first is slower."""
    world, runs = World(1, identifies=True), [[] for _ in range(callers)]
    world.network.delay = lambda: 0.001  # without jitter, luck helps nobody

    async def caller(client, mine):
        async def count(stm):
            mine[-1] += 1
            stm.put("n", str(int(await stm.get("n") or 0) + 1))
            await asyncio.sleep(0.0018 if mine is runs[0] else 0)

        while sum(map(len, runs)) < total:
            mine.append(0)
            await client.stm(count)

    @running(world)
    async def _(client):
        await asyncio.gather(*(caller(client, mine) for mine in runs))
        assert await client.get_text("n") == str(total)

    return runs


def test_stm_backoff_bounds_the_attempts_under_contention():
    assert sum(map(sum, contend(64, 192))) < 10 * 192


def test_a_slow_stm_caller_is_not_starved_by_a_fast_competitor():
    slow, _ = contend(2, 1000)
    assert len(slow) > 1  # else it won only when the other had stopped

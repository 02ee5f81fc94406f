"""Beside `test_model.py`: limits of time, short leases, closing, and each cancellation.

A failure names its seed, which gives the same run again in `SEEDS`; `make long` draws new ones.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Any

import pytest

from pykvd.client import AsyncClient, EtcdError, LeaseLost, Unavailable, put
from pykvd.client.errors import NoSpace
from pykvd.client.services.cancellation import GRACE
from tests.harness.models import new_seed, seeds
from tests.unit.client.simulated.network import Faults
from tests.unit.client.simulated.world import MEMBERS, Interrupted, World

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

pytestmark = pytest.mark.slow

NEW_RUNS = 50
BAD = Faults(late=0.1, answer_lost=0.1, silent=0.05, request_lost=0.05)
"""A network in which every third message meets a fault."""
QUIET = 60.0
"""Virtual seconds after which every late message has arrived."""
GIVING_UP = (EtcdError, TimeoutError)


@pytest.fixture(
    params=[
        *seeds(12, short=2),
        *(pytest.param(None, id=f"new{n}", marks=pytest.mark.long) for n in range(NEW_RUNS)),
    ]
)
def world(request: pytest.FixtureRequest, make_world) -> World:
    seed = new_seed() if request.param is None else request.param
    print(f"seed {seed}")  # shown if the test fails
    return make_world(seed)


async def hold_lock(client: AsyncClient, lease: Any, limit: float | None) -> None:
    lock = client.lock("x", ttl=600, lease=lease)
    if await lock.acquire(timeout=limit):
        try:
            await asyncio.sleep(1)
        finally:
            await lock.release()


async def try_lock(client: AsyncClient, lease: Any, _: float | None) -> None:
    lock = client.lock("x", ttl=600, lease=lease)
    if await lock.acquire(blocking=False):
        await lock.release()


async def lead(client: AsyncClient, lease: Any, limit: float | None) -> None:
    election = client.election("x", ttl=600, lease=lease)
    if await election.campaign("one", timeout=limit):
        try:
            await election.proclaim("two")
        finally:
            await election.resign()


async def meet(client: AsyncClient, lease: Any, limit: float | None) -> None:
    barrier = client.double_barrier("x", 1, ttl=600, lease=lease)
    await barrier.enter(timeout=limit)
    await barrier.leave(timeout=limit)


WORKS: dict[str, Callable[[AsyncClient, Any, float | None], Awaitable[None]]] = {
    "lock": hold_lock,
    "trylock": try_lock,
    "election": lead,
    "double barrier": meet,
}


@pytest.mark.parametrize("limit", ["timeout", "wait_for"])
def test_no_queue_item_is_lost_or_duplicated_when_get_calls_time_out_or_are_cancelled(
    world: World, limit: str
) -> None:
    async def run() -> None:
        client = world.client()
        latency = world.rng.choice([0.01, 0.2])  # the slow ones are slower than what callers allow
        world.network.faults = Faults(latency=latency)
        queue = client.queue("q")
        items = [str(number).encode() for number in range(10)]
        for item in items:
            await queue.put(item)
        taken: list[bytes] = []
        while world.store.keys(b"q"):
            seconds = world.rng.uniform(0.001, 5 * latency)
            with contextlib.suppress(*GIVING_UP):
                if limit == "timeout":
                    taken.append(await queue.get(timeout=seconds))
                else:
                    taken.append(await asyncio.wait_for(queue.get(), seconds))
            await asyncio.sleep(0.1)
            if not world.store.keys(b"q"):
                await asyncio.sleep(3)  # the last one may be given back
        assert sorted(taken) == items
        await client.close()

    world.run(run())


@pytest.mark.in_ci("0-*")
@pytest.mark.parametrize("ttl", [3, 5, 7])
def test_keep_alive_preserves_a_short_lease_while_one_cluster_member_is_frozen(
    world: World, ttl: int
) -> None:
    async def run() -> None:
        async with world.client() as client, client.lease(ttl) as lease:
            await asyncio.sleep(world.rng.uniform(0, ttl))
            world.network.frozen.add(world.rng.choice(MEMBERS))
            await asyncio.sleep(QUIET)
            assert lease.alive
            assert lease.id in world.store.leases

    world.run(run())


@pytest.mark.in_ci("0-*")
@pytest.mark.parametrize("work", WORKS)
def test_delayed_requests_do_not_recreate_keys_of_recipes_that_have_already_finished(
    world: World, work: str
) -> None:
    """The lease is the caller's, so its end does not clean up."""

    async def run() -> None:
        async with world.client() as client:
            lease = await client.lease(100_000)
            world.network.faults = BAD
            for _ in range(5):
                with contextlib.suppress(*GIVING_UP):
                    await WORKS[work](client, lease, world.rng.choice([1, 30]))
            world.network.faults = Faults()
            await asyncio.sleep(QUIET)
            assert world.store.keys(b"x/") == []

    world.run(run())


def test_a_lock_has_one_holder_at_a_time(world: World) -> None:
    """What is written under `held` has the fences of the holders in their order."""

    async def contend(client: AsyncClient, lease: Any) -> None:
        for _ in range(4):
            lock = client.lock("x", ttl=20, lease=lease)
            with contextlib.suppress(*GIVING_UP):
                if not await lock.acquire(timeout=world.rng.choice([1, 30])):
                    continue
                fence = str(lock.revision)
                try:
                    for _ in range(3):
                        with contextlib.suppress(*GIVING_UP):
                            await client.txn().when(lock.held()).then(put("fence", fence)).commit()
                        await asyncio.sleep(world.rng.uniform(0, 1))
                finally:
                    await lock.release()

    async def run() -> None:
        async with world.client() as one, world.client() as two:
            shared = await one.lease(100_000)
            world.network.faults = BAD
            await asyncio.gather(contend(one, shared), contend(one, shared), contend(two, None))
            world.network.faults = Faults()
        events = [event.kv for event in world.store.history if event.kv.key == b"fence"]
        fences = [int(kv.value) for kv in events]
        assert fences == sorted(fences)
        assert fences

    world.run(run())


@pytest.mark.in_ci("plain-once-own lease-lock", "identified-once-own lease-*")
@pytest.mark.parametrize("work", WORKS)
@pytest.mark.parametrize("own", [True, False], ids=["own lease", "caller's lease"])
@pytest.mark.parametrize(
    "again", [0, 1, pytest.param(2, marks=pytest.mark.long)], ids=["once", "twice", "twice later"]
)
def test_cancelling_a_recipe_at_any_await_leaves_no_keys_or_leases(
    make_world, work: str, own: bool, again: int
) -> None:
    async def cancelled(world: World, nth: int) -> bool:
        async with world.client() as client:
            lease = None if own else await client.lease(100_000)
            kept = set(world.store.leases)

            async def interrupted() -> None:
                await Interrupted(WORKS[work](client, lease, None), {nth, nth + again})

            task = asyncio.ensure_future(interrupted())
            start = world.loop.time()
            await asyncio.wait([task])
            assert world.loop.time() - start < 1 + 2 * GRACE
            if again:
                await asyncio.sleep(1)
            assert world.store.keys(b"x") == [], nth
            assert set(world.store.leases) == kept, nth
            return task.cancelled()

    for nth in range(1, 100):
        if not any((world := make_world(seed)).run(cancelled(world, nth)) for seed in range(3)):
            break
    assert nth > 2


def test_timed_out_lock_acquires_and_lease_grants_leave_no_lease_on_the_server(
    world: World,
) -> None:
    async def run() -> None:
        async with world.client() as client:
            for _ in range(10):
                with contextlib.suppress(*GIVING_UP):
                    lock = client.lock("x", ttl=600)
                    if await lock.acquire(timeout=world.rng.uniform(0.001, 0.005)):
                        await lock.release()
                with contextlib.suppress(Unavailable):
                    lease = await client.lease(600, timeout=world.rng.uniform(0.001, 0.005))
                    await lease.revoke()
            await asyncio.sleep(10)
            assert not world.store.leases

    world.run(run())


LIMITED: dict[str, Callable[[AsyncClient], Awaitable[object]]] = {
    "lock": lambda client: client.lock("x").acquire(timeout=2),
    "election": lambda client: client.election("x").campaign("me", timeout=2),
    "double barrier": lambda client: client.double_barrier("x", 2).enter(timeout=2),
    "barrier": lambda client: client.barrier("gate").wait(timeout=2),
    "queue": lambda client: client.queue("x").get(timeout=2),
    "priority queue": lambda client: client.priority_queue("x").get(timeout=2),
    "lease": lambda client: client.lease(60, timeout=2),
    "put": lambda client: client.put("x", "", timeout=2),
    "get": lambda client: client.get("x", timeout=2),
}


@pytest.mark.in_ci("0-*")
@pytest.mark.parametrize("call", LIMITED)
def test_calls_respect_their_timeouts_when_all_servers_stop_responding(
    world: World, call: str
) -> None:
    async def fall_silent() -> None:
        await asyncio.sleep(world.rng.uniform(0, 0.1))
        world.network.frozen.update(MEMBERS)

    async def run() -> None:
        async with world.client() as client:
            await client.barrier("gate").hold()
            silence = asyncio.ensure_future(fall_silent())
            start = world.loop.time()
            with contextlib.suppress(*GIVING_UP):
                await LIMITED[call](client)
            assert world.loop.time() - start <= 2 + GRACE + 0.01
            await silence

    world.run(run())


def test_a_timed_out_write_is_marked_maybe_applied_and_a_read_is_not() -> None:
    world = World(0)

    async def run() -> None:
        # One member: another would only be asked for a ticket.
        async with AsyncClient(MEMBERS[0]) as client:
            lease = await client.lease(60)
            await client.put("x", "")  # gets the ticket
            world.network.faults = Faults(silent=1.0, latest=0.1)
            for call in (lambda: lease.revoke(timeout=0.5), lambda: client.lease(60, timeout=0.5)):
                with pytest.raises(Unavailable) as late:
                    await call()
                assert late.value.maybe_applied
            with pytest.raises(Unavailable) as late:
                await client.get("x", timeout=0.5)
            assert not late.value.maybe_applied
            world.network.faults = Faults()

    world.run(run())


@pytest.mark.parametrize("work", WORKS)
def test_closing_a_client_ends_its_waiting_callers_and_removes_their_keys(work: str) -> None:
    world = World(0)

    async def run() -> None:
        async with world.client() as other, other.lock("x"):
            (held,) = world.store.keys(b"x/")
            client = world.client()
            task = asyncio.ensure_future(WORKS[work](client, None, None))
            await asyncio.sleep(1)
            await client.close()
            assert world.store.keys(b"x/") == [held]
            assert len(world.store.leases) == 1
            await asyncio.wait([task])
            assert isinstance(task.exception(), EtcdError | None)

    world.run(run())


def test_the_held_txn_condition_of_a_lock_or_election_is_true_only_while_it_is_owned() -> None:
    world = World(0)

    async def run() -> None:
        async with world.client() as client:
            for make in (client.lock, client.election):
                contender: Any = make("x")
                conditions = [contender.held()]
                world.network.frozen.update(MEMBERS)
                start = contender.acquire if make == client.lock else contender.campaign
                with pytest.raises(Unavailable):
                    await start(timeout=0.5)
                for member in MEMBERS:
                    world.network.thaw(member)
                conditions.append(contender.held())
                assert await start()
                assert await client.txn().when(contender.held()).commit()
                await (contender.release if make == client.lock else contender.resign)()
                conditions.append(contender.held())
                for condition in conditions:
                    assert not await client.txn().when(condition).commit()

    world.run(run())


def test_every_queue_item_is_processed_although_workers_die_mid_job(world: World) -> None:
    done: list[bytes] = []

    async def work(client: AsyncClient) -> None:
        queue = client.queue("q")
        while True:
            async with queue.claim(ttl=5) as item:
                await asyncio.sleep(world.rng.uniform(0, 1))
                if world.rng.random() < 0.3:
                    raise LeaseLost
                done.append(item)

    async def run() -> None:
        async with world.client() as client:
            items = [str(number).encode() for number in range(8)]
            for item in items:
                await client.queue("q").put(item)
            while world.store.keys(b"q"):
                worker = world.client()
                tasks = [asyncio.ensure_future(work(worker)) for _ in range(3)]
                await asyncio.wait(tasks, timeout=world.rng.uniform(0, 10))
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks)
                await worker.close()
            assert set(done) == set(items)
            assert world.store.keys(b"q#/run/") == []

    world.run(run())


@pytest.mark.parametrize("is_elected", [False, True], ids=["given up", "resigned"])
def test_a_delayed_campaign_leaves_no_key_if_the_store_was_full_at_the_withdrawal(is_elected):
    world = World(0)
    network = world.network

    async def run() -> None:
        async with world.client() as client, client.lease(600) as lease:
            election = client.election("x", lease=lease)
            # The client asks each member once whether it identifies writes.
            for _ in range(10):
                await client.put("first", "write")
            network.frozen.update(MEMBERS)
            campaign = asyncio.create_task(election.campaign(timeout=20 if is_elected else 0.5))
            await asyncio.sleep(0.1)
            delayed = [work for member in MEMBERS for work in network._held.pop(member, [])]
            network.frozen.clear()
            assert delayed
            if is_elected:
                assert await campaign
            world.store.fill(is_full=True)
            with pytest.raises(NoSpace):
                await client.put("large", bytes(100_000))
            await asyncio.gather(campaign, return_exceptions=True)
            if is_elected:
                await election.resign()
            await asyncio.sleep(30)

            world.store.fill(is_full=False)
            for alarm in await client.maintenance.alarms():
                await client.maintenance.disarm(alarm.member_id)
            for work in delayed:
                network.after(0.0, work)
            await asyncio.sleep(5)
            assert world.store.keys(b"x/") == []

    world.run(run())

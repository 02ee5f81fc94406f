"""Under a lease that the program keeps, a release that has failed is retried; virtual time."""

import asyncio
from contextlib import suppress
from functools import partial
from types import SimpleNamespace

import pytest

from pykvd.client import errors
from pykvd.client.services.cancellation import UNDO_TIMEOUT
from pykvd.client.sync.runner import HELPERS
from tests.unit.client.simulated import threads
from tests.unit.client.simulated.actors import Program
from tests.unit.client.simulated.network import Faults
from tests.unit.client.simulated.plan import KINDS

OUTAGE = 5 * UNDO_TIMEOUT
RECIPES = {
    "lock": lambda db, lease: db.lock("x", lease=lease),
    "semaphore": lambda db, lease: db.semaphore("x", 2, lease=lease),
    "election": lambda db, lease: db.election("x", lease=lease),
    "double barrier": lambda db, lease: db.double_barrier("x", 1, lease=lease),
}
OUTAGES = {"refused": Faults(refused=1), "lost": Faults(request_lost=1)}


@pytest.fixture(params=KINDS)
def play(request, world):
    """Runs a scenario with an actor of each client, and a lease that the actor renews."""

    def run_scenario(scenario, ttl=600):
        async def with_lease(actor):
            lease = await actor.do(partial(actor.client.lease, ttl))
            lease.keep_alive()
            await scenario(actor, lease)

        async def main():
            run = SimpleNamespace(world=world, login=lambda _: {}, view_of=lambda client: client)
            actor = Program(run, 1, request.param).actor()
            await actor.start(with_lease(actor))
            await actor.program.close()
            await asyncio.sleep(2)
            assert not threads.where(world.threads)
            assert asyncio.all_tasks() == {asyncio.current_task()}

        world.run(main())

    return run_scenario


@pytest.fixture
def world(make_world):
    return make_world(1)


async def end_block_in_outage(world, actor, block, faults=OUTAGES["refused"]):
    async def body(_):
        world.network.faults = faults

    with suppress(errors.Unavailable):  # of a double barrier
        await actor._block(block, body)


@pytest.mark.parametrize("outage", OUTAGES)
@pytest.mark.parametrize("recipe", RECIPES)
def test_a_lock_like_recipe_exited_during_a_long_outage_is_released_afterwards(
    world, play, recipe, outage
):
    @play
    async def _(actor, lease):
        block = RECIPES[recipe](actor.client, lease)
        await end_block_in_outage(world, actor, block, OUTAGES[outage])
        await actor.sleep(OUTAGE)
        assert world.store.keys(b"x/")
        world.network.faults = Faults()
        await actor.sleep(3)
        assert not world.store.keys(b"x/")
        assert lease.alive


@pytest.mark.parametrize("recipe", ["lock", "election"])
def test_a_lock_or_election_waiter_that_times_out_in_an_outage_deletes_its_key_later(
    world, play, recipe
):
    @play
    async def _(actor, lease):
        await actor.do(actor.client.lock("x", ttl=600).acquire)
        holder = world.store.keys(b"x/")
        waiter = RECIPES[recipe](actor.client, lease)
        take = waiter.acquire if recipe == "lock" else waiter.campaign
        world.scheduler.after(1, lambda: setattr(world.network, "faults", OUTAGES["refused"]))
        with suppress(errors.Unavailable):
            assert not await actor.do(partial(take, timeout=2))
        await actor.sleep(OUTAGE)
        assert world.store.keys(b"x/") != holder
        world.network.faults = Faults()
        await actor.sleep(3)
        assert world.store.keys(b"x/") == holder


@pytest.mark.parametrize("recipe", ["lock", "election"])
def test_a_lock_or_election_key_whose_put_lost_its_response_is_deleted_after_a_long_outage(
    world, play, recipe
):
    @play
    async def _(actor, lease):
        await actor.do(partial(actor.client.put, "first write", ""))
        contender = RECIPES[recipe](actor.client, lease)
        world.network.faults = Faults(answer_lost=1)
        world.scheduler.after(1, lambda: setattr(world.network, "faults", OUTAGES["refused"]))
        with pytest.raises(errors.Unavailable):
            await actor.do(contender.acquire if recipe == "lock" else contender.campaign)
        await actor.sleep(OUTAGE)
        assert world.store.keys(b"x/")
        world.network.faults = Faults()
        await actor.sleep(3)
        assert not world.store.keys(b"x/")


@pytest.mark.parametrize("recipe", ["lock", "election"])
def test_a_retried_lock_release_or_resign_does_not_delete_the_key_of_a_later_holder(
    world, play, recipe
):
    async def take_over(lease_id):
        async with world.client(2) as other:
            await other.delete("x/", prefix=True)
            contender = RECIPES[recipe](other, await other.existing_lease(lease_id))
            assert await (contender.acquire() if recipe == "lock" else contender.campaign())

    @play
    async def _(actor, lease):
        world.network.spared = 2
        tasks = []

        def start():
            tasks.append(world.loop.create_task(take_over(lease.id)))

        await end_block_in_outage(world, actor, RECIPES[recipe](actor.client, lease))
        keys = world.store.keys(b"x/")
        world.scheduler.after(1, partial(world.loop.run, start))
        await actor.sleep(OUTAGE)
        world.network.faults = Faults()
        await actor.sleep(3)
        assert tasks[0].result() is None
        assert world.store.keys(b"x/") == keys


def test_a_denied_lock_release_is_retried_in_the_background_until_permission_is_restored(world):
    async def main():
        async with world.client(2, user="root", password="secret") as root:
            for name in ("root", "app"):
                await root.auth.add_role(name)
                await root.auth.add_user(name, "secret")
                await root.auth.grant_role(name, name)
            await root.auth.grant_permission("app", "readwrite", "x", "y")
            await root.auth.enable()
            async with world.client(user="app", password="secret") as db:
                lease = await db.lease(600)
                lock = db.lock("x", lease=lease)
                await lock.acquire()
                await root.auth.grant_permission("app", "read", "x", "y")
                with pytest.raises(errors.PermissionDenied):
                    await lock.release()
                await asyncio.sleep(OUTAGE)
                await root.auth.grant_permission("app", "readwrite", "x", "y")
                await asyncio.sleep(3)
                assert not world.store.keys(b"x/")

    world.run(main())


def test_the_key_of_a_barrier_hold_call_cancelled_in_an_outage_is_deleted_after_the_outage(world):
    async def main():
        async with world.client() as db:
            await db.put("first write", "")
            holding = asyncio.create_task(db.barrier("x").hold())
            while not world.store.keys(b"x"):  # noqa: ASYNC110 - virtual time
                await asyncio.sleep(1e-5)
            world.network.faults = OUTAGES["refused"]
            assert holding.cancel()
            await asyncio.sleep(OUTAGE)
            assert world.store.keys(b"x")
            world.network.faults = Faults()
            await asyncio.sleep(3)
            assert not world.store.keys(b"x")

    world.run(main())


def test_background_retries_of_a_failed_lock_release_stop_when_the_lease_is_lost(world, play):
    async def scenario(actor, lease):
        await end_block_in_outage(world, actor, actor.client.lock("x", lease=lease))
        await actor.sleep(OUTAGE)
        assert lease.lost.is_set()
        calls = len(world.network.log)
        await actor.sleep(OUTAGE)
        assert len(world.network.log) == calls

    play(scenario, ttl=30)


def test_background_retries_of_many_failed_lock_releases_share_a_few_threads(world, play):
    @play
    async def _(actor, lease):
        locks = [actor.client.lock(f"x{number}", lease=lease) for number in range(3 * HELPERS)]
        for lock in locks:
            await actor.do(lock.acquire)
        world.network.faults = OUTAGES["refused"]
        for lock in locks:
            with pytest.raises(errors.Unavailable):
                await actor.do(lock.release)
        await actor.sleep(1)
        assert len(threads.where(world.threads)) <= HELPERS + 2  # the actor's, and the renewer

"""How long the end of a block delays its body's exception, and what it still does; virtual time."""

import asyncio
import warnings
from functools import partial

import pytest

from pykvd.client import errors
from pykvd.client.services.cancellation import GRACE
from tests.unit.client.simulated.network import Faults
from tests.unit.client.simulated.plan import KINDS
from tests.unit.client.simulated.world import MEMBERS, World
from tests.unit.client.virtual_runs import as_actor, running

BLOCKS = {
    "lease": lambda db: db.lease(600),
    "lock": lambda db: db.lock("x", ttl=600),
    "election": lambda db: db.election("x", ttl=600),
    "claim": lambda db: db.queue("q").claim(ttl=600),
    "double barrier": lambda db: db.double_barrier("x", 1, ttl=600),
    "registration": lambda db: db.register("x", ttl=600),
}


class Stop(BaseException):
    """As KeyboardInterrupt, which would end pytest."""


@pytest.fixture
def world():
    return World(1, identifies=True)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("failure", [Stop, ValueError], ids=["frozen", "refused"])
def test_an_exception_leaves_a_recipes_with_block_at_once_in_an_outage_and_cleanup_follows(
    world, kind, failure
):
    network, raised_at = world.network, []

    async def body(_):
        if failure is Stop:
            network.frozen.update(MEMBERS)
        else:
            network.faults = Faults(refused=1)
        raised_at.append(world.scheduler.now)
        raise failure

    async def scenario(actor):
        await actor.do(partial(actor.client.queue("q").put, ""))
        for name, make in BLOCKS.items():
            with pytest.raises(failure):
                await actor._block(make(actor.client), body)
            assert world.scheduler.now - raised_at[-1] < GRACE + 0.05, name
            network.faults = Faults()
            for member in MEMBERS:
                network.thaw(member)
            await actor.sleep(8)
            assert not world.store.leases, name

    as_actor(world, kind, scenario)


def test_an_exception_in_a_queue_claim_block_marks_the_item_failed_even_with_slow_servers(world):
    @running(world)
    async def _(client):
        await client.queue("q").put("")
        world.network.faults = Faults(latency=2)
        with pytest.raises(ZeroDivisionError):
            async with client.queue("q").claim(attempts=1):
                raise ZeroDivisionError
        assert world.store.keys(b"q#/failed/")


@pytest.mark.parametrize(("failure", "waits"), [(ValueError, True), (Stop, False)])
def test_an_error_in_a_double_barrier_block_waits_for_all_to_leave_but_an_interrupt_does_not(
    world, failure, waits
):
    @running(world)
    async def _(client):
        async def stay():
            async with client.double_barrier("x", 2):
                await asyncio.sleep(30)

        began, other = world.loop.time(), asyncio.create_task(stay())
        with pytest.raises(failure):
            async with client.double_barrier("x", 2):
                raise failure
        assert (world.loop.time() - began > 30) == waits
        await other


def test_a_timed_out_double_barrier_leave_deletes_its_key_although_the_lease_lives_on(world):
    @running(world)
    async def _(client):
        lease = await client.lease(600)
        first, second = (client.double_barrier("x", 2, lease=lease) for _ in range(2))
        entering = asyncio.create_task(first.enter())
        await asyncio.sleep(1)
        (key,) = world.store.keys(b"x/")
        await second.enter()
        await entering
        with pytest.raises(TimeoutError):
            await first.leave(timeout=1)  # the first to enter would leave last
        assert key not in world.store.keys(b"x/")
        await second.leave()


def test_a_lock_or_queue_claim_block_reraises_an_interrupt_even_if_its_own_exit_fails(world):
    async def interrupt(block, before):
        async with block:
            await before()
            raise Stop

    @running(world)
    async def _(client):
        await client.queue("q").put("")
        lock, claim = client.lock("x"), client.queue("q").claim(retry_delay=lambda _: 1 / 0)
        with warnings.catch_warnings(record=True, action="error") as shown:
            for block, before in [
                (lock, lock.release),
                (lock, lambda: client.delete(lock.key)),
                (claim, client.leases),
            ]:
                with pytest.raises(Stop):
                    await interrupt(block, before)
        assert [each.category for each in shown] == [errors.LeaseLostWarning]

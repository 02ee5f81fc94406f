"""`touch` leaves few leases, and changes the life of no other key; on virtual time."""

import asyncio
import math

import pytest

from tests.unit.client.virtual_runs import at_level, running


@pytest.fixture(params=["etcd", pytest.param(5, marks=pytest.mark.slow)])
def world(request):
    return at_level(request.param)


def test_repeatedly_refreshing_a_keys_ttl_with_touch_keeps_at_most_two_leases(world):
    @running(world)
    async def _(client):
        await client.put("k", "v")
        for _ in range(6):
            assert await client.touch("k", 3)
            await asyncio.sleep(1)
            assert len(await client.leases()) <= (1 if world.store.identifies else 2)
        await asyncio.sleep(4)
        assert not await client.touch("k", 3)
        assert not await client.leases()


def test_refreshing_a_keys_ttl_does_not_extend_another_key_on_the_same_lease(world):
    @running(world)
    async def _(client):
        view = client.namespace("app/")
        await view.put("k", "v")
        await view.touch("k", 6)
        await client.put("other", "v", lease=(await view.get("k")).lease)
        await asyncio.sleep(4)
        for _ in range(3):
            await view.touch("k", 6)
        assert await client.ttl("other") <= 2 < await view.ttl("k")


def test_touch_applies_each_new_ttl_and_infinity_makes_the_key_permanent(world):
    @running(world)
    async def _(client):
        await client.put("k", "v")
        for ttl in (600, 5, math.inf, 600):
            assert await client.touch("k", ttl)
            assert ttl - 2 <= await client.ttl("k") <= ttl
        assert await client.get_text("k") == "v"
        assert not await client.touch("absent", math.inf)


def test_undo_after_removing_a_keys_ttl_warns_that_it_restored_only_the_expiry(world):
    @running(world)
    async def _(client):
        await client.put("k", "good")
        await client.put("k", "bad", ttl=60)
        await client.touch("k", math.inf)
        with pytest.warns(RuntimeWarning, match="only the expiry"):
            assert (await client.undo("k", without_lease=True)).earlier.value == b"good"

"""Runs in which the model of the recipes has found a fault, with their events written out."""

import asyncio

import pytest

from pykvd.client import AsyncClient
from tests.unit.client.simulated.world import MEMBERS


@pytest.fixture
def world(make_world):
    return make_world(1)


def running(world):
    """Decorates a scenario, and runs it with a client of one member."""

    async def run(scenario):
        async with AsyncClient(MEMBERS[0]) as client:
            await scenario(client)

    return lambda scenario: world.run(run(scenario))


def test_a_watch_that_is_closed_twice_leaves_the_next_one_alone(world):
    """The next stream gives the same id. A holder whose key was deleted closes its watch twice."""

    @running(world)
    async def _(client):
        first = await client.watch("a")
        first.close()
        second = await client.watch("b")
        first.close()
        await asyncio.sleep(1)
        await client.put("b", "seen")
        assert (await second.get(timeout=5)).value == b"seen"

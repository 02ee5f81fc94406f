"""Running recipes against a member on virtual time."""

import asyncio
from contextlib import suppress
from types import SimpleNamespace

import pytest

from pykvd.client import AsyncClient
from pykvd.client.errors import NoSpace
from tests.unit.client.simulated.actors import Program
from tests.unit.client.simulated.member import ETCD
from tests.unit.client.simulated.world import MEMBERS, World


def at_level(level):
    return World(1, level=ETCD if level == "etcd" else level)


async def work(queue, *, fails=False, **options):
    """The item and the attempt of one claim."""
    claim = queue.claim(**{"timeout": 100} | options)
    with suppress(ZeroDivisionError):
        async with claim as item:
            seen = item, claim.attempt
            if fails:
                raise ZeroDivisionError
    return seen


async def take(queue, call, **options):
    return await queue.get(**options) if call == "get" else (await work(queue, **options))[0]


async def until_counts(queue, counts, seconds=30):
    """Wait until a queue has these numbers of waiting, claimed, delayed and failed jobs."""
    async with asyncio.timeout(seconds):
        while await queue.counts() != counts:  # noqa: ASYNC110 - no event tells of a due time
            await asyncio.sleep(0.5)


async def fill(client, put, **limit):
    """Returns the number of items that a quota for all keys has room for."""
    await client.quotas.set("", **limit)
    for count in range(1000):
        try:
            await put("job")
        except NoSpace:
            return count
    pytest.fail("the quota refuses nothing")


def running(world):
    """Decorates a scenario, and runs it with a client of one member."""

    async def run(scenario):
        async with AsyncClient(MEMBERS[0]) as client:
            await scenario(client)

    return lambda scenario: world.run(run(scenario))


def as_actor(world, kind, scenario):
    """Run a scenario as a task of an asyncio client, or as a thread of a blocking one."""

    async def main():
        run = SimpleNamespace(world=world, login=lambda _: {}, view_of=lambda client: client)
        actor = Program(run, 1, kind).actor()
        await actor.start(scenario(actor))
        await actor.program.close()

    world.run(main())

"""What queues promise their workers, for each kind of queue and of server; on virtual time."""

import asyncio
from contextlib import suppress

import pytest

from pykvd.pb.pykvd_pb2 import LevelRequest
from pykvd.store.apply.commands import Command
from tests.unit.client.simulated.network import Faults
from tests.unit.client.simulated.world import World
from tests.unit.client.test_tasks import running


def at_level(level):
    world = World(1, identifies=level != "etcd")
    if level == 5:
        world.store.machine.apply(Command.LEVEL, LevelRequest(level=5))
    return world


@pytest.fixture(params=["etcd", 4, 5])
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
def test_callers_that_give_up_beside_a_producer_lose_no_item(world, jobs, way):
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
        left = await client.range("q/", prefix=True)
        assert sorted(taken + [each.value for each in left]) == items
        assert all(each.key.count(b"back") <= 1 for each in left)

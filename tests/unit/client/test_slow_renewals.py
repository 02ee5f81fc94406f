"""Renewals are retried quickly, which must not cost a lease when servers are only slow."""

import asyncio

from tests.unit.client.simulated.world import World


def test_a_lease_survives_when_the_network_suddenly_becomes_slow():
    world = World(1)

    async def main():
        async with world.client() as client, client.lease(10) as lease:
            await asyncio.sleep(5)
            world.network.delay = lambda: 0.7  # to connect, and for each direction
            await asyncio.sleep(60)
            assert lease.alive
            assert await lease.refresh() == 10

    world.run(main())

"""Renewals are retried quickly, which must not cost a lease when servers are only slow."""

import asyncio

import pytest

from tests.unit.client.simulated import transports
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


def test_refresh_returns_when_its_first_attempt_is_answered_after_a_retry_has_begun():
    world = World(1)

    async def main():
        async with world.client() as client:
            lease = await client.lease(10)
            world.network.delay = lambda: 0.4  # to connect, and for each direction
            began = world.scheduler.now
            assert await lease.refresh(timeout=1.5) == 10
            assert world.scheduler.now - began < 1.3

    world.run(main())


@pytest.mark.parametrize("is_method", [True, False], ids=["method", "option"])
def test_a_transports_reconnect_is_called_only_if_it_is_a_method(monkeypatch, is_method):
    world = World(1)
    calls = []
    reconnect = (lambda _: calls.append("reconnect")) if is_method else True
    monkeypatch.setattr(transports._Transport, "reconnect", reconnect, raising=False)

    async def main():
        async with world.client() as client, client.lease(10) as lease:
            world.network.cut_off.add(1)
            await asyncio.sleep(5)
            world.network.cut_off.clear()
            await asyncio.sleep(20)
            assert lease.alive

    world.run(main())
    assert bool(calls) == is_method

"""Renewals are retried quickly, which must not cost a lease when servers are only slow."""

import asyncio
from contextlib import suppress

import pytest

from pykvd.client import AsyncClient, DeadlineExceeded
from pykvd.client.transport import CallError
from pykvd.common.status import Code
from tests.unit.client.simulated import transports
from tests.unit.client.simulated.world import MEMBERS, World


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


def test_a_clients_first_renewal_keeps_a_dial_that_outlasts_the_attempt(monkeypatch):
    world = World(1)
    open_stream = transports.AsyncTransport.stream

    async def open_by_deadline(transport, path, deadline, metadata):
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline):
                await asyncio.sleep(1.6)
                return await open_stream(transport, path, deadline, metadata)
        raise CallError(Code.DEADLINE_EXCEEDED, "context deadline exceeded", sent=False)

    monkeypatch.setattr(transports.AsyncTransport, "stream", open_by_deadline)

    async def main():
        async with AsyncClient(MEMBERS[0]) as client:
            lease = await client.lease(10)
            assert await lease.refresh(timeout=2) == 10

    world.run(main())


def test_a_short_refresh_asks_for_a_new_connection_although_an_earlier_renewal_was_slow(
    monkeypatch,
):
    world = World(1)
    reconnects = []
    monkeypatch.setattr(
        transports._Transport, "reconnect", lambda _: reconnects.append(1), raising=False
    )

    async def main():
        async with AsyncClient(MEMBERS[0]) as client:
            lease = await client.lease(60)
            world.network.delay = lambda: 0.9
            await lease.refresh()
            reconnects.clear()
            world.network.delay = lambda: 0.01
            world.network.frozen.add(MEMBERS[0])
            with pytest.raises(DeadlineExceeded):
                await lease.refresh(timeout=2)
            assert reconnects

    world.run(main())

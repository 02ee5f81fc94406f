"""What a holder believes after a pause, before its renewer has run; on virtual time."""

import asyncio

import pytest

from pykvd.client import errors
from tests.unit.client.virtual_runs import running


def pause(client, seconds):
    """Only the client's clock moves, so the server may still renew the lease afterwards."""
    clock = client._engine.clock
    client._engine.clock = lambda: clock() + seconds


def test_a_lock_holder_whose_lease_survived_a_process_pause_still_notices_its_keys_deletion(
    make_world,
):
    @running(make_world(1))
    async def _(client):
        lock = client.lock("x", ttl=9)
        await lock.acquire()
        pause(client, 10)
        assert not lock.locked
        await asyncio.sleep(20)
        assert lock.locked
        await client.delete(lock.key)
        await asyncio.sleep(1)
        assert not lock.locked


def test_a_lock_block_succeeds_after_a_long_pause_only_if_its_release_finds_the_key(make_world):
    async def paused(client, *, deletes):
        async with client.lock("x", ttl=9) as lock:
            if deletes:
                await client.delete(lock.key)
            pause(client, 10)
            assert not lock.locked
            asyncio.get_running_loop().call_soon(pause, client, -10)

    @running(make_world(1))
    async def _(client):
        await paused(client, deletes=False)
        with pytest.raises(errors.LeaseLost):
            await paused(client, deletes=True)


def test_an_election_block_warns_after_a_long_pause_even_if_its_key_is_intact(make_world):
    @running(make_world(1))
    async def _(client):
        with pytest.warns(errors.LeaseLostWarning):
            async with client.election("x", ttl=9):
                pause(client, 10)


def test_client_lead_reruns_its_callback_after_a_process_pause_cost_the_leadership(make_world):
    @running(make_world(1))
    async def _(client):
        pauses = [0, 10]

        async def work(term):
            pause(client, seconds := pauses.pop())
            is_leading = term.leading
            pause(client, -seconds)  # as if a renewal had succeeded
            return is_leading

        assert await client.lead("x", work, ttl=9)
        assert not pauses

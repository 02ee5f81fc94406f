"""Which acquisition a release, or the end of a `with` block, ends."""

import asyncio
import warnings

import pytest

import pykvd
from pykvd.client.errors import Unavailable
from tests.unit.client.simulated.world import World


def run(scenario):
    async def main():
        async with world.client() as client:
            await scenario(client)

    world = World(1, identifies=True)
    world.run(main())


def test_a_locks_exit_method_called_later_releases_that_lock_and_not_one_entered_since():
    with pykvd.serve(port=0) as server, server.client() as client:
        one, other = client.lock("one"), client.lock("other")
        one.acquire()
        leave = one.__exit__
        other.__enter__()
        leave(None, None, None)
        del leave
        assert (one.locked, other.locked) == (False, True)


def test_exiting_an_election_block_after_resigning_does_not_depose_the_next_leader():
    async def scenario(client):
        election = client.election("x")
        async with election:
            await election.resign()
            other = asyncio.create_task(lead(election))
            await asyncio.sleep(1)
        assert await other

    async def lead(election):
        await election.campaign()
        await asyncio.sleep(2)
        return election.leading

    run(scenario)


def fail_next_plan(client):
    async def fail(_):
        del client._runner.settle
        raise Unavailable

    client._runner.settle = fail


def test_a_failed_release_of_a_semaphore_acquired_twice_frees_only_one_slot():
    async def scenario(client):
        places = client.semaphore("x", 2)
        await places.acquire()
        await places.acquire()
        fail_next_plan(client)
        with pytest.raises(Unavailable):
            await places.release()
        assert await client.count("x/", prefix=True) == 1

    run(scenario)


def test_a_failing_with_block_exit_of_a_lost_lock_does_not_release_the_reacquired_lock():
    async def scenario(client):
        lock = client.lock("x")
        leave = lock.__aexit__
        await asyncio.create_task(lock.__aenter__())
        await client.delete(lock.key)
        await lock.acquire()
        fail_next_plan(client)
        with warnings.catch_warnings(action="ignore"):
            await leave(None, None, None)
        assert lock.locked

    run(scenario)


def test_a_task_that_did_not_acquire_cannot_release_a_semaphore_with_several_holders():
    async def scenario(client):
        places = client.semaphore("x", 2)
        await places.acquire()
        await places.acquire()

        async def release_as_another_task():
            await places.release()

        with pytest.raises(RuntimeError, match="has no turn, and 2 others have one"):
            await asyncio.create_task(release_as_another_task())
        assert await client.count("x/", prefix=True) == 2

    run(scenario)


def test_two_concurrent_releases_of_a_semaphore_acquired_twice_pick_different_slots():
    """Threads can both choose before either has begun to release."""

    async def scenario(client):
        places = client.semaphore("x", 2)
        await places.acquire()
        await places.acquire()
        assert places._acquisitions.ending() is not places._acquisitions.ending()

    run(scenario)

"""Which acquisition `held()` and `revision` mean if tasks or threads share an object."""

import asyncio
import contextvars
from concurrent.futures import ThreadPoolExecutor

import pytest

import pykvd
from pykvd.client import errors
from tests.unit.client.virtual_runs import at_level, running

RECIPES = {
    "lock": lambda client: client.lock("x"),
    "semaphore": lambda client: client.semaphore("x", 2),
    "election": lambda client: client.election("x"),
    "claim": lambda client: client.queue("q").claim(),
}


async def passes(client, shared, after=None):
    if after:
        await after.wait()
    return bool(await client.txn().when(shared.held()).commit())


@pytest.mark.parametrize("recipe", RECIPES)
def test_a_subtask_has_the_guard_of_its_block_and_never_that_of_the_next_block(recipe):
    @running(at_level(5))
    async def _(client):
        await client.queue("q").put_many(["a", "b"])
        shared = RECIPES[recipe](client)
        between, during = asyncio.Event(), asyncio.Event()
        async with shared:
            late = [asyncio.create_task(passes(client, shared, at)) for at in (between, during)]
        between.set()
        assert not await late[0]
        async with shared:
            assert await asyncio.create_task(passes(client, shared))
            during.set()
            with pytest.raises(RuntimeError, match="has ended, and another"):
                await late[1]


@pytest.mark.parametrize("wrap", [asyncio.gather, asyncio.ensure_future])
def test_subtasks_inherit_locks_that_were_acquired_through_an_asyncio_wrapper(wrap):
    @running(at_level(5))
    async def _(client):
        locks = client.lock("x"), client.lock("y")
        for _ in range(3):
            for acquiring in [wrap(lock.acquire()) for lock in locks]:
                await acquiring
            for lock in locks:
                assert await asyncio.create_task(passes(client, lock))
                await lock.release()


def test_a_thread_without_an_acquisition_gets_a_guard_only_while_there_has_been_one():
    with pykvd.serve(port=None) as server, server.client() as client, ThreadPoolExecutor(1) as pool:
        lock = client.lock("x")
        pooled = client.lock("y", thread_local=False)
        with lock, pooled:
            assert client.txn().when(pool.submit(lock.held).result()).commit()
            first = contextvars.copy_context()
        with lock, pooled:
            for call in (lock.held, lambda: lock.revision):
                with pytest.raises(RuntimeError, match="there have been several"):
                    pool.submit(call).result()
                with pytest.raises(RuntimeError, match="has ended"):
                    pool.submit(first.run, call).result()
            inherited = pool.submit(contextvars.copy_context().run, lock.held).result()
            assert client.txn().when(inherited, pool.submit(pooled.held).result()).commit()


@pytest.mark.parametrize("recipe", ["lock", "semaphore"])
def test_by_default_a_block_that_has_lost_its_key_raises(recipe):
    @running(at_level(5))
    async def _(client):
        with pytest.raises(errors.LeaseLost):
            async with RECIPES[recipe](client) as lock:
                await client.delete(lock.key)


def test_a_cancellation_during_the_release_of_a_lost_lock_is_not_replaced_by_lease_lost():
    async def lose(client):
        async with client.lock("x") as lock:
            await lock.lease.revoke()
            asyncio.current_task().cancel()

    @running(at_level(5))
    async def _(client):
        with pytest.warns(errors.LeaseLostWarning), pytest.raises(asyncio.CancelledError):
            await asyncio.create_task(lose(client))

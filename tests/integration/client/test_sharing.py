"""One recipe object that threads or tasks share."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from pykvd.client import AsyncClient, Client
from tests.harness import PYKVD


@pytest.fixture(scope="module")
def kind():
    return PYKVD


@pytest.fixture
def client(server):
    with Client(server.endpoint) as client:
        yield client


@pytest.mark.parametrize("given", [False, True], ids=["own lease", "given lease"])
@pytest.mark.parametrize("recipe", ["lock", "election"])
def test_threads_take_turns(client, name, recipe, given):
    lease = client.lease(600) if given else None
    shared = getattr(client, recipe)(name, lease=lease, timeout=20, on_lost="raise")

    def work(_):
        with shared:
            client.put_json(name, client.get_json(name, 0) + 1)
            assert client.txn().when(shared.held()).commit()
        return shared.revision

    with ThreadPoolExecutor(4) as pool:
        assert len(set(pool.map(work, range(16)))) == client.get_json(name) == 16
    assert client.count(f"{name}/", prefix=True) == 0


@pytest.mark.parametrize("how", ["lock", "election", "wait_for"])
async def test_tasks_take_turns(server, name, how):
    async def count():
        await client.put_json(name, await client.get_json(name, 0) + 1)
        assert await client.txn().when(shared.held()).commit()

    async def work():
        for number in range(3):
            if how == "wait_for" and number:
                await asyncio.wait_for(shared.acquire(), 20)
                await count()
                await shared.release()
            else:
                async with shared:
                    await count()

    async with AsyncClient(server.endpoint) as client:
        shared = (client.election if how == "election" else client.lock)(name, timeout=20)
        await asyncio.gather(*(work() for _ in range(4)))
        assert await client.get_json(name) == 12
        assert await client.count(f"{name}/", prefix=True) == 0


def test_a_thread_that_failed_or_lost_does_not_act_for_the_holder(client, name):
    lock = client.lock(name)
    with ThreadPoolExecutor(1) as other:
        assert lock.acquire()
        client.delete(lock.key)
        assert other.submit(lock.acquire, timeout=20).result()
        assert not client.txn().when(lock.held()).commit()
        lock.release()
        assert not lock.acquire(blocking=False)
        assert not lock.locked
        with pytest.raises(RuntimeError, match="not held"):
            lock.release()
        assert client.txn().when(other.submit(lock.held).result()).commit()
        other.submit(lock.release).result()


def test_one_thread_may_acquire_and_another_release(client, name):
    lock = client.lock(name)
    with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as two:
        for first, second in ((one, two), (two, one)):
            assert first.submit(lock.acquire, timeout=20).result()
            assert lock.locked
            second.submit(lock.release).result()
    assert client.count(name, prefix=True) == 0


def test_each_thread_has_its_claim_and_its_place_at_the_barrier(client, name):
    queue = client.queue(f"{name}jobs")
    claim, barrier = queue.claim(timeout=20), client.double_barrier(name, 3)

    def work(item):
        queue.put(item)
        with claim as claimed:
            barrier.enter(20)
            barrier.leave(20)
            return claimed

    with ThreadPoolExecutor(3) as pool:
        assert sorted(pool.map(work, "abc")) == [b"a", b"b", b"c"]
    assert client.count(name, prefix=True) == 0

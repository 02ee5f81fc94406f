"""A recipe warns only of real harm, once and at the program's line; on virtual time."""

import asyncio
import linecache
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import pykvd
from pykvd.client import errors, nested, version
from pykvd.client.locks import line
from tests.harness import wait_until
from tests.unit.client.virtual_runs import at_level, running, take, work


@pytest.fixture(params=[pytest.param("etcd", marks=pytest.mark.slow), 5, 6])
def world(request):
    return at_level(request.param)


@pytest.fixture(autouse=True)
def _no_other_warning(recwarn):
    yield
    assert [str(each.message) for each in recwarn] == []


@contextmanager
def one_warning(text, *, at):
    with pytest.warns(RuntimeWarning, match=text) as seen:
        yield seen
    (warning,) = seen
    assert "pykvd/client" not in warning.filename
    assert at in linecache.getline(warning.filename, warning.lineno)


def test_a_claim_gets_its_item_even_if_warnings_are_turned_into_errors(world):
    @running(world)
    async def _(client):
        await client.queue("q").put("a")
        for _ in range(9):
            await work(client.queue("q"), fails=True)
        with warnings.catch_warnings(record=True, action="error") as seen:
            async with client.queue("q").claim() as value:
                assert value == b"a"
        assert [each.filename for each in seen] == [__file__]


@pytest.mark.parametrize("n", [1, 3])
def test_a_semaphore_does_not_count_nested_locks_or_data_under_its_prefix_as_holders(world, n):
    @running(world)
    async def _(client):
        for number in range(n):
            assert await client.semaphore(f"api/host{number}", 2).acquire()
            assert await client.lock(f"api/{number}").acquire()
            await client.put(f"api/{number}", "session", ttl=600)
            assert await client.semaphore("api", n).acquire(blocking=False)
        assert not await client.semaphore("api", n).acquire(blocking=False)


def test_a_blocking_lock_acquire_warns_of_data_keys_under_the_locks_prefix(monkeypatch):
    monkeypatch.setattr(line, "LONG_WAIT_S", 0.01)

    def wait_for_lock():
        return lock.acquire(timeout=60)

    with pykvd.serve(port=0) as server, server.client() as client, ThreadPoolExecutor(1) as pool:
        client.put("user/session", "token", ttl=600)
        lock = client.lock("user")
        with one_warning("'user/session'.*locks/", at="lock.acquire(") as seen:
            waiting = pool.submit(wait_for_lock)
            wait_until(lambda: len(seen), "the warning")
            client.delete("user/session")
            assert waiting.result()


def test_a_short_wait_for_a_lock_blocked_by_a_lock_under_its_prefix_gives_no_warning(world):
    @running(world)
    async def _(client):
        async with client.lock("table/row"):
            assert not await client.lock("table").acquire(blocking=False)
            assert not await client.lock("table").acquire(timeout=9)


def test_a_second_lock_waiter_is_also_warned_of_data_keys_under_the_locks_prefix(world):
    @running(world)
    async def _(client):
        await client.put("x/session", "token", ttl=600)
        lease = await client.lease(600)
        await client.put(b"x/%x" % lease.id, "", lease=lease)
        with one_warning("'x/session'", at="timeout=11"):
            for _ in range(2):
                assert not await client.lock("x").acquire(timeout=11)


def test_a_double_barrier_refuses_a_data_key_and_leaves_it_unchanged(world):
    @running(world)
    async def _(client):
        await client.put("x/ready", "yes")
        with pytest.raises(errors.NameConflict, match="'x/ready'"):
            await client.double_barrier("x", 2).enter()
        waiting = asyncio.ensure_future(client.double_barrier("y", 2).enter())
        await asyncio.sleep(1)
        await client.put("y/ready", "yes")
        with pytest.raises(errors.NameConflict, match="'y/ready'"):
            await waiting
        await client.put_many({"z/ready": "", "z/waiters-seen": "3"})  # as etcd's recipe leaves it
        async with client.double_barrier("z", 1):
            await client.put("z/ready", "yes")
        assert [await client.get_text(f"{name}/ready") for name in "xyz"] == ["yes"] * 3


def test_a_nonblocking_or_timed_acquire_of_a_lock_the_caller_holds_fails_without_a_warning(world):
    @running(world)
    async def _(client):
        async def other_task():
            async with client.lock("x"):
                pass

        async with client.lock("x"):
            between = asyncio.create_task(other_task())
            await asyncio.sleep(1)
            assert not await client.lock("x").acquire(blocking=False)
            assert not await client.lock("x").acquire(timeout=1)
        async with client.lock("x"):
            await between


def test_a_barrier_key_written_by_hand_blocks_and_is_released_only_if_it_has_no_value(world):
    @running(world)
    async def _(client):
        await client.put("pause", "maintenance until noon")
        with pytest.raises(TimeoutError, match="'pause' blocks"):
            await client.barrier("pause").wait(1)
        with pytest.raises(errors.NameConflict, match="has a value"):
            await client.barrier("pause").release()
        assert await client.get_text("pause") == "maintenance until noon"
        await client.put("pause", "")
        await client.barrier("pause").release()
        assert not world.store.keys(b"")


def test_queue_get_skips_an_item_that_a_worker_has_claimed(world):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        await queue.put_many(["a", "b"])
        async with queue.claim():
            assert await queue.get() == b"b"
            with pytest.raises(errors.QueueEmpty):
                await queue.get(blocking=False)


def test_deleting_a_claimed_queue_item_through_another_client_causes_no_error(world):
    @running(world)
    async def _(client):
        key = await client.queue("q").put("a")
        async with world.client(2) as other, client.queue("q").claim():
            await other.delete(key)
        assert not world.store.keys(b"")


@pytest.mark.parametrize("delay", [1, lambda _: 1], ids=["seconds", "function"])
def test_a_queue_item_retried_many_times_with_a_delay_is_delivered_without_a_warning(world, delay):
    @running(world)
    async def _(client):
        await client.queue("q").put("patient")
        for _ in range(10):
            await work(client.queue("q"), fails=True, retry_delay=delay)
        assert await take(client.queue("q"), "claim", retry_delay=delay) == b"patient"


def test_a_queue_item_delivered_for_the_tenth_time_warns_to_set_an_attempt_limit(world):
    @running(world)
    async def _(client):
        await client.queue("q").put("poison")
        for _ in range(9):
            await work(client.queue("q"), fails=True)
        with one_warning("10 times.*attempts=", at="async with claim"):
            for _ in range(2):
                await work(client.queue("q"), fails=True)


@pytest.mark.parametrize("delay", [0, 5])
def test_committing_one_queue_put_operation_in_several_transactions_enqueues_only_one_item(
    world, delay
):
    @running(world)
    async def _(client):
        job = client.queue("q").put_operation("job", delay=delay)
        await client.txn().when(version("absent") > 0).then(job).commit()
        await client.txn().then(job).otherwise(job).commit()
        for _ in range(2):
            await client.txn().then(nested(client.txn().then(job))).commit()
        assert world.store.keys(b"q#/job/") == [job.key]


@pytest.mark.parametrize("thread_local", [True, False])
def test_election_resign_from_a_task_that_never_campaigned_ends_the_current_leadership(
    world, thread_local
):
    @running(world)
    async def _(client):
        election, done = client.election("x", thread_local=thread_local), asyncio.Event()

        async def candidate():
            await election.campaign()
            await done.wait()

        candidates = asyncio.gather(candidate(), candidate())
        await asyncio.sleep(1)
        await client.delete((await election.leader()).key)
        await asyncio.sleep(1)
        await election.resign()
        assert not world.store.keys(b"")
        done.set()
        await candidates


@pytest.mark.parametrize("thread_local", [True, False])
def test_a_candidate_whose_key_was_deleted_can_campaign_again_and_resign(world, thread_local):
    @running(world)
    async def _(client):
        election = client.election("x", thread_local=thread_local)
        await election.campaign()
        await client.delete(election.key)
        await asyncio.sleep(1)
        await election.campaign()
        await election.resign()
        assert not world.store.keys(b"")


def test_on_a_shared_election_object_a_deposed_leaders_resign_ends_the_new_leadership(world):
    @running(world)
    async def _(client):
        async def other_task():
            await election.campaign()

        election = client.election("x", thread_local=False)
        await election.campaign()
        await client.delete(election.key)
        await asyncio.sleep(1)
        await asyncio.create_task(other_task())
        await election.resign()
        assert not world.store.keys(b"")


def test_a_lost_queue_claim_warns_at_the_line_of_its_with_statement(world):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        await queue.put("a")
        with one_warning("a job of 'q' was lost", at="queue.claim()"):
            async with queue.claim():
                await queue.clear()

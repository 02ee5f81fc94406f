"""One recipe object that threads or tasks share."""

import asyncio
import inspect
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from contextvars import ContextVar
from functools import partial
from unittest import mock

import pytest

from pykvd.client import AsyncClient, Client, LeaseLost
from pykvd.client.errors import DeadlineExceeded
from pykvd.client.wire.grpcio import GrpcioTransport
from tests.harness import PYKVD, eventually, wait_until


@pytest.fixture(scope="module")
def kind():
    return PYKVD


@pytest.fixture
def client(server):
    with Client(server.endpoint) as client:
        yield client


@pytest.mark.parametrize("given", [False, True], ids=["own lease", "given lease"])
@pytest.mark.parametrize("recipe", ["lock", "election"])
def test_threads_that_share_a_lock_object_exclude_each_other(client, name, recipe, given):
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
async def test_tasks_that_share_a_lock_object_exclude_each_other(server, name, how):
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


def test_thread_whose_lock_key_was_deleted_cannot_release_the_lock_another_thread_now_holds(
    client, name
):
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


def test_a_lock_acquired_in_one_thread_can_be_released_in_another(client, name):
    lock = client.lock(name)
    with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as two:
        for first, second in ((one, two), (two, one)):
            assert first.submit(lock.acquire, timeout=20).result()
            assert lock.locked
            second.submit(lock.release).result()
    assert client.count(name, prefix=True) == 0


def test_threads_sharing_one_queue_claim_object_each_get_a_different_job(client, name):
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


RECIPES = {
    "lock": ("acquire", "release", "locked"),
    "election": ("campaign", "resign", "leading"),
}
WRAPPERS = {
    "wait_for": lambda call: asyncio.wait_for(call, 20),
    "create_task": asyncio.create_task,
    "shield": asyncio.shield,  # noqa: TID251 - as programs do
    "gather": asyncio.gather,
}


def calls(shared, recipe):
    win, end, holds = RECIPES[recipe]
    return getattr(shared, win), getattr(shared, end), lambda: getattr(shared, holds)


@pytest.mark.parametrize("wrapper", [*WRAPPERS, "helper task"])
@pytest.mark.parametrize("recipe", RECIPES)
async def test_an_acquire_awaited_through_an_asyncio_wrapper_is_owned_by_the_calling_task(
    server, name, recipe, wrapper
):
    async def helper(call):
        return await call()

    def run(call):
        return WRAPPERS[wrapper](call()) if local else asyncio.create_task(helper(call))

    async def contenders(count):
        while await client.count(name, prefix=True) != count:  # noqa: ASYNC110 - the server's
            await asyncio.sleep(0.005)

    async def later():
        await run(win)
        order.append("second")
        assert holds()
        await run(end)

    order, local = [], wrapper in WRAPPERS
    async with AsyncClient(server.endpoint) as client, asyncio.timeout(20):
        win, end, holds = calls(getattr(client, recipe)(name, thread_local=local), recipe)
        assert inspect.iscoroutinefunction(win)
        await run(win)
        second = asyncio.create_task(later())
        await contenders(2)
        order.append("first")
        await run(end)
        await second
        await contenders(0)
    assert order == ["first", "second"]


@pytest.mark.parametrize("way", ["awaited", "awaited, made late", "wait_for"])
async def test_campaigns_created_in_one_task_and_awaited_in_others_lead_one_at_a_time(
    server, name, way
):
    async def worker(campaign, begin, end):
        await begin.wait()
        assert await (asyncio.wait_for(campaign, 20) if way == "wait_for" else campaign)
        leaders.append(election.revision)
        await end.wait()
        await election.resign()

    def hire():
        events.append((asyncio.Event(), asyncio.Event()))
        return group.create_task(worker(election.campaign(), *events[-1]))

    async def stands(count):
        return len(leaders) > 1 or await client.count(name, prefix=True) == count

    leaders, events = [], []
    async with AsyncClient(server.endpoint) as client, asyncio.TaskGroup() as group:
        election = client.election(name)
        for _ in range(0 if "late" in way else 3):
            hire()
        for number in range(3):
            if "late" in way:
                hire()
            events[number][0].set()
            await eventually(lambda: leaders, "a leader")
            while not await stands(number + 1):
                pass
        assert len(leaders) == 1
        for _, end in events:
            end.set()
    assert len(set(leaders)) == 3


@pytest.mark.parametrize("has_factory", [False, True])
async def test_an_election_leader_can_campaign_again_inside_asyncio_wait_for_without_blocking(
    server, name, has_factory
):
    async def traced(coroutine):
        return await coroutine

    if has_factory:  # as error trackers install
        loop = asyncio.get_running_loop()
        loop.set_task_factory(lambda _, work, **options: asyncio.Task(traced(work), **options))
    async with AsyncClient(server.endpoint) as client:
        election = client.election(name)
        for value in (b"first", b"second"):
            assert await asyncio.wait_for(election.campaign(value), 20)
            assert (await election.leader()).value == value


async def test_a_task_started_by_a_lock_holder_waits_for_the_lock_instead_of_raising(server, name):
    async with AsyncClient(server.endpoint) as client:
        lock = client.lock(name)
        await lock.acquire()
        with pytest.raises(RuntimeError, match="held already"):
            await lock.acquire()
        assert not await asyncio.create_task(lock.acquire(timeout=0.01))
        await lock.release()
        assert await client.count(name, prefix=True) == 0


def in_a_thread(call, *args, **kwargs):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(call, *args, **kwargs).result()


def test_after_the_holder_thread_exits_election_campaign_takes_over_but_lock_acquire_raises(
    client, name
):
    lock, election = client.lock(f"{name}lock"), client.election(f"{name}election")
    in_a_thread(lock.acquire)
    with pytest.raises(RuntimeError, match=r"held already.*thread_local=False"):
        lock.acquire()
    in_a_thread(election.campaign, "first")
    assert election.campaign("second")
    assert election.leader().value == b"second"
    election.resign()

    election.campaign()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(election.campaign, "waiter")
        wait_until(lambda: client.count(f"{name}election/", prefix=True) == 2, "the waiter")
        election.resign()
    with pytest.raises(RuntimeError, match=r"several compete.*thread_local=False"):
        election.campaign("third")
    assert election.leader().value == b"waiter"


@pytest.mark.parametrize("thread_local", [True, False])
def test_election_object_reports_leading_after_losing_its_key_and_winning_in_another_thread(
    client, name, thread_local
):
    election = client.election(name, thread_local=thread_local)
    with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as two:
        assert one.submit(election.campaign).result()
        client.delete(election.key)
        assert two.submit(election.campaign, timeout=20).result()
        assert election.leading
        guard = two.submit(election.held).result() if thread_local else election.held()
        assert client.txn().when(guard).commit()
        if thread_local:
            assert not client.txn().when(one.submit(election.held).result()).commit()
        election.resign()
    assert client.count(name, prefix=True) == 0


@pytest.mark.parametrize("recipe", RECIPES)
def test_with_thread_local_off_any_thread_can_release_a_shared_lock_or_election(
    client, name, recipe
):
    shared = getattr(client, recipe)(name, thread_local=False)
    win, end, holds = calls(shared, recipe)
    with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as two:
        assert one.submit(win).result()
        for thread in (one, two):
            with suppress(DeadlineExceeded):  # a busy server may not answer that soon
                assert not thread.submit(win, timeout=0.01).result()
        assert two.submit(holds).result()
        key = shared.key
        two.submit(end).result()
    assert client.get(key) is None
    wait_until(lambda: client.count(name, prefix=True) == 0, "the end of the failed attempts")


def test_a_shared_double_barrier_can_be_entered_and_left_by_different_pool_threads(client, name):
    barrier = client.double_barrier(name, 3, thread_local=False)
    for call in (barrier.enter, barrier.leave):
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(call, [20] * 3))
    assert client.count(name, prefix=True) == 0


def test_lock_release_in_an_uninvolved_thread_raises_if_two_threads_have_acquired_it(client, name):
    lock = client.lock(name)
    with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as two:
        one.submit(lock.acquire).result()
        assert not two.submit(lock.acquire, blocking=False).result()
        with pytest.raises(RuntimeError, match=r"not held.*thread_local=False"):
            two.submit(lock.release).result()
        client.delete(lock.key)
        two.submit(lock.acquire).result()
        for call in (lock.release, lock.held):
            with pytest.raises(RuntimeError, match=r"2 others.*thread_local=False"):
                call()
        assert two.submit(lambda: lock.locked).result()


@pytest.mark.parametrize("recipe", RECIPES)
def test_shared_lock_or_election_reports_held_after_one_thread_loses_it_and_another_wins(
    client, name, recipe
):
    shared = getattr(client, recipe)(name, on_lost="ignore")
    _, _, holds = calls(shared, recipe)
    with closing(by_statement(shared)) as lost, closing(by_statement(shared)) as live:
        client.delete(in_a_thread(next, lost).key)
        in_a_thread(next, live)
        assert holds()
        client.delete(name, prefix=True)
        wait_until(lambda: not holds(), "the loss")


def test_resign_from_an_uninvolved_thread_raises_if_there_are_several_candidates(client, name):
    election = client.election(name)
    with ThreadPoolExecutor(2) as pool, client.election(name):
        for _ in range(2):
            pool.submit(lambda: election.campaign(timeout=20) and election.resign())
        wait_until(lambda: client.count(name, prefix=True) == 3, "the candidates")
        with pytest.raises(RuntimeError, match="2 others"):
            election.resign()


def by_statement(manager):
    with manager as entered:
        yield entered


def by_stack(manager):
    with ExitStack() as stack:
        yield stack.enter_context(manager)


@pytest.mark.parametrize("block", [by_statement, by_stack])
def test_a_with_block_exited_in_another_thread_releases_its_own_lock_or_queue_claim(
    client, name, block
):
    queue, lock = client.queue(f"{name}jobs"), client.lock(f"{name}lock", on_lost="raise")
    claim = queue.claim(timeout=20)
    queue.put("good")
    queue.put("bad")
    with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as two:
        good, bad = block(claim), block(claim)
        assert [one.submit(next, good).result(), two.submit(next, bad).result()] == [
            b"good",
            b"bad",
        ]
        two.submit(next, good, None).result()
        assert one.submit(bad.throw, ValueError()).exception()
        assert queue.get(timeout=20) == b"bad"

        lost, holder = block(lock), block(lock)
        client.delete(one.submit(next, lost).result().key)
        two.submit(next, holder).result()
        assert isinstance(two.submit(next, lost, None).exception(), LeaseLost)
        assert client.count(f"{name}lock/", prefix=True) == 1
        one.submit(next, holder, None).result()
    assert client.count(name, prefix=True) == 0


def test_a_lock_pushed_onto_an_exit_stack_is_released_without_affecting_another_lock(client, name):
    pushed, other = client.lock(f"{name}pushed"), client.lock(f"{name}other")
    pushed.acquire()
    with ExitStack() as stack:
        stack.push(pushed)
        other.__enter__()
    assert (pushed.locked, other.locked) == (False, True)
    other.__exit__(None, None, None)


def test_shared_queue_claim_deletes_each_threads_own_item_even_with_a_wrapped_exit_method(
    client, name, monkeypatch
):
    queue = client.queue(f"{name}jobs")
    claim, ends = queue.claim(timeout=20), []
    queue.put_many(["first", "second"])
    monkeypatch.setattr(type(claim), "__exit__", vars(type(claim))["__exit__"])  # to restore it
    original = type(claim).__exit__
    type(claim).__exit__ = lambda *arguments: ends.append(original(*arguments))  # as a tracer does
    with claim:
        in_a_thread(list, by_statement(claim))
        assert [kv.value for kv in client.range(f"{name}jobs#/job/", prefix=True)] == [b"first"]
    assert (len(ends), client.count(name, prefix=True)) == (2, 0)


async def test_tasks_sharing_a_lock_subclass_that_awaits_in_aenter_each_hold_and_release_the_lock(
    server, name
):
    async def work():
        async with lock:
            assert lock.locked

    async with AsyncClient(server.endpoint) as client:
        lock = client.lock(name, on_lost="raise")

        class Polite(type(lock)):
            async def __aenter__(self):
                await asyncio.sleep(0)
                return await super().__aenter__()

        lock.__class__ = Polite
        await asyncio.gather(work(), work())
        assert await client.count(name, prefix=True) == 0


@pytest.mark.parametrize("recipe", RECIPES)
def test_a_lock_can_be_released_and_reacquired_inside_its_with_block(client, name, recipe):
    with getattr(client, recipe)(name, on_lost="raise") as shared:
        win, end, _ = calls(shared, recipe)
        end()
        assert win()
    assert client.count(name, prefix=True) == 0


BLOCKS = {
    "acquire": lambda client, name: client.lock(name),
    "campaign": lambda client, name: client.election(name),
    "enter": lambda client, name: client.double_barrier(name, 1),
}


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("method", BLOCKS)
def test_entering_a_lock_or_other_recipes_with_block_calls_an_overridden_acquire_method(
    client, name, method, fails
):
    manager, seen = BLOCKS[method](client, name), []
    original = getattr(manager, method)

    def override(*args, **kwargs):
        seen.append(original(*args, **kwargs))
        if fails:
            raise ZeroDivisionError
        return seen[0]

    setattr(manager, method, override)
    with suppress(ZeroDivisionError), manager:
        assert client.count(name, prefix=True)
    assert len(seen) == 1
    wait_until(lambda: not client.count(name, prefix=True), "the release")


ENDS = {"acquire": "release", "campaign": "resign", "enter": "leave"}


@pytest.mark.parametrize("method", BLOCKS)
def test_leaving_a_lock_or_other_recipes_with_block_calls_an_overridden_release_method(
    make, server, name, method
):
    client = make(server.endpoint)
    manager = BLOCKS[method](client, name)
    kind = type(getattr(manager, "_target", manager))
    with (
        mock.patch.object(kind, method, return_value=True) as begin,
        mock.patch.object(kind, ENDS[method]) as end,
        manager,
    ):
        assert not client.count(name, prefix=True)
    assert (begin.call_count, end.call_count) == (1, 1)
    real = getattr(kind, ENDS[method])
    with mock.patch.object(kind, ENDS[method], autospec=True, side_effect=real) as end, manager:
        assert client.count(name, prefix=True)
        if make.kind == "async":  # a mock awaits only the coroutines of an `async def`
            end.side_effect = mock.AsyncMock(side_effect=partial(awaited, real))
    assert (end.call_count, client.count(name, prefix=True)) == (1, 0)


async def awaited(function, *args):
    return await function(*args)


async def test_a_with_block_releases_its_lock_even_if_an_overridden_release_does_nothing(
    server, name
):
    async with AsyncClient(server.endpoint) as client:
        lock = client.lock(name)
        lock.release = mock.AsyncMock()
        async with lock:
            pass
        assert (lock.release.await_count, await client.count(name, prefix=True)) == (1, 0)


@pytest.mark.parametrize("method", BLOCKS)
async def test_acquire_methods_of_async_recipes_can_be_mocked_with_autospec_and_awaited(
    server, name, method
):
    async with AsyncClient(server.endpoint) as client:
        manager = BLOCKS[method](client, name)
        kind = type(manager)
        for each in (getattr(kind, method), getattr(manager, method), kind.__aexit__):
            assert inspect.iscoroutinefunction(each)
        assert await getattr(mock.create_autospec(kind, instance=True), method)(timeout=1)
        with mock.patch.object(kind, method, autospec=True) as double:
            await getattr(manager, method)(timeout=1)
        double.assert_awaited_once_with(manager, timeout=1)


def test_a_custom_transport_sees_the_callers_context_variables(server, name):
    trace, seen = ContextVar("trace"), []

    class Tracing(GrpcioTransport):
        def unary(self, path, *args):
            seen.append(trace.get(None))
            return super().unary(path, *args)

    with Client(server.endpoint, transport=Tracing) as client:
        trace.set("mine")
        for make in BLOCKS.values():
            with make(client, name):
                pass
        client.queue(name).put("")
        client.queue(name).get(timeout=20)
    assert set(seen) == {"mine"}

"""`queue.work` with both clients, on virtual time."""

import asyncio
import json
import logging
import os
import socket
import threading
from contextlib import suppress
from functools import partial

import pytest

from pykvd.client import errors, put
from tests.unit.client.simulated.actors import Interrupt
from tests.unit.client.simulated.network import Faults
from tests.unit.client.simulated.world import MEMBERS
from tests.unit.client.virtual_runs import as_actor, at_level, running, work

pytestmark = pytest.mark.slow
both_clients = pytest.mark.parametrize("kind", ["asyncio", "blocking"])


@pytest.fixture
def world(make_world):
    return make_world(1)


async def work_for(world, actor, seconds, handler, values=("a",), **options):
    """Put items and work on them, until a stop after `seconds`; returns the queue."""
    queue = actor.client.queue("q")
    await actor.do(partial(queue.put_many, values))
    stop = threading.Event()
    world.scheduler.after(seconds, stop.set)
    await actor.do(partial(queue.work, actor.function(handler), stop=stop, **options))
    return queue


@both_clients
def test_a_failing_job_is_retried_with_its_progress_and_then_records_its_error(world, kind):
    seen = []

    async def scenario(actor):
        async def handler(job):
            seen.append((job.value, job.attempt))
            if job.value != b"good":
                assert await actor.do(partial(job.progress, "half"))
                raise KeyError("no such user")
            assert await actor.do(actor.client.txn().when(job.held()).commit)

        queue = await work_for(world, actor, 30, handler, ["bad", "good"], attempts=2)
        assert world.scheduler.now < 31.5
        (letter,) = await actor.do(queue.failed)
        assert (letter.value, letter.error) == (b"half", "KeyError: 'no such user'")
        assert (letter.host, letter.pid) == (socket.gethostname(), os.getpid())
        assert await actor.do(queue.counts) == (0, 0, 0, 1)
        assert await actor.do(partial(queue.put_back, letter))
        assert not world.store.keys(b"__")
        assert not world.store.leases

    as_actor(world, kind, scenario)
    assert seen == [(b"bad", 1), (b"good", 1), (b"half", 2)]


@both_clients
def test_a_job_that_passes_its_timeout_loses_its_claim_and_uses_an_attempt(world, kind):
    late = []

    async def scenario(actor):
        async def handler(job):
            await actor.sleep(4.9 if job.value == b"in time" else 8)
            if job.value == b"slow":
                late.append(bool(await actor.do(actor.client.txn().when(job.held()).commit)))
                late.append(await actor.do(partial(job.progress, "x")))

        options = {"attempts": 2, "retry_delay": 0, "job_timeout": 5}
        queue = await work_for(world, actor, 40, handler, ["slow", "in time"], **options)
        (letter,) = await actor.do(queue.failed)
        assert letter.error == "TimeoutError: the job has passed its job_timeout of 5 s"
        assert await actor.do(queue.counts) == (0, 0, 0, 1)

    as_actor(world, kind, scenario)
    assert late == ([] if kind == "asyncio" else [False] * 4)


@both_clients
@pytest.mark.parametrize("latency", [0.01, pytest.param(1.5, marks=pytest.mark.long)])
def test_a_stop_at_any_moment_uses_no_attempt_and_lets_a_begun_job_finish(world, kind, latency):
    attempts = []

    async def scenario(actor):
        async def handler(job):
            await actor.sleep(latency)
            attempts.append(job.attempt)

        world.network.faults = Faults(latency=latency)
        for step in range(1, 13):
            queue = await work_for(world, actor, step * latency / 3, handler, attempts=1)
        await work_for(world, actor, 150 * latency, handler, attempts=1)
        assert not any(await actor.do(queue.counts))

    as_actor(world, kind, scenario)
    assert attempts == [1] * 13


@both_clients
def test_a_job_of_a_backlog_takes_one_write_and_its_guard_ends_with_it(kind):
    world = at_level(6)
    values = [b"%d" % number for number in range(20)]
    seen = []

    async def scenario(actor):
        async def handler(job):
            for _, earlier in seen[-1:]:
                assert not await actor.do(actor.client.txn().when(earlier).commit)
            seen.append((job.value, job.held()))

        await work_for(world, actor, 3, handler, values, attempts=1)
        assert world.store.writes == 2 + len(values)  # with the put and the first claim
        assert (world.store.keys(b""), world.store.leases) == ([], {})

    as_actor(world, kind, scenario)
    assert [value for value, _ in seen] == values


@pytest.mark.parametrize("latency", [0.01, 1.0])
@pytest.mark.parametrize("way", ["stop", "cancel"])
def test_a_worker_that_ends_while_it_finishes_a_job_leaves_the_next_job_its_attempt(way, latency):
    world = at_level(6)

    @running(world)
    async def _(client):
        queue = client.queue("q")
        stop = asyncio.Event()

        async def handler(_):
            world.network.faults = Faults(latency=latency)
            world.store.changed.append(end)

        def end():
            world.store.changed.remove(end)
            assert len(world.store.keys(b"__claims/q/attempts/")) == 1
            world.loop.call_soon(stop.set if way == "stop" else working.cancel)

        await queue.put_many(["done", "next"])
        working = asyncio.ensure_future(queue.work(handler, attempts=1, stop=stop))
        await asyncio.wait([working])
        await asyncio.sleep(5 * latency)
        assert await work(queue, attempts=1, blocking=False) == (b"next", 1)


@both_clients
def test_an_exception_while_a_jobs_failure_is_logged_frees_the_job(kind, monkeypatch):
    world = at_level(6)

    def interrupt(_record):
        raise Interrupt

    async def scenario(actor):
        async def handler(_):
            raise KeyError

        with pytest.raises(Interrupt):
            await work_for(world, actor, 10, handler, attempts=2)
        assert not world.store.leases

    monkeypatch.setattr(logging.getLogger("pykvd.jobs"), "filters", [interrupt])
    as_actor(world, kind, scenario)


@both_clients
@pytest.mark.parametrize("seconds", [12, 35])
def test_a_server_that_hangs_during_a_job_uses_no_attempt_of_the_next_job(kind, seconds):
    world = at_level(6)
    seen = []

    def thaw():
        for endpoint in MEMBERS:
            world.network.thaw(endpoint)

    async def scenario(actor):
        async def handler(job):
            seen.append((job.value, job.attempt))
            if job.value == b"first":
                world.network.frozen.update(MEMBERS)
                world.scheduler.after(seconds, thaw)

        await work_for(world, actor, seconds + 12, handler, ["first", "next"], attempts=1)
        assert (world.store.keys(b""), world.store.leases) == ([], {})

    as_actor(world, kind, scenario)
    assert seen == [(b"first", 1), (b"next", 1)]


@pytest.mark.parametrize("event", ["is put again", "loses its claim", "meets a full quota"])
def test_a_backlog_is_finished_although_the_write_for_two_jobs_is_refused(event):
    world = at_level(6)
    seen = []

    @running(world)
    async def _(client):
        async def handler(job):
            seen.append(job.value)
            if job.value != b"first":
                return
            if event == "is put again":
                await other.put(job.key, "again")
            elif event == "loses its claim":
                await other.delete(b"__claims/" + job.key)
            else:
                await other.quotas.set("__claims/", max_bytes=1)

        async with world.client(2) as other:
            await client.queue("q").put_many(["first", "second"])
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client.queue("q").work(handler, attempts=1), 5)
        assert (world.store.keys(b""), world.store.leases) == ([], {})

    assert seen == [b"first", b"second"] + [b"again"] * (event == "is put again")


@both_clients
def test_outages_before_and_at_the_end_of_a_job_cost_no_attempt(world, kind):
    done = []

    def cut_off():
        world.network.cut_off.add(1)
        world.scheduler.after(12, world.network.cut_off.clear)

    async def scenario(actor):
        async def handler(job):
            done.append(job.value)
            cut_off()

        await actor.do(partial(actor.client.queue("q").put, "a", delay=5))
        world.scheduler.after(1, cut_off)
        queue = await work_for(world, actor, 90, handler, [], attempts=1)
        assert not any(await actor.do(queue.counts))

    as_actor(world, kind, scenario)
    assert done == [b"a"]


@both_clients
def test_a_handler_that_meets_a_full_quota_uses_no_attempt_and_lets_other_jobs_pass(kind):
    world = at_level(6)
    seen = []

    async def scenario(actor):
        async def handler(job):
            seen.append((job.value, job.attempt))
            if job.value == b"writes":
                await actor.do(partial(actor.client.put, "results/2", ""))

        await actor.do(partial(actor.client.put, "results/1", ""))
        await actor.do(partial(actor.client.quotas.set, "results/", max_keys=1))
        queue = await work_for(world, actor, 45, handler, ["writes", "reads"], attempts=2)
        await actor.do(partial(actor.client.delete, "results/1"))
        await work_for(world, actor, 15, handler, [], attempts=2)
        assert not any(await actor.do(queue.counts))
        assert world.store.keys(b"results/")

    as_actor(world, kind, scenario)
    assert seen[:2] == [(b"writes", 1), (b"reads", 1)]
    assert seen[2:] == [(b"writes", 1)] * len(seen[2:])
    assert len(seen) > 4


@pytest.mark.parametrize(("error", "stuck"), [(errors.NoSpace, 1), (errors.DeadlineExceeded, 12)])
def test_jobs_that_always_wait_for_the_store_do_not_block_a_later_job(world, error, stuck):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        stop = asyncio.Event()

        async def handler(job):
            if job.value == b"stuck":
                raise error
            stop.set()

        await queue.put_many(["stuck"] * stuck)
        await queue.put("later", delay=70)
        await asyncio.wait_for(queue.work(handler, attempts=1, stop=stop), 150)
        counts = await queue.counts()
        assert (counts.waiting + counts.delayed, counts.failed) == (stuck, 0)


@both_clients
def test_bad_arguments_of_work_are_refused_before_a_job_is_claimed(world, kind):
    def generator(_):
        yield

    async def scenario(actor):
        queue = actor.client.queue("q")
        await actor.do(partial(queue.put, "a"))
        wrong = [{"handler": None}, {"handler": generator}, {"attempts": None}, {"attempts": 0}]
        wrong += [{"stop": True}, {"job_timeout": -1}, {"retry_delay": "1"}]
        wrong += [{"handler": asyncio.sleep}] * (kind == "blocking")
        for options in wrong:
            with pytest.raises((TypeError, ValueError), match=f"^{next(iter(options))}: "):
                await actor.do(partial(queue.work, **{"handler": print} | options))
        assert not world.store.keys(b"__")

    as_actor(world, kind, scenario)


async def make_dead_letters(queue, *errors_raised):
    """Let one job fail for each exception."""
    left = list(errors_raised)
    stop = asyncio.Event()

    async def handler(_):
        if len(left) == 1:
            stop.set()
        raise left.pop()

    await queue.put_many(["x"] * len(left))
    await queue.work(handler, attempts=1, stop=stop)
    return await queue.failed()


def test_no_record_outlives_its_dead_letter_for_long_and_outer_queues_ignore_records(world):
    @running(world)
    async def _(client):
        queue = client.queue("q/inner")
        first, second, third = await make_dead_letters(queue, *[asyncio.CancelledError()] * 3)
        outer = client.queue("q")
        assert (await outer.failed(), (await outer.counts()).failed) == ([], 0)
        assert await outer.clear() == 0
        assert all(each.error for each in await queue.failed())

        await client.delete(first.key)
        await queue.cancel(second.key.removeprefix(b"__failed/").rpartition(b"/")[0])
        assert len(world.store.keys(b"__")) == 2
        await client.delete(third.key)
        (letter,) = await make_dead_letters(queue, ValueError("x" * 5000))
        assert (len(letter.error), len(world.store.keys(b"__"))) == (1000, 2)
        assert await queue.clear() == 1
        assert not world.store.keys(b"__")


def test_a_record_hides_the_credentials_and_parameters_of_urls(world):
    text = "for a@b.c, why? 'amqp://%s@mq:5672/x' and url: /v1/send?to=%s&api_key=%s (401)"

    @running(world)
    async def _(client):
        error = OSError(text % ("app:p@ss", "7", "sk-1"))
        (letter,) = await make_dead_letters(client.queue("q"), error)
        assert letter.error == "OSError: " + text % ("***", "***", "***")


def test_dead_letters_without_a_readable_record_have_no_error(world):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        await make_dead_letters(queue, KeyError(), KeyError())
        one, two = await client.range("__failed/q\0errors/", prefix=True)
        assert json.loads(one.value).keys() == {"format", "error", "host", "pid"}
        await client.txn().then(put(one.key, '{"format": 2}'), put(two.key, b"\xff")).commit()
        await queue.put("plain")
        with suppress(KeyError):
            async with queue.claim(attempts=1):
                raise KeyError
        assert [each.error for each in await queue.failed()] == [None] * 3


def test_a_user_with_only_the_queues_own_prefixes_gets_dead_letters_and_permanent_errors(world):
    @running(world)
    async def _(client):
        for name in ("root", "app"):
            await client.auth.add_role(name)
            await client.auth.add_user(name, "secret")
            await client.auth.grant_role(name, name)
        for kind in ("", "__claims/", "__delays/", "__failed/"):
            await client.auth.grant_permission("app", "readwrite", f"{kind}q/", f"{kind}q0")
        await client.auth.enable()
        async with world.client(2, user="app", password="secret") as app:
            (letter,) = await make_dead_letters(app.queue("q"), KeyError())
            assert letter.error is None
            assert await app.queue("q").put_back(letter)
            assert await app.queue("q").clear() == 1
            with pytest.raises(errors.PermissionDenied):
                await app.queue("other").work(print)


def test_an_item_whose_worker_died_at_its_last_attempt_names_no_other_process(world):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        await queue.put("deadly")
        async with world.client() as dying:
            await dying.queue("q").claim(ttl=5, attempts=1).__aenter__()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(queue.work(pytest.fail, attempts=1), 10)
        (letter,) = await queue.failed()
        assert ("may have died" in letter.error, letter.host, letter.pid) == (True, None, None)


def test_a_cancelled_worker_frees_its_job(world):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        await queue.put("a")
        working = queue.work(lambda _: asyncio.sleep(100), retry_delay=0, job_timeout=50)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(working, 1)
        assert await queue.counts() == (1, 0, 0, 0)


def test_a_job_that_puts_its_own_item_is_set_aside_and_the_worker_goes_on(world):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        await queue.put("a")
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(queue.work(lambda job: client.put(job.key, "b")), 5)
        (letter,) = await queue.failed()
        assert "was put by its own job" in letter.error

"""`queue.work` with both clients, on virtual time."""

import asyncio
import contextvars
import logging
import os
import socket
import threading
from contextlib import nullcontext
from functools import partial

import pytest

from pykvd.client import GiveUp, Retry, errors
from tests.unit.client.simulated.actors import Interrupt
from tests.unit.client.simulated.network import Faults
from tests.unit.client.simulated.world import MEMBERS
from tests.unit.client.virtual_runs import as_actor, at_level, running, until_counts, work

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
        assert (letter.value, letter.error.split()[0]) == (b"half", "KeyError")
        assert (letter.host, letter.pid) == (socket.gethostname(), os.getpid())
        assert await actor.do(queue.counts) == (0, 0, 0, 1)
        assert await actor.do(partial(queue.put_back, letter))
        assert not world.store.keys(b"q#/failed/")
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
    world = at_level(7)
    values = [b"%d" % number for number in range(20)]
    seen = []

    async def scenario(actor):
        async def handler(job):
            for _, earlier in seen[-1:]:
                assert not await actor.do(actor.client.txn().when(earlier).commit)
            seen.append((job.value, job.held()))

        await work_for(world, actor, 3, handler, values, attempts=1)
        assert world.store.writes == 4 + len(values)  # the put, the first take, joining, leaving
        assert (world.store.keys(b""), world.store.leases) == ([], {})

    as_actor(world, kind, scenario)
    assert [value for value, _ in seen] == values


@pytest.mark.parametrize("latency", [0.01, 1.0])
@pytest.mark.parametrize("way", ["stop", "cancel"])
def test_a_worker_that_ends_while_it_finishes_a_job_leaves_the_next_job_its_attempt(way, latency):
    world = at_level(7)

    @running(world)
    async def _(client):
        queue = client.queue("q")
        stop = asyncio.Event()

        async def handler(_):
            world.network.faults = Faults(latency=latency)
            world.store.changed.append(end)

        def end():
            world.store.changed.remove(end)
            assert len(world.store.keys(b"q#/run/")) == 1
            world.loop.call_soon(stop.set if way == "stop" else working.cancel)

        await queue.put_many(["done", "next"])
        working = asyncio.ensure_future(queue.work(handler, attempts=1, stop=stop))
        await asyncio.wait([working])
        await asyncio.sleep(5 * latency)
        assert await work(queue, attempts=1, blocking=False) == (b"next", 1)


@both_clients
def test_an_exception_while_a_jobs_failure_is_logged_frees_the_job(kind, monkeypatch):
    world = at_level(7)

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
    world = at_level(7)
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
    world = at_level(7)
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


@pytest.mark.parametrize(("error", "stuck"), [(errors.NoSpace, 1), (errors.NoSpace, 12)])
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
        wrong += [{"concurrency": 0}, {"result_ttl": 0}, {"burst": 1}]
        wrong += [{"handler": asyncio.sleep}] * (kind == "blocking")
        for options in wrong:
            with pytest.raises((TypeError, ValueError), match=f"^{next(iter(options))}: "):
                await actor.do(partial(queue.work, **{"handler": print} | options))
        assert world.store.history.revision == 2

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
    await queue.work(handler, attempts=1, stop=stop, store_messages=True)
    return await queue.failed()


def test_a_record_hides_the_credentials_and_parameters_of_urls(world):
    text = "for a@b.c, why? 'amqp://%s@mq:5672/x' and url: /v1/send?to=%s&api_key=%s (401)"

    @running(world)
    async def _(client):
        error = OSError(text % ("app:p@ss", "7", "sk-1"))
        (letter,) = await make_dead_letters(client.queue("q"), error)
        assert letter.error == "OSError: " + text % ("***", "***", "***")
        assert letter.traceback.endswith(letter.error + "\n")


def test_a_user_with_only_the_queues_own_prefix_gets_dead_letters_and_permanent_errors(world):
    @running(world)
    async def _(client):
        for name in ("root", "app"):
            await client.auth.add_role(name)
            await client.auth.add_user(name, "secret")
            await client.auth.grant_role(name, name)
        await client.auth.grant_permission("app", "readwrite", "q#/", prefix=True)
        await client.auth.enable()
        async with world.client(2, user="app", password="secret") as app:
            (letter,) = await make_dead_letters(app.queue("q"), KeyError())
            assert letter.error == "KeyError"
            assert await app.queue("q").put_back(letter)
            assert await app.queue("q").clear() == 1
            with pytest.raises(errors.PermissionDenied, match="other#/"):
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


@both_clients
def test_slots_run_jobs_at_once_under_one_lease_and_no_job_is_taken_without_a_slot(world, kind):
    running_now, most = set(), []

    async def scenario(actor):
        async def handler(job):
            running_now.add(job.value)
            most.append(len(running_now))
            assert len(world.store.leases) == 1
            await actor.sleep(1)
            running_now.remove(job.value)

        values = [b"%d" % number for number in range(120)]
        await work_for(world, actor, 100, handler, values, concurrency=40, burst=True, attempts=1)
        assert world.scheduler.now < 4.5
        assert (world.store.keys(b""), world.store.leases) == ([], {})

    as_actor(world, kind, scenario)
    assert (len(most), max(most)) == (120, 40)
    assert max(map(len, world.store.history.since(1, b"q#/run/"))) == 40


def test_one_write_ends_all_finished_jobs_and_takes_as_many():
    @running(world := at_level(7))
    async def _(client):
        await client.queue("q").put_many([""] * 300)
        await client.queue("q").work(lambda _: None, concurrency=100, burst=True)
        assert world.store.writes == 3 + 4  # with the put, joining and leaving


@pytest.mark.parametrize(
    ("options", "is_callers"),
    [({}, True), ({"job_timeout": 5}, False), ({"concurrency": 2}, False)],
)
def test_a_slot_keeps_its_thread_and_has_the_callers_context(world, options, is_callers):
    variable, seen = contextvars.ContextVar("variable"), set()

    async def scenario(actor):
        async def handler(_):
            seen.add((threading.get_ident(), variable.get()))

        variable.set("the caller's")
        await work_for(world, actor, 100, handler, [""] * 6, burst=True, **options)
        assert {value for _, value in seen} == {"the caller's"}
        assert len(seen) <= options.get("concurrency", 1)
        assert ((threading.get_ident(), "the caller's") in seen) == is_callers

    as_actor(world, "blocking", scenario)


@both_clients
def test_a_hung_job_costs_no_worker_and_does_not_delay_a_stop(world, kind):
    done = []

    async def scenario(actor):
        async def handler(job):
            await actor.sleep(1000 * (job.value == b"hangs"))
            done.append(job.value)

        options = {"attempts": 2, "retry_delay": 0, "job_timeout": 1}
        queue = await work_for(world, actor, 5, handler, ["hangs", "next"], **options)
        assert world.scheduler.now < 6
        assert (done, await actor.do(queue.counts)) == ([b"next"], (0, 0, 0, 1))

    as_actor(world, kind, scenario)


@pytest.mark.parametrize(("seconds", "raises"), [(1000, True), (3, False)])
def test_work_raises_once_20_abandoned_threads_are_still_running(world, seconds, raises):
    async def scenario(actor):
        async def handler(_):
            await actor.sleep(seconds)

        with pytest.raises(RuntimeError, match="20 handlers") if raises else nullcontext():
            await work_for(world, actor, 40, handler, [""] * 25, attempts=1, job_timeout=1)
        counts = await actor.do(actor.client.queue("q").counts)
        assert counts == ((5, 0, 0, 20) if raises else (0, 0, 0, 0))

    as_actor(world, "blocking", scenario)


@both_clients
def test_an_idle_worker_stops_within_a_second_although_its_server_is_silent(world, kind):
    async def scenario(actor):
        world.scheduler.after(1, lambda: world.network.frozen.update(MEMBERS))
        await work_for(world, actor, 6, pytest.fail, [])
        assert world.scheduler.now < 7.1

    as_actor(world, kind, scenario)


@both_clients
def test_a_job_whose_take_has_got_no_response_keeps_its_attempt(world, kind):
    seen = []

    def lose_responses():
        if world.store.keys(b"q#/run/"):
            world.store.changed.remove(lose_responses)
            world.network.cut_off.add(1)
            world.network.after(0, world.network._break_all)
            world.scheduler.after(14, world.network.cut_off.clear)

    async def scenario(actor):
        async def handler(job):
            seen.append((job.attempt, world.scheduler.now > 14))

        world.store.changed.append(lose_responses)
        await work_for(world, actor, 30, handler, attempts=1)

    as_actor(world, kind, scenario)
    assert seen == [(1, True)]


def test_retry_chooses_the_delay_and_give_up_makes_a_dead_letter_at_once(world):
    times = []

    async def handler(job):
        times.append(world.loop.time())
        raise [Retry(after=2.5), Retry(), GiveUp("no such address")][job.attempt - 1]

    @running(world)
    async def _(client):
        queue = client.queue("q")
        await queue.put("a", name="doc")
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(queue.work(handler, attempts=9, retry_delay=4), 20)
        (letter,) = await queue.failed()
        assert (letter.name, letter.value) == (b"doc", b"a")
        assert letter.error.endswith("GiveUp: no such address")

    assert [round(each - times[0], 1) for each in times] == pytest.approx([0, 2.5, 6.5], abs=0.21)


async def failing_group(_):
    async def task():
        raise OSError("no printer")

    async with asyncio.TaskGroup() as group:
        group.create_task(task())
        await asyncio.sleep(1)


async def awaiting_a_cancelled_future(_):
    (future := asyncio.get_running_loop().create_future()).cancel()
    await future


async def forgetting_to_await(_):
    return asyncio.sleep(0)


async def raising(error):
    raise error


@pytest.mark.parametrize(
    ("handler", "text"),
    [
        (failing_group, "OSError: no printer"),
        (awaiting_a_cancelled_future, "CancelledError"),
        (forgetting_to_await, "would never run"),
        (lambda _: (each for each in "ab"), "would never run"),
        (lambda _: raising(errors.Unavailable("another cluster")), "another cluster"),
        (lambda _: raising(ValueError("x" * 50_000)), "ValueError: xxx"),
    ],
)
def test_each_kind_of_failure_uses_an_attempt_and_the_worker_goes_on(handler, text):
    @running(at_level(7))
    async def _(client):
        queue = client.queue("q")
        await queue.put_many(["a", "b"])
        await queue.work(handler, attempts=2, retry_delay=0, burst=True, store_messages=True)
        for letter in await queue.failed():
            assert text in letter.error
            assert text in letter.traceback
            assert len(letter.error) <= 1000
            assert len(letter.traceback) <= 8000
        assert await queue.counts() == (0, 0, 0, 2)


def test_the_jobs_of_a_dead_worker_come_back_spread_over_the_retry_delay_and_a_lone_one_at_once(
    world,
):
    async def times_of_return(client, count):
        queue, times = client.queue(f"q{count}"), []
        await queue.put_many([""] * count)
        async with world.client(2) as dying:
            hanging = dying.queue(f"q{count}").work(lambda _: asyncio.sleep(999), concurrency=count)
            hanging = asyncio.ensure_future(hanging)
            await until_counts(queue, (0, count, 0, 0))
            world.network.cut_off.add(2)
            await client.delete(f"q{count}#/worker/", prefix=True)
            began = world.loop.time()
            assert await queue.counts() == (count, 0, 0, 0)

            def note(job):
                times.append((job.attempt, world.loop.time() - began))

            with pytest.raises(TimeoutError):
                await asyncio.wait_for(queue.work(note, concurrency=count, retry_delay=10), 12)
            hanging.cancel()
            await asyncio.wait([hanging])
            world.network.cut_off.clear()
        assert [attempt for attempt, _ in times] == [2] * count
        return [time for _, time in times]

    @running(world)
    async def _(client):
        assert max(await times_of_return(client, 1)) < 0.5
        times = await times_of_return(client, 20)
        assert min(times) < 3 < 7 < max(times) < 10.5


@pytest.mark.parametrize("rival", ["none", "has freed it", "has taken it"])
@pytest.mark.parametrize("is_guarded", [False, True])
def test_a_worker_that_loses_its_lease_joins_again_and_only_an_unguarded_success_counts(
    world, rival, is_guarded
):
    seen = []

    @running(world)
    async def _(client):
        async def handler(job):
            seen.append(job.value)
            if seen == [b"first"]:
                guards = [job.held()] if is_guarded else []
                assert await client.namespace("other/").txn().when(*guards).commit()
                await client.delete("q#/worker/", prefix=True)
                await asyncio.sleep(1)
                if rival != "none":
                    await (claim := queue.claim(on_lost="ignore")).__aenter__()
                    if rival == "has freed it":
                        await claim.give_back()
                if is_guarded:
                    assert not await client.namespace("other/").txn().when(*guards).commit()
                    assert not await job.progress("")

        queue = client.queue("q")
        await queue.put_many(["first", "second"])
        await queue.work(handler, burst=True, attempts=3)
        is_rivals = is_guarded and rival == "has taken it"
        assert await queue.counts() == (0, is_rivals, 0, 0)
        assert sorted(seen) == [b"first"] * (1 + (is_guarded and not is_rivals)) + [b"second"]


def test_a_full_store_is_drained():
    @running(world := at_level(7))
    async def _(client):
        queue = client.queue("q")
        await queue.put_many(["x" * 1000] * 200)
        world.store.fill(is_full=True)
        with pytest.raises(errors.NoSpace):
            await queue.put_many(["x" * 50_000] * 100)
        await queue.work(
            lambda job: 1 / (job.attempt - 1), retry_delay=0, concurrency=50, burst=True
        )
        assert not world.store.keys(b"")


def test_a_traceback_that_does_not_fit_is_left_out_and_the_other_endings_are_stored(world):
    @running(world)
    async def _(client):
        client._engine._max_request_bytes = 6000
        queue = client.queue("q")
        await queue.put_many(["x" * 4000, "small"])
        await queue.work(
            lambda _: raising(GiveUp("y" * 900)), attempts=1, concurrency=2, burst=True
        )
        large, small = await queue.failed()
        assert (len(large.value), large.traceback, large.error) == (4000, None, small.error)
        assert small.traceback


def test_a_worker_logs_its_start_and_warns_of_a_quota_that_misses_its_keys(caplog):
    caplog.set_level(logging.INFO, "pykvd.jobs")

    @running(at_level(7))
    async def _(client):
        await client.quotas.set("q", max_keys=10)
        await client.queue("q").work(print, burst=True, concurrency=3)
        assert caplog.messages == [
            "the worker of 'q' has started with 3 slots; its keys are under 'q#/'"
        ]
        await client.quotas.set("q/", max_keys=10)
        await client.queue("q").work(print, burst=True)
        assert "the quota on 'q/' does not limit" in caplog.messages[-1]


def test_a_stopped_worker_that_has_lost_its_lease_still_removes_its_finished_job(world):
    @running(world)
    async def _(client):
        async def handler(_):
            stop.set()
            await client.delete("q#/worker/", prefix=True)

        stop = asyncio.Event()
        await client.queue("q").put("a")
        await client.queue("q").work(handler, stop=stop)
        assert not world.store.keys(b"")

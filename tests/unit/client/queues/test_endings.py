"""The rules by which jobs end: names, late successes, results and errors; on virtual time."""

import asyncio
import json
import math
import threading
from contextlib import suppress

import pytest

from pykvd.client import GiveUp, Retry
from pykvd.client.queues import inspection, putting_back
from tests.unit.client.simulated.network import Faults
from tests.unit.client.virtual_runs import as_actor, at_level, running, work

pytestmark = pytest.mark.slow


async def work_for(queue, seconds, handler, **options):
    stop = asyncio.Event()
    asyncio.get_running_loop().call_later(seconds, stop.set)
    await queue.work(handler, stop=stop, **options)


def in_threads(world, seconds, scenario, **options):
    """Run a blocking worker with the handler that `scenario(actor, queue)` returns."""

    async def main(actor):
        queue, stop = actor.client.queue("q"), threading.Event()
        world.scheduler.after(seconds, stop.set)
        queue.work(actor.function(scenario(actor, queue)), stop=stop, **options)
        found.extend((world.scheduler.now, queue.counts(), queue.failed()))

    found = []
    as_actor(world, "blocking", main)
    return found


def awaited(client, queue):
    return client._runner.run(inspection.describe(queue._queue))


@pytest.mark.parametrize("way", ["cancel", "clear"])
@pytest.mark.parametrize("is_put_again", [False, True])
def test_a_name_waits_for_the_handler_of_its_removed_job(world, way, is_put_again):
    events = []

    @running(world)
    async def _(client):
        async def handler(job):
            events.append(job.value)
            if job.value == b"old":
                await (queue.cancel(job.key) if way == "cancel" else queue.clear())
                assert (await queue.counts(), await queue.status(job.key)) == ((0,) * 4, "unknown")
                (worker,) = (await awaited(client, queue)).workers
                assert [(each.name, each.awaits) for each in worker.jobs] == [(b"doc", "cancelled")]
                if is_put_again:
                    assert await queue.status(await queue.put("new", name="doc")) == "waiting"
                    assert await queue.counts() == (1, 0, 0, 0)
                await asyncio.sleep(30)
                events.append("end")

        queue = client.queue("q")
        await queue.put("old", name="doc")
        await queue.put("later", name="other", delay=600 * (way == "clear"))
        await work_for(queue, 40, handler, concurrency=2, attempts=1)
        assert not world.store.keys(b"")

    assert [x for x in events if x != b"later"] == [b"old", "end"] + [b"new"] * is_put_again


def test_a_lost_lease_ends_the_wait_of_a_name(world):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        key = await queue.put("old", name="doc")
        async with queue.claim(on_lost="ignore"):
            await queue.cancel(key)
            await queue.put("new", name="doc")
            await client.delete("q#/worker/", prefix=True)
            assert await work(queue, fails=True) == (b"new", 1)
        assert await queue.get() == b"new"


@pytest.mark.parametrize(("seconds", "begins"), [(5, 5), (100, 10)])
def test_a_name_waits_for_a_thread_that_has_timed_out_but_only_ten_timeouts(world, seconds, begins):
    begun = {}

    def scenario(actor, queue):
        async def handler(job):
            begun[job.value] = round(world.scheduler.now)
            if job.value == b"old":
                queue.put("new", name="doc")
                queue.put("other")
                await actor.sleep(seconds)

        queue.put("old", name="doc")
        return handler

    assert in_threads(world, 15, scenario, job_timeout=1)[1] == (0, 0, 0, 0)
    assert begun == {b"old": 0, b"other": 1, b"new": pytest.approx(begins, abs=1)}


@pytest.mark.parametrize(("stop", "counts"), [(3, (0, 0, 1, 0)), (12, (0, 0, 0, 1))])
def test_a_hanging_named_job_does_not_delay_a_stop_and_ends_as_a_dead_letter(world, stop, counts):
    def scenario(actor, queue):
        queue.put("", name="doc")
        return lambda _: actor.sleep(1000)

    ended, found, letters = in_threads(world, stop, scenario, job_timeout=1)
    assert (ended < stop + 1, found) == (True, counts)
    assert all("its handler still runs" in each.error for each in letters)


@pytest.mark.parametrize("name", [None, "doc"])
@pytest.mark.parametrize("is_guarded", [False, True])
def test_the_success_of_a_thread_counts_after_its_timeout_unless_it_is_guarded(
    world, name, is_guarded
):
    def scenario(actor, queue):
        async def handler(job):
            await actor.sleep(2)
            if is_guarded:
                job.progress("")

        queue.put("", name=name)
        return handler

    assert in_threads(world, 6, scenario, job_timeout=1, attempts=1)[1] == (0, 0, 0, is_guarded)


def test_a_coroutine_that_swallows_its_cancellation_has_not_succeeded(world):
    @running(world)
    async def _(client):
        async def handler(_):
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(5)

        await client.queue("q").put("")
        await client.queue("q").put("", name="doc")
        await work_for(client.queue("q"), 5, handler, job_timeout=1, attempts=1)
        assert await client.queue("q").counts() == (0, 0, 0, 2)


@pytest.mark.parametrize("is_guarded", [False, True])
@pytest.mark.parametrize("newer", [None, "put", "put_back"])
def test_a_lost_claims_success_removes_only_the_dead_letter_of_its_own_value(
    world, newer, is_guarded
):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        name = "doc" if newer == "put" else None
        await queue.put("old", name=name)
        async with (claim := queue.claim(on_lost="ignore")):
            await client.delete("q#/worker/", prefix=True)
            await asyncio.sleep(1)
            if is_guarded:
                assert not await client.txn().when(claim.held()).commit()
            if newer == "put":
                await queue.put("new", name=name)
            await work(queue, fails=True, attempts=1 if newer == "put" else 2)
            if newer == "put_back":
                assert await queue.put_back((await queue.failed())[0]._replace(value=b"new"))
                await work(queue, fails=True, attempts=1)
        expected = [b"new"] if newer else [b"old"] * is_guarded
        assert [each.value for each in await queue.failed()] == expected


def test_a_guarded_claim_that_loses_its_lease_uses_an_attempt(world):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        await queue.put("")
        claim = queue.claim(attempts=3, on_lost="ignore")
        async with claim:
            (worker,) = await client.range("q#/worker/", prefix=True)
            await (await client.existing_lease(worker.lease)).revoke()
            assert not await client.txn().when(claim.held()).commit()
        assert await work(queue, attempts=3) == (b"", 2)


def test_a_put_replaces_the_dead_letter_of_its_name_and_cancel_frees_the_name(world):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        await queue.put("old", name=b"\xff")
        await work(queue, fails=True, attempts=1)
        (old,) = await queue.failed()
        await queue.put("new", name=b"\xff")
        assert (await queue.put_back(old), await queue.counts()) == (False, (1, 0, 0, 0))
        await work(queue, fails=True, attempts=1)
        await queue.cancel((await queue.failed())[0].key)
        assert not world.store.keys(b"")


@pytest.mark.parametrize("chosen", [0, 1, 2])
@pytest.mark.parametrize("has_job", [False, True])
def test_of_several_letters_that_0_16_has_stored_for_a_name_only_the_newest_runs(
    world, chosen, has_job, caplog
):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        for number in (3, 1, 2):
            await client.put(
                f"q#/failed/00000/{number:034}", f'{{"format":1,"name":"a"}}\n{number}'
            )
        if has_job:
            await queue.put("job", name="a")
        assert await queue.put_back((await queue.failed())[chosen]) != has_job
        assert await queue.get() == (b"job" if has_job else b"2")
        assert not world.store.keys(b"")
        assert caplog.messages[-1].endswith(f"a newer value: {2 + has_job}")


def test_a_job_has_one_key_and_a_true_status_through_all_its_states(world):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        key = await queue.put("first", delay=5)
        await queue.put("second", delay=6)
        seen = [await queue.status(key)]
        await asyncio.sleep(5.5)
        seen.append(await queue.status(key))
        with suppress(GiveUp):
            async with queue.claim():
                seen.append(await queue.status(key))
                raise GiveUp
        seen.append(await queue.status(key))
        await asyncio.sleep(1)
        (letter,) = await queue.failed()
        assert await queue.put_back(letter)
        assert await work(queue, fails=True, attempts=1) == (b"first", 1)
        assert not await queue.put_back(letter)  # of the earlier failure
        assert await queue.put_back((await queue.failed())[0])
        await queue.work(lambda job: job.value, result_ttl=5, burst=True)
        seen += await queue.status(key), await queue.result(key)
        await asyncio.sleep(10)
        seen.append(await queue.status(key))
        assert seen == ["delayed", "waiting", "claimed", "failed", "done", b"first", "unknown"]


def test_status_and_result_take_the_key_of_a_dead_letter_as_cancel_does(world):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        await queue.put("value")
        await work(queue, fails=True, attempts=1)
        (letter,) = await queue.failed()
        assert await queue.status(letter.key) == "failed"
        await queue.put_back(letter)
        await queue.work(lambda job: job.value, result_ttl=5, burst=True)
        assert (await queue.status(letter.key), await queue.result(letter.key)) == (
            "done",
            b"value",
        )


def test_a_job_whose_claim_is_ending_never_has_the_status_waiting(world):
    @running(world)
    async def _(client):
        async def poll(key):
            while (status := await queue.status(key)) != "unknown":
                seen.add(status)

        queue, seen = client.queue("q"), set()
        for key in await queue.put_many([""] * 20):
            async with queue.claim():
                polling = asyncio.create_task(poll(key))
                await asyncio.sleep(0.02)
            await polling
        assert seen == {"claimed"}


@pytest.mark.parametrize("size", [10, 5900], ids=["its letter fits", "no letter fits"])
def test_a_handler_whose_result_can_never_be_stored_runs_once(world, size):
    @running(world)
    async def _(client):
        queue, seen = client.queue("q"), []
        await queue.put("x" * size)
        client._engine._max_request_bytes = 6100
        await work_for(queue, 130, lambda job: seen.append(job.attempt) or {}, result_ttl=60)
        client._engine._max_request_bytes = 9000
        await work_for(queue, 70, seen.append)
        (letter,) = await queue.failed()
        assert (seen, letter.has_succeeded, "had succeeded" in letter.error) == ([1], True, True)
        retrying = putting_back.retry(queue._queue, letter.key, skips_succeeded=True)
        assert (await client._runner.run(retrying)).was_skipped
        assert await queue.put_back(letter)


def test_a_result_waits_for_as_long_as_the_whole_store_is_full():
    @running(world := at_level("etcd"))
    async def _(client):
        def handler(job):
            seen.append(job.attempt)
            world.store.fill(is_full=True)
            return "x" * 1000

        async def make_room():
            await asyncio.sleep(100)
            assert await queue.status(key) == "claimed"
            world.store.fill(is_full=False)
            for alarm in await client.maintenance.alarms():
                await client.maintenance.disarm(alarm.member_id)

        queue, seen = client.queue("q"), []
        key = await queue.put("")
        await asyncio.gather(make_room(), queue.work(handler, result_ttl=60, burst=True))
        assert (seen, len(await queue.result(key))) == ([1], 1000)


@pytest.mark.parametrize("is_lifted", [False, True])
def test_a_result_that_a_prefix_quota_refuses_waits_a_minute_and_holds_up_no_other_job(is_lifted):
    @running(at_level(7))
    async def _(client):
        async def meanwhile():
            await asyncio.sleep(50)
            assert [await queue.status(each) for each in keys] == ["claimed", "done"]
            if is_lifted:
                await client.quotas.delete("q#/")

        queue, seen = client.queue("q"), []
        keys = await queue.put_many(["900000", "1"])
        await client.quotas.set("q#/", max_bytes=10_000)
        handler = lambda job: seen.append(job.attempt) or "x" * int(job.value)  # noqa: E731
        await asyncio.gather(meanwhile(), queue.work(handler, result_ttl=600, burst=True))
        assert (seen, await queue.status(keys[0])) == ([1, 1], "done" if is_lifted else "failed")


@pytest.mark.quick
def test_a_returned_retry_or_give_up_acts_like_a_raised_one():
    @running(at_level(7))
    async def _(client):
        returned = [Retry(60), Retry, GiveUp("no address"), GiveUp]
        await client.queue("q").put_many(["0", "1", "2", "3"])
        await client.queue("q").work(lambda job: returned[int(job.value)], burst=True)
        assert await client.queue("q").counts() == (0, 0, 2, 2)


@pytest.mark.quick
@pytest.mark.parametrize(
    "after", ["120", math.nan, math.inf, 10**400, True], ids=lambda x: str(x)[:4]
)
def test_retry_refuses_a_bad_delay_when_it_is_made(after):
    with pytest.raises((TypeError, ValueError), match=r"^after: "):
        Retry(after)


@pytest.mark.parametrize(("delays", "expected"), [([2, 10**400], [0, 2, 4]), ([], [0, 10, 20])])
def test_after_a_failure_of_retry_delay_a_worker_uses_the_last_delay_or_the_default(
    delays, expected, caplog
):
    times = []

    @running(world := at_level(7))
    async def _(client):
        await client.queue("q").put("")
        handler = lambda _: times.append(round(world.loop.time())) or Retry()  # noqa: E731
        options = {"attempts": 3, "retry_delay": lambda attempt: delays[attempt - 1]}
        await work_for(client.queue("q"), 25, handler, **options)

    assert times == expected
    assert "retry_delay has failed" in caplog.text


@pytest.mark.quick
@pytest.mark.parametrize("gives_up", [False, True])
def test_a_dead_letter_has_types_and_frames_and_only_the_log_has_messages(gives_up, caplog):
    def handler(_):
        try:
            raise ExceptionGroup("secret 1", [OSError("secret 2")])  # noqa: TRY301
        except ExceptionGroup as group:
            group.add_note("secret 3")
            raise (GiveUp("no address") if gives_up else KeyError("secret 4")) from group

    @running(world := at_level(7))
    async def _(client):
        key = await client.queue("q").put("")
        await client.queue("q").work(handler, attempts=1, burst=True)
        (letter,) = await client.queue("q").failed()
        assert not [kv for _, kv, _ in world.store.history if b"secret" in kv.value]
        assert ("no address" if gives_up else f"log of process {letter.pid}") in letter.error
        assert all(each in letter.traceback for each in ("in handler", "OSError"))
        assert all(each in caplog.text for each in (key.decode(), "secret 2", "secret 3"))


@pytest.mark.quick
@pytest.mark.parametrize(("kind", "argument"), [(GiveUp, "no address"), (Retry, 5)])
def test_the_notes_of_give_up_and_retry_are_not_stored(kind, argument):
    def handler(_):
        failure = kind(argument)
        failure.add_note("Authorization: secret")  # as a wrapper around all handlers may do
        raise failure

    @running(at_level(7))
    async def _(client):
        await client.queue("q").put("")
        await client.queue("q").work(handler, attempts=1, burst=True)
        (letter,) = await client.queue("q").failed()
        assert letter.error == f"pykvd.client.errors.{kind.__name__}: {argument}"
        assert "secret" not in letter.traceback


def test_the_timeout_of_get_does_not_cut_off_a_take_that_was_sent():
    @running(world := at_level(7))
    async def _(client):
        queue = client.queue("q")
        await queue.put_many(["first", "second"])
        await queue.get()
        world.network.faults = Faults(latency=1)
        assert await queue.get(timeout=0.05) == b"second"


@pytest.mark.parametrize("has_asked_before", [False, True])
def test_one_slow_response_does_not_shorten_a_later_delay(has_asked_before):
    @running(world := at_level(7))
    async def _(client):
        queue = client.queue("q")
        if has_asked_before:
            await queue.counts()
            await asyncio.sleep(11)
        world.network.faults = Faults(latency=2)
        await client._runner.run(client._engine.member_time())
        world.network.faults = Faults(latency=0.002)
        began = world.loop.time()
        await queue.put("", delay=3)
        async with world.client(2) as other:
            await other.queue("q").get()
        assert world.loop.time() - began > 2.9


@pytest.mark.parametrize("field", ["attempts", "since", "taken", "name", "awaits", "old_key"])
def test_a_damaged_marker_stops_no_reader_and_no_worker(field):
    @running(at_level(7))
    async def _(client):
        queue, seen = client.queue("q"), []
        damage = [-(10**400), 10**400, True, [], "\ud800"]
        for key, value in zip(await queue.put_many([""] * 5), damage, strict=True):
            await client.put(key.replace(b"/job/", b"/ready/"), json.dumps({field: value}))
        await client.put_many(
            dict.fromkeys(["q#/due/x", "q#/due/0/", "q#/run/x", "q#/ready/"], "{")
        )
        assert len((await awaited(client, queue)).waiting) == 5
        await queue.work(lambda job: seen.append(job.attempt), burst=True)
        assert seen == [1] * 5


def test_a_key_that_only_contains_the_folder_of_names_is_no_queue_and_undo_restores_it():
    @running(at_level(7))
    async def _(client):
        await client.put(key := "visits/https://app.example/#/name/ada", "3")
        assert await client._runner.run(inspection.list_queues(client._engine, b"")) == []
        await client.delete("visits/", prefix=True)
        await client.undo("visits/", prefix=True)
        assert await client.get(key)

"""A queue converts the jobs of earlier releases, and leaves other keys alone; virtual time."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from pykvd.client import JobFailed, errors
from tests.harness.old_queues import claiming, delayed, item_key
from tests.unit.client.virtual_runs import at_level, fill, running, take, work

pytestmark = pytest.mark.slow
CALLS = pytest.mark.parametrize("call", ["get", "claim", "work"])


async def drain(queue, call="get"):
    taken = []
    if call == "work":
        await queue.work(lambda job: taken.append(job.value), concurrency=3, burst=True)
    with suppress(errors.QueueEmpty):
        while call != "work":
            taken.append(await take(queue, call, blocking=False))
    return taken


@pytest.mark.quick
@CALLS
def test_old_items_come_in_their_order_and_before_the_new_jobs_of_their_priority(world, call):
    @running(world)
    async def _(client):
        queue = client.priority_queue("q")
        for priority in (5, 0, 3):
            await queue.put(f"{priority} new", priority)
        for priority in (5, 1, 0):
            await client.put_many({item_key(b"q", priority): f"{priority} item {n}" for n in "ab"})
        taken = await drain(queue, call)
        assert (len(taken), taken) == (9, sorted(taken))

        await client.queue("f").put("3")
        for key, value in zip([item_key(b"f") for _ in range(3)], "012", strict=True):
            await client.put(key, value)
        assert await drain(client.queue("f"), call) == [b"0", b"1", b"2", b"3"]
        assert not world.store.keys(b"")


@CALLS
@pytest.mark.parametrize("old_client_has_namespace", [False, True])
def test_an_item_that_is_claimed_or_delayed_in_any_namespace_waits_for_that(
    world, call, old_client_has_namespace
):
    @running(world)
    async def _(client):
        views = [(client, b"/shop/q"), (client.namespace("/shop/"), b"q")]
        (old, old_name), (new, name) = views[::-1] if old_client_has_namespace else views
        lease = await client.lease(600)
        await old.txn().then(*delayed(item_key(old_name), "delayed", lease)).commit()
        await old.put(key := item_key(old_name), "claimed")
        assert await claiming(old, key, lease).commit()
        await old.put(item_key(old_name), "free")
        assert await drain(new.queue(name), call) == [b"free"]
        await lease.revoke()
        assert await drain(new.queue(name), call) == [b"claimed"]
        await asyncio.sleep(595)
        assert await new.queue(name).counts() == (0, 0, 1, 0)
        await asyncio.sleep(7)
        assert await drain(new.queue(name), call) == [b"delayed"]
        assert not world.store.keys(b"")


@pytest.mark.parametrize("call", ["get", "claim"])
@pytest.mark.parametrize("old_client_has_namespace", [False, True])
def test_an_item_stays_with_an_old_worker_that_has_come_since_the_scan(
    world, call, old_client_has_namespace
):
    @running(world)
    async def _(client):
        views = [(client, b"/shop/q"), (client.namespace("/shop/"), b"q")]
        (old, old_name), (new, name) = views[::-1] if old_client_has_namespace else views
        keys = [item_key(old_name) for _ in range(100)]
        await old.put_many({key: key for key in keys})
        lease = await client.lease(600)
        assert await take(new.queue(name), call) == keys[0]
        assert await claiming(old, keys.pop(), lease).commit()
        assert await drain(new.queue(name), call) == keys[1:]


def test_a_converted_job_keeps_its_key_and_lease_and_cancel_and_result_take_that_key(world):
    @running(world)
    async def _(client):
        queue = client.queue("q")
        keys = {value: item_key(b"q") for value in (b"retried", b"fails", b"done", b"expires")}
        for value, key in keys.items():
            await client.put(key, value, ttl=30 if value == b"expires" else None)
        waiting = asyncio.ensure_future(queue.result(keys[b"done"]))

        def handler(job):
            assert (job.key, job.name) == (keys[job.value], None)
            if job.value != b"done":
                raise errors.GiveUp if job.value == b"fails" else errors.Retry(600)
            return "ok"

        await queue.work(handler, result_ttl=60, burst=True)
        assert (await waiting, await queue.counts()) == ("ok", (0, 0, 2, 1))
        with pytest.raises(JobFailed):
            await queue.result(keys[b"fails"])
        assert await queue.cancel(keys[b"retried"])
        await asyncio.sleep(35)
        assert not world.store.keys(b"q#/job/")


@CALLS
def test_other_keys_under_the_name_are_left_alone_and_the_first_is_named_once(world, call, caplog):
    @running(world)
    async def _(client):
        async with client.lock("q", on_lost="raise"):
            await client.queue("q/new").put_many([""] * 40)
            await client.put(item_key(b"q/old"), "")
            assert await drain(client.queue("q"), call) == []
            assert not caplog.messages
            await client.put_many({"q/last-run": "", "q/" + "1" * 19: ""})
            spared = world.store.keys(b"")
            for _ in range(2):
                await client.put(item_key(b"q"), "own")
                assert await drain(client.queue("q"), call) == [b"own"]
            assert (await client.queue("q").clear(), world.store.keys(b"")) == (0, spared)
            with pytest.raises(ValueError, match="inbox=True"):
                await client.queue("q").cancel("q/last-run")

    (message,) = caplog.messages
    assert f"'q/{'1' * 19}'" in message
    assert "inbox=True" in message


@CALLS
def test_an_inbox_takes_any_key_but_those_of_locks_and_nested_queues(world, call, caplog):
    @running(world)
    async def _(client):
        async with client.lock("q", on_lost="raise"):
            await client.queue("q/new").put("")
            await client.put_many({item_key(b"q/old"): "", "q/a#/b": ""})
            spared = world.store.keys(b"")
            names = "dead/doc", "2027/" + "1" * 19, "10001/7", "https://example.org/a", "ready"
            for name in names:
                await client.put(f"q/{name}", name, ttl=600)
            queue = client.queue("q", inbox=True)
            assert await queue.counts() == (5, 0, 0, 0)
            assert await drain(queue, call) == [*map(str.encode, names)]
            assert world.store.keys(b"") == spared

    assert caplog.messages == ["the queue 'q' leaves 'q/a#/b' alone, as it contains '#/'"]


def test_an_inbox_key_is_a_job_with_that_name_which_never_runs_twice_at_once(world):
    events = []

    @running(world)
    async def _(client):
        async def handler(job):
            events.append((job.key, job.name, job.value))
            if job.value == b"draft":
                await client.put("q/doc", "final")
            await asyncio.sleep(5)
            events.append("end")
            return job.value

        queue = client.queue("q", inbox=True)
        await client.put("q/doc", "draft")
        await queue.work(handler, concurrency=2, burst=True, result_ttl=60)
        assert await queue.result("q/doc") == b"final"

    assert events == [(b"q/doc", b"doc", b"draft"), "end", (b"q/doc", b"doc", b"final"), "end"]


def test_an_inbox_key_replaces_the_dead_letter_of_its_name(world):
    @running(world)
    async def _(client):
        queue = client.queue("q", inbox=True)
        for value in ("first", "second"):
            await client.put("q/doc", value)
            await work(queue, fails=True, attempts=1)
        assert [each.value for each in await queue.failed()] == [b"second"]


def test_workers_share_a_long_old_backlog_and_each_item_comes_once(world):
    @running(world)
    async def _(client):
        values = [b"%03d" % number for number in range(300)]
        await client.put_many({item_key(b"q"): value for value in values})
        async with world.client(2) as other:
            parts = await asyncio.gather(drain(client.queue("q"), "work"), drain(other.queue("q")))
        assert (sorted(parts[0] + parts[1]), all(parts)) == (values, True)


def test_an_item_that_is_too_large_to_convert_does_not_block_the_others(world, caplog):
    @running(world)
    async def _(client):
        await client.put_many({item_key(b"q"): value for value in ("x" * 3000, "small")})
        client._engine._max_request_bytes = 3000
        assert await drain(client.queue("q"), "work") == [b"small"]
        assert "cannot convert" in caplog.text
        client._engine._max_request_bytes = 4000
        assert len(await client.queue("q").get(blocking=False)) == 3000


@pytest.mark.parametrize("permission", [None, "read"])
def test_nothing_is_converted_without_permission_and_no_denial_is_logged(permission, caplog):
    @running(world := at_level(7))
    async def _(client):
        await client.put(item_key(b"q"), "old")
        await client.queue("q").put("new")
        for name in ("root", "app"):
            await client.auth.add_role(name)
            await client.auth.add_user(name, "secret")
            await client.auth.grant_role(name, name)
        await client.auth.grant_permission("app", "readwrite", "q#/", prefix=True)
        if permission:
            await client.auth.grant_permission("app", permission, "q/", prefix=True)
        await client.auth.enable()
        async with world.client(2, user="app", password="secret") as app:
            assert await drain(app.queue("q"), "work") == [b"new"]
            assert await app.queue("q").failed() == []

    assert "denied" not in caplog.text


def test_old_items_come_first_as_soon_as_the_missing_grant_on_the_new_keys_is_given():
    @running(world := at_level(7))
    async def _(client):
        await client.put(item_key(b"q"), "old")
        await client.queue("q").put("new")
        for name in ("root", "app"):
            await client.auth.add_role(name)
            await client.auth.add_user(name, "secret")
            await client.auth.grant_role(name, name)
        for prefix in ("q/", "__claims/q/"):
            await client.auth.grant_permission("app", "readwrite", prefix, prefix=True)
        await client.auth.enable()
        async with (
            world.client(2, user="app", password="secret") as app,
            world.client(3, user="root", password="secret") as root,
        ):
            with pytest.raises(errors.PermissionDenied, match="q#/"):
                await app.queue("q").get()
            await root.auth.grant_permission("app", "readwrite", "q#/", prefix=True)
            assert await drain(app.queue("q")) == [b"old", b"new"]


@pytest.mark.parametrize("limit", [{"max_keys": 150}, {"max_bytes": 20_000}], ids=str)
@CALLS
def test_a_backlog_that_fills_its_quota_is_drained(call, limit):
    @running(world := at_level(7))
    async def _(client):
        count = await fill(client, lambda value: client.put(item_key(b"q"), value * 20), **limit)
        assert len(await drain(client.queue("q"), call)) == count > 100
        assert not world.store.keys(b"")


def test_a_backlog_is_converted_only_as_fast_as_it_is_taken(world):
    @running(world)
    async def _(client):
        await client.put_many({item_key(b"q"): "" for _ in range(300)})
        for _ in range(40):
            await client.queue("q").get()
        assert len(world.store.keys(b"q/")) == 300 - 2 * 64


def test_a_conversion_that_is_cut_off_at_any_moment_loses_and_doubles_nothing(world):
    @running(world)
    async def _(client):
        values = [b"%03d" % number for number in range(200)]
        await client.put_many({item_key(b"q"): value for value in values})
        done = []
        for number in range(1, 12):
            async with world.client(number + 1) as other:
                with suppress(TimeoutError):
                    working = other.queue("q").work(lambda job: done.append(job.value), attempts=99)
                    await asyncio.wait_for(working, number * 0.004)
            stored = [kv.value for kv in world.store.history.now() if kv.value in values]
            assert (len(set(stored)), sorted({*stored, *done})) == (len(stored), values)


def test_an_old_key_that_a_tool_has_brought_back_makes_no_second_job(world):
    @running(world)
    async def _(client):
        await client.put(key := item_key(b"q"), "job")
        await work(client.queue("q"), fails=True, retry_delay=5)
        await client.put(key, "job")
        assert await drain(client.queue("q")) == []
        assert await client.queue("q").counts() == (0, 0, 1, 0)


@pytest.mark.parametrize("prefix", ["", "q", "q/", "__failed/", "__failed/q/"])
def test_undo_of_a_prefix_never_chooses_a_conversion_but_does_choose_an_accident(world, prefix):
    @running(world)
    async def _(client):
        old = [item_key(b"q") for _ in range(3)]
        old += [b"__failed/%b/5" % item_key(b"q") for _ in range(3)]
        await client.put_many(dict.fromkeys(old, "job"))
        await client.delete(prefix, prefix=True)
        await client.undo(prefix, prefix=True)
        assert world.store.keys(b"") == sorted(old)
        await work(client.queue("q"), fails=True)
        converted = world.store.keys(b"")
        with suppress(errors.NothingToUndo, errors.KeyChanged):
            await client.undo(prefix, prefix=True)
        assert world.store.keys(b"") == converted


def test_readers_say_that_jobs_are_not_converted_yet(world, caplog):
    @running(world)
    async def _(client):
        await client.put_many({item_key(b"q"): "", b"__failed/%b/5" % item_key(b"q"): ""})
        queue = client.queue("q")
        assert (await queue.counts(), await queue.failed()) == ((1, 0, 0, 1), [])
        assert ["has jobs (1) and dead letters (1)" in each for each in caplog.messages] == [1, 1]
        await queue.get()
        assert (await queue.counts(), len(await queue.failed())) == ((0, 0, 0, 1), 1)
        assert len(caplog.messages) == 2


@pytest.mark.parametrize("is_put_last", [False, True])
@pytest.mark.parametrize("is_worker_busy", [False, True])
def test_of_an_inbox_key_and_a_put_with_its_name_the_later_value_runs_last(
    world, is_put_last, is_worker_busy
):
    @running(world)
    async def _(client):
        queue = client.queue("q", inbox=True)
        if is_worker_busy:  # so that it takes the next job without looking at the inbox
            await queue.put_many(["other", "other"])
            await queue.get()
        writes = [partial(client.put, "q/doc"), partial(client.queue("q").put, name="doc")]
        for write, value in zip(writes[:: 1 if is_put_last else -1], ["old", "new"], strict=True):
            await write(value)
        assert (await drain(queue))[-1] == b"new"
        assert not world.store.keys(b"")


@pytest.mark.parametrize("is_put_last", [False, True])
@pytest.mark.parametrize("is_worker_busy", [False, True])
def test_a_retried_letter_of_0_16_does_not_replace_an_inbox_key_but_a_later_put_does(
    world, is_put_last, is_worker_busy
):
    @running(world)
    async def _(client):
        queue = client.queue("q", inbox=True)
        if is_worker_busy:
            await queue.put_many(["other", "other"])
            await queue.get()
        await client.put(f"q#/failed/00000/{1:034}", '{"format":1,"name":"doc"}\nfailed')
        await client.put("q/doc", "key")
        assert await client.queue("q").put_back((await queue.failed())[0])
        if is_put_last:
            await queue.put("put", name="doc")
        values = [each for each in await drain(queue) if each != b"other"]
        assert values[-1] == (b"put" if is_put_last else b"key")
        assert not world.store.keys(b"")


def test_an_urgent_inbox_key_does_not_wait_for_the_keys_that_were_moved_before(world):
    @running(world)
    async def _(client):
        queue = client.priority_queue("q", inbox=True)
        await client.put_many({f"q/00009/{number}": "later" for number in range(10)})
        await queue.get()
        await client.put("q/00001/0", "urgent")
        await asyncio.sleep(1)
        assert await queue.get() == b"urgent"

"""What the consumer of a watch relies on: its position, batches, polling, and a fair loop."""

import asyncio
import contextlib
import itertools
import json
import sys
import threading

import pytest

import pykvd
from pykvd.client import AsyncClient, Client, ClientClosed, Compacted, Unavailable
from pykvd.client.wire.blocking import BlockingTransport
from pykvd.common import clocks
from tests.harness import PYKVD, eventually, wait_until


@pytest.fixture(scope="module")
def kind():
    return PYKVD


def write(client, name, *sizes):
    """One transaction of each size; returns their revisions."""
    revisions = []
    for size in sizes:
        client.put_many({f"{name}{number}": "" for number in range(size)})
        revisions.append(client.get(f"{name}0").mod_revision)
    return revisions


def test_a_watchs_revision_advances_only_past_events_that_were_consumed(client, name):
    with client.watch(name, prefix=True) as watch, client.mirror(name) as mirror:
        before = watch.revision
        first, second, third = write(client, name, 3, 1, 2)
        mirror.wait(third)  # it reads the stream for the watch too
        positions = [watch.revision, *(watch.get(10) and watch.revision for _ in range(5))]
        mirror.wait(*write(client, name, 1))
    assert positions == [before, before, before, first, second, second]
    assert watch.revision == second
    assert (len(list(watch)), watch.revision) == (1, third)


def test_a_watchs_revision_never_covers_a_partly_consumed_transaction(server, name):
    """As a signal handler or another thread sees it."""
    seen = []

    def trace(*_):
        seen.append(watch.revision)
        return trace

    with Client(server.endpoint) as client, client.watch(name, prefix=True) as watch:
        (revision,) = write(client, name, 2)
        before = sys.gettrace()
        sys.settrace(trace)
        try:
            watch.get(10)
            watch.close()
        finally:
            sys.settrace(before)
    assert set(seen) == {revision - 1}


def test_each_watch_batch_holds_the_events_of_one_revision(client, name):
    revisions = write(client, name, 3, 1, 100, 2)
    with client.watch(name, prefix=True, start_revision=revisions[0]) as watch:
        watch.get(10)
        batches = watch.batches()
        for size, revision in zip([2, 1, 100], revisions, strict=False):
            assert [event.revision for event in next(batches)] == [revision] * size
            assert watch.revision == revision
    assert list(batches) == []


@pytest.mark.parametrize(("taken", "late"), [(0, 0), (1, 2), (3, 0)])
def test_a_closed_watch_yields_only_the_remaining_events_of_its_current_revision(
    client, name, taken, late
):
    with client.watch(name, prefix=True, start_revision=write(client, name, 3, 3, 3)[0]) as watch:
        for _ in range(taken):
            watch.get(10)
    assert len(list(watch)) == late


def test_a_failed_watch_raises_until_it_is_closed(client, name):
    client.compact(write(client, name, 1, 1)[1])
    with client.watch(name, start_revision=1) as watch:
        for iterator in [watch, watch.batches()] * 2:
            with pytest.raises(Compacted) as raised:
                next(iterator)
            assert raised.value.compact_revision > 1
    assert list(watch) == []


def test_watch_opened_during_an_outage_raises_and_a_new_watch_from_its_revision_has_no_gap(
    make, own_server, name
):
    client = make(own_server.endpoint)
    client.put(name, "before")
    own_server.stop()
    watch = client.watch(name, patience=0.01)
    own_server.start()
    client.put(name, "after")
    for _ in range(2):
        with pytest.raises(Unavailable):
            next(watch)
    assert client.watch(name, start_revision=watch.revision + 1).get(10).value == b"after"


def test_a_watch_polled_with_zero_timeout_resumes_after_a_server_restart(
    make, own_server, name, monkeypatch
):
    def poll():
        with contextlib.suppress(TimeoutError):
            return watch.get(timeout=0)

    def polled():
        found = []
        wait_until(lambda: found.append(poll()) or found[-1], "the event")
        return found[-1]

    def far_away(transport, deadline):
        if deadline < clocks.monotonic() + 0.1:
            raise TimeoutError
        return connect(transport, deadline)

    connect = BlockingTransport._connect
    monkeypatch.setattr(BlockingTransport, "_connect", far_away)
    writer, watch = make(own_server.endpoint), make(own_server.endpoint).watch(name)
    assert poll() is None
    assert writer.put(name, "").revision == polled().revision
    own_server.kill()
    wait_until(lambda: poll() or watch._watcher.watch_id < 0, "a poll to notice")
    own_server.start()
    wait_until(lambda: watch._watcher.watch_id >= 0, "a new stream without further polls", 20)
    assert writer.put(name, "").revision == polled().revision
    with pytest.raises(ValueError, match="timeout"):
        watch.get(timeout=-1)


async def test_an_async_watch_can_be_iterated_without_awaiting_it_first(server, name):
    async with AsyncClient(server.endpoint) as client:
        revision = (await client.put(name, "v")).revision
        async for event in client.watch(name, start_revision=revision):
            assert event.value == b"v"
            break
        assert await anext(client.watch(name, start_revision=revision).batches()) == [event]
        await eventually(lambda: client._engine.watches.idle, "the end of both")


async def test_iterating_an_async_watch_continues_after_a_wait_for_timeout(server, name):
    async with AsyncClient(server.endpoint) as client:
        watch = client.watch(name, start_revision=(await client.put(name, "")).revision)
        events = aiter(watch)
        await anext(events)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(events), 0.01)
        revision = (await client.put(name, "")).revision
        assert (await anext(events)).revision == watch.revision == revision
        watch.close()
        assert await anext(events, None) is None


def test_etcd_error_is_exported_by_the_top_level_package():
    assert pykvd.EtcdError is pykvd.client.EtcdError


@pytest.mark.parametrize("what", ["watch", "batches", "scan", "observer", "mirror", "download"])
async def test_consuming_a_backlog_of_stream_items_does_not_starve_other_asyncio_tasks(
    server, name, what, monkeypatch
):
    now, turn, turns = clocks.monotonic, 0, []
    monkeypatch.setattr(clocks, "monotonic", lambda: now() + len(turns) / 20)  # each item's work

    async def tick():
        nonlocal turn
        while True:
            await asyncio.sleep(0)
            turn += 1

    async with AsyncClient(server.endpoint) as client, client.lease(600) as lease:
        leader = f"{name}/{lease.id:x}"
        await client.put(leader, bytes(1 << 20 if what == "download" else 0), lease=lease)
        watch, observer = await client.watch(leader), client.election(name).observe()
        await anext(observer)
        if what == "mirror":
            await client.mirror(leader, on_change=lambda _: turns.append(turn))
        with Client(server.endpoint) as writer:
            for number in range(20):
                writer.put(leader, str(number), lease=lease.id)
            write(writer, name, 20)
        ticker = asyncio.create_task(tick())
        if what != "mirror":
            items = {
                "watch": lambda: watch,
                "batches": watch.batches,
                "scan": lambda: client.scan(name, prefix=True),
                "observer": lambda: observer,
                "download": client.maintenance.snapshot,
            }[what]()
            while len(turns) < 20 and await anext(items, None):
                turns.append(turn)
        else:
            await eventually(lambda: len(turns) == 20, "the changes")
        ticker.cancel()
    assert len(turns) > 1
    assert all(a < b for a, b in itertools.pairwise(turns)), turns


class Array(list):
    def __ne__(self, other):
        return Array()

    def __bool__(self):
        raise ValueError("an array is neither true nor false")


def test_prefix_mirror_calls_on_change_even_if_decoded_values_do_not_support_equality(client, name):
    client.put(name + "a", "[1]")
    changes = []
    mirror = client.mirror(name, decode=lambda v: Array(json.loads(v)), on_change=changes.extend)
    client.put(name + "a", "[2]")
    wait_until(lambda: changes, "the change", 10)
    assert (mirror["a"], changes) == ([2], [("a", [1], [2], False)])


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_a_prefix_mirror_goes_stale_and_reports_it_if_its_callback_raises_cancelled_error(
    make, client, name
):
    threads = []

    def die(_):
        threads.append(threading.current_thread())
        raise asyncio.CancelledError

    mirror = client.mirror(name, on_change=die)
    client.put(name, "")
    wait_until(lambda: mirror.stale, "its end")
    assert "CancelledError" in str(mirror.failure)
    with pytest.raises(ClientClosed, match="CancelledError"):
        mirror.wait(client.put(name, "again"))
    if make.kind == "sync":
        threads[0].join()  # or its warning would fail the next test

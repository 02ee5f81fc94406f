"""A client keeps no request or answer of a call that has ended, though the collector is off."""

import asyncio
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from inspect import isawaitable

import pytest

from pykvd.client import AsyncClient, Client, EtcdError, get, put
from tests.harness.freezing import freeze, frozen
from tests.harness.server import PYKVD, running
from tests.integration.retention.heap import assert_nothing_kept, collector_off, kept, mark, stored

SHORT_S = 0.2


async def done(result):
    return await result if isawaitable(result) else result


async def first(items):
    return await anext(aiter(items)) if hasattr(items, "__aiter__") else next(iter(items))


async def inside(manager, work):
    if hasattr(manager, "__aenter__"):
        async with manager as entered:
            return await done(work(entered))
    with manager as entered:
        return await done(work(entered))


def calls(timeout):
    """Each takes a client and the mark for its request; `timeout` is for those that wait."""

    async def queue(client, marked):
        await done(client.queue("queue").put(marked))
        await done(client.queue("queue").get(timeout=timeout))

    async def claim(client, marked):
        await done(client.queue("claims").put(marked))
        await inside(client.queue("claims").claim(timeout=timeout), id)

    async def election(client, marked):
        contest = client.election("election")
        if not await done(contest.campaign(marked, timeout=timeout)):
            raise TimeoutError
        await done(contest.resign())

    def stm(client, marked):
        async def asynchronous(view):
            view.put("stm", marked + await view.get("stored/1"))

        def blocking(view):
            view.put("stm", marked + view.get("stored/1"))

        return client.stm(asynchronous if isinstance(client, AsyncClient) else blocking)

    def watch(client, marked):
        watching = client.watch("stored/", end=b"stored0" + marked, start_revision=1)
        return inside(watching, lambda events: events.get(timeout=timeout))

    return {
        "get": lambda client, _: client.get("stored/1"),
        "range": lambda client, marked: client.range("stored/", end=b"stored0" + marked),
        "scan": lambda client, _: first(client.scan("stored/", prefix=True)),
        "put": lambda client, marked: client.put("put", marked, prev_kv=True),
        "put with a ttl": lambda client, marked: client.put("ttl", marked, ttl=60),
        "delete": lambda client, marked: client.delete(marked),
        "txn": lambda client, marked: client.txn().then(put("t", marked), get("stored/1")).commit(),
        "stm": stm,
        "watch": watch,
        "mirror": lambda client, _: inside(client.mirror("stored/"), len),
        "lease": lambda client, marked: inside(
            client.lease(60), lambda lease: client.put("leased", marked, lease=lease)
        ),
        "lock": lambda client, marked: inside(client.lock(marked, timeout=timeout), id),
        "election": election,
        "register": lambda client, marked: inside(client.register("services/a", marked), id),
        "queue": queue,
        "claim": claim,
        "auth": lambda client, marked: client.auth.add_user(marked.decode(), "secret"),
        "snapshot": lambda client, _: inside(client.maintenance.snapshot(), first),
    }


async def attempt(name, call, client):
    """Make a call, and return the name of its error, as a program that goes on after it."""
    try:
        await done(call(client, mark(name)))
    except (EtcdError, TimeoutError, KeyboardInterrupt, asyncio.CancelledError) as error:
        return type(error).__name__
    return ""


def blocking(coroutine):
    """Run a coroutine that never waits for a loop."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("it waits")


async def all_calls(client, table, meanwhile=None):
    """Make all calls at once; returns the errors by call."""
    with ThreadPoolExecutor(len(table)) as pool:
        attempts = [attempt(name, call, client) for name, call in table.items()]
        if isinstance(client, Client):
            attempts = [asyncio.wrap_future(pool.submit(blocking, each)) for each in attempts]
        tasks = list(map(asyncio.ensure_future, attempts))
        if meanwhile:
            await asyncio.wait(tasks, timeout=SHORT_S)
            await done(meanwhile(tasks))
        return dict(zip(table, await asyncio.gather(*tasks), strict=True))


async def answered(server, connect):
    assert set((await all_calls(connect(timeout=60), calls(60))).values()) == {""}


async def waited_in_vain(server, connect):
    client, other = connect(), connect()

    async def twice(client, marked):
        lock = client.lock(marked, timeout=SHORT_S)
        await inside(other.lock(marked), lambda _: inside(lock, id))

    waits = {
        "held lock": twice,
        "empty queue": lambda client, _: client.queue("empty").get(timeout=SHORT_S),
        "quiet watch": lambda client, marked: inside(
            client.watch(marked), lambda events: events.get(timeout=SHORT_S)
        ),
    }
    assert all((await all_calls(client, waits)).values())


async def refused(server, connect):
    with Client(server.endpoint) as root:
        root.auth.add_user("root", "secret")
        root.auth.grant_role("root", "root")
        root.auth.add_user("user", "secret")
        root.auth.enable()
    errors = await all_calls(connect(user="user", password="secret", timeout=60), calls(60))
    assert set(errors.values()) == {"PermissionDenied"}


async def timed_out(server, connect):
    with frozen(server.pid):
        assert all((await all_calls(connect(timeout=SHORT_S), calls(SHORT_S))).values())


async def cancelled(server, connect):
    client = connect(timeout=5)
    await done(client.get("connected"))
    if isinstance(client, AsyncClient):
        with frozen(server.pid):
            errors = await all_calls(
                client, calls(60), lambda tasks: [each.cancel() for each in tasks]
            )
        assert set(errors.values()) == {"CancelledError"}
        return
    usual = signal.signal(signal.SIGINT, signal.default_int_handler)
    for name, call in calls(60).items():
        with frozen(server.pid):
            interrupt = (threading.get_ident(), signal.SIGINT)
            threading.Timer(SHORT_S / 4, signal.pthread_kill, interrupt).start()
            assert blocking(attempt(name, call, client)) == "KeyboardInterrupt"
    signal.signal(signal.SIGINT, usual)


async def connection_lost(server, connect):
    client = connect(timeout=3 * SHORT_S)
    with suppress(EtcdError):
        await done(client.get("connected"))
    freeze(server.pid)
    assert all((await all_calls(client, calls(3 * SHORT_S), lambda _: server.kill())).values())


async def closed(server, connect):
    client = connect(timeout=3 * SHORT_S)
    with frozen(server.pid):
        assert all((await all_calls(client, calls(60), lambda _: client.close())).values())


@pytest.mark.parametrize("kind", [Client, AsyncClient])
@pytest.mark.parametrize(
    "ending", [answered, waited_in_vain, refused, timed_out, cancelled, connection_lost, closed]
)
async def test_the_client_keeps_no_request_or_response_of_an_ended_call(kind, ending):
    clients = []

    def connect(**options):
        clients.append(kind(server.endpoint, **options))
        return clients[-1]

    with running(PYKVD, ["--bcrypt-cost=4"]) as server, collector_off():
        with Client(server.endpoint) as client:
            client.txn().then(*(put(f"stored/{each}", stored(9000)) for each in range(9))).commit()
        try:
            await ending(server, connect)
            await asyncio.to_thread(assert_nothing_kept, kept)
        finally:
            server.kill()
            for each in clients:
                await done(each.close())

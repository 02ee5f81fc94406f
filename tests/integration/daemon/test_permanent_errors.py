"""Every wait ends when its client can never reach its store again."""

import asyncio
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

import pykvd
from pykvd.client import Client, Unavailable
from pykvd.client.errors import Cancelled
from tests.harness import wait_until
from tests.integration.client.blocked import Blocked, Loop

#: Seconds for leases and timeouts that must not be what ends a wait.
LONG = 3600


def begin_waits(db, pool):
    """Start each kind of wait in a thread; returns their futures by name."""
    lease = db.lease(LONG)
    for key in ("locks/a/%x", "locks/b/of-2/%x", "locks/b/of-2/1/%x", "locks/c/%x", "locks/d/%x"):
        db.put(key % lease.id, "", lease=lease.id)
    db.barrier("barrier").hold()
    watch, mirror = db.watch("quiet", patience=None), db.mirror("mirrored/")
    waits = {
        "claim": db.queue("queues/a").claim().__enter__,
        "get": db.queue("queues/b").get,
        "get by priority": db.priority_queue("queues/c").get,
        "barrier": db.barrier("barrier").wait,
        "watch": watch.get,
        "mirror": lambda: mirror.wait(10**9, timeout=LONG),
        "observe": lambda: next(db.election("locks/vacant").observe()),
        "lock": db.lock("locks/a", ttl=LONG).acquire,
        "semaphore": db.semaphore("locks/b", 2, ttl=LONG).acquire,
        "campaign": lambda: db.election("locks/c", ttl=LONG).campaign("me"),
        "lead": lambda: db.lead(
            "locks/d", asyncio.sleep if isinstance(db, Blocked) else print, ttl=LONG
        ),
        "double barrier": db.double_barrier("locks/e", 2, ttl=LONG).enter,
    }
    futures = {name: pool.submit(wait) for name, wait in waits.items()}
    wait_until(lambda: db.count("locks/", prefix=True) == 10, "five more contenders")
    assert [name for name, future in futures.items() if future.done()] == []
    return futures


def errors_of(futures):
    wait_until(lambda: all(each.done() for each in futures.values()), "the end of all waits")
    return {name: future.exception() for name, future in futures.items()}


def with_open(path, stack):
    return stack.enter_context(pykvd.open(path, timeout=LONG))


def with_open_async(path, stack):
    loop = stack.enter_context(closing(Loop()))
    db = loop.run(pykvd.open_async(path, timeout=LONG).__aenter__())
    return stack.enter_context(closing(Blocked(loop, db)))


def with_serve(path, stack):
    server = stack.enter_context(pykvd.serve(data_dir=path))
    return stack.enter_context(Client(transport=server.transport(), timeout=LONG))


def move(path):
    path.rename(path.with_name("moved"))


def replace_store(path):
    shutil.move(path / "member", path.with_name("member"))
    (path / "member" / "db").mkdir(parents=True)


@pytest.mark.parametrize(
    ("connect", "change"), [(with_open, move), (with_open_async, replace_store), (with_serve, move)]
)
def test_all_waits_and_holds_end_with_the_directory(path, connect, change, caplog):
    with ThreadPoolExecutor(20) as pool, ExitStack() as stack:
        db = connect(path, stack)
        futures = begin_waits(db, pool)
        held, registration = db.lock("held", ttl=LONG), db.register("registered", ttl=12)
        held.acquire()
        change(path)
        for name, error in errors_of(futures).items():
            assert isinstance(error, Unavailable), name
            assert isinstance(error, pykvd.client.PermanentlyUnavailable), name
            assert str(path) in str(error), name
        wait_until(lambda: not (held.locked or registration.registered), "the end of the holds")
        assert "no server has renewed it" not in caplog.text
        with pytest.raises(pykvd.client.PermanentlyUnavailable) as refused:
            db.put("k", "v")
        assert not refused.value.maybe_applied


def test_all_waits_end_when_the_server_in_this_process_is_closed():
    with ThreadPoolExecutor(20) as pool, ExitStack() as stack:
        with pykvd.serve() as server:
            db = stack.enter_context(Client(transport=server.transport(), timeout=LONG))
            futures = begin_waits(db, pool)
        errors = errors_of(futures)
        assert isinstance(errors["watch"], pykvd.client.PermanentlyUnavailable)
        assert {str(each) for each in errors.values()} == {"the embedded server is closed"}
        with pytest.raises(Cancelled):
            db.get("k")

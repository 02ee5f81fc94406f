"""Every wait ends when its client can never reach its store again."""

import asyncio
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

import pykvd
from pykvd.client import Client, PermanentlyUnavailable, Unavailable
from pykvd.client.errors import Cancelled
from tests.harness import wait_until
from tests.integration.client.blocked import Blocked, Loop

#: Seconds for leases and timeouts that must not be what ends a wait.
LONG = 3600


def begin_waits(db, pool):
    """Start each kind of wait in a thread; returns their futures by name."""
    for name in ("a", "b/of-2", "b/of-2", "c", "d"):  # the holders' keys
        lease_id = db.lease(LONG).id
        db.put(f"locks/{name}/{lease_id:x}", "", lease=lease_id)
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
def test_blocked_calls_raise_and_locks_are_lost_when_the_store_directory_is_moved_away(
    path, connect, change, caplog
):
    with ThreadPoolExecutor(20) as pool, ExitStack() as stack:
        db = connect(path, stack)
        futures = begin_waits(db, pool)
        held, registration = db.lock("held", ttl=LONG), db.register("registered", ttl=12)
        held.acquire()
        change(path)
        for name, error in errors_of(futures).items():
            assert isinstance(error, Unavailable), name
            assert isinstance(error, PermanentlyUnavailable), name
            assert str(path) in str(error), name
        wait_until(lambda: not (held.locked or registration.registered), "the end of the holds")
        assert "no server has renewed it" not in caplog.text
        with pytest.raises(PermanentlyUnavailable) as refused:
            db.put("k", "v")
        assert not refused.value.maybe_applied


def test_blocked_client_calls_raise_when_their_embedded_server_is_closed():
    with ThreadPoolExecutor(20) as pool, ExitStack() as stack:
        with pykvd.serve() as server:
            db = stack.enter_context(Client(transport=server.transport(), timeout=LONG))
            futures = begin_waits(db, pool)
        errors = errors_of(futures)
        assert isinstance(errors["watch"], PermanentlyUnavailable)
        assert {str(each) for each in errors.values()} == {"the embedded server is closed"}
        with pytest.raises(Cancelled):
            db.get("k")


def test_a_blocked_watch_survives_a_store_directory_that_is_briefly_missing(path, caplog):
    with ThreadPoolExecutor(1) as pool, pykvd.open(path, timeout=LONG) as db:
        event = pool.submit(db.watch("k").get)
        away = (path / "member").rename(path / "away")
        wait_until(lambda: "cannot restart" in caplog.text, "the first sight of the loss")
        away.rename(path / "member")
        db.put("k", "v")
        assert event.result().value == b"v"


def test_watches_on_an_embedded_member_raise_when_it_is_removed_from_the_cluster():
    with pykvd.serve_cluster(3, pykvd.Config(strict_reconfig_check=False)) as cluster:
        leader = cluster.leader()
        removed = next(each for each in cluster if each is not leader)
        with leader.client() as admin, removed.client() as client, client.watch("k") as watch:
            admin.cluster.remove(removed.id)
            with pytest.raises(PermanentlyUnavailable, match="removed"):
                watch.get()

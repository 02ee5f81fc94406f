"""Threads that share a client; sockets, threads and tasks that are left behind: none."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from pykvd.client import AsyncClient, Client, Unavailable
from tests.harness import eventually, wait_until

if TYPE_CHECKING:
    from tests.harness import Server
    from tests.integration.client.blocked import Making

DESCRIPTORS = Path("/proc/self/fd")


def sockets() -> int:
    """Open sockets of this process."""
    found = 0
    for entry in DESCRIPTORS.iterdir():
        try:
            found += os.readlink(entry).startswith("socket:")
        except OSError:  # the directory's own descriptor
            continue
    return found


@pytest.mark.in_ci("pykvd-*")
def test_many_threads_on_one_client_each_read_and_watch_their_own_writes(
    client: Client, name: str
) -> None:
    def work(number: int) -> list[bytes]:
        seen = []
        with client.watch(f"{name}{number}") as watch:
            for index in range(8):
                client.put(f"{name}{number}", str(index))
                found = client.get(f"{name}{number}")
                assert found is not None
                assert found.value == b"%d" % index
                seen.append(watch.get(timeout=30).value)
        return seen

    with ThreadPoolExecutor(16) as pool:
        for done in [pool.submit(work, number) for number in range(32)]:
            assert done.result(60) == [b"%d" % index for index in range(8)]


def test_a_watch_timeout_in_one_thread_does_not_disturb_other_threads_of_the_client(
    client: Client, name: str
) -> None:
    with ThreadPoolExecutor(8) as pool, client.watch(name) as watch:
        waiting = [pool.submit(watch.get, 0.3)]
        with client.watch(name + "2") as other:
            waiting.append(pool.submit(other.get, 0.6))
            puts = [pool.submit(client.put, f"{name}x", "") for _ in range(200)]
            for put in puts:
                put.result(30)
            for event in waiting:
                with pytest.raises(TimeoutError):
                    event.result(30)


@pytest.mark.long
def test_a_shared_connection_keeps_working_while_calls_time_out_at_random(
    client: Client, name: str
) -> None:
    """Calls are given up at every point; the connection they share goes on working."""

    def work(number: int) -> int:
        chance = random.Random(number)
        done = 0
        for _ in range(12):
            value = bytes(chance.choice([10, 100_000]))
            with contextlib.suppress(Unavailable):
                client.put(f"{name}{number}", value, timeout=chance.choice([0.001, 0.01, 30]))
                done += 1
            with (
                contextlib.suppress(Unavailable, TimeoutError),
                client.watch(f"{name}{chance.randrange(16)}") as watch,
            ):
                watch.get(timeout=chance.choice([0.001, 0.02]))
            client.get(f"{name}{chance.randrange(16)}", timeout=30)
        return done

    with ThreadPoolExecutor(16) as pool:
        for done in [pool.submit(work, number) for number in range(16)]:
            assert done.result(90) > 0


def test_a_client_uses_one_connection_and_a_thread_only_while_it_keeps_leases(
    server: Server, name: str
) -> None:
    gc.collect()
    before, threads = sockets(), threading.active_count()
    with Client(server.endpoint) as client:
        client.put(name, "")
        with client.watch(name):
            client.get(name)
            assert sockets() == before + 3  # one to the server, a pair to wake its reader
            assert threading.active_count() == threads
        with client.lease(30):
            wait_until(lambda: threading.active_count() == threads + 1, "the thread of leases")
        wait_until(lambda: threading.active_count() == threads, "the thread of leases to end")
        client.get(name)
    assert sockets() == before
    assert threading.active_count() == threads


@pytest.mark.in_ci("pykvd-*")
def test_no_socket_leaks_after_repeated_server_kills(
    make: Making, own_server: Server, name: str
) -> None:
    gc.collect()
    before = sockets()
    client = make(own_server.endpoint)
    watch = client.watch(name)
    for _ in range(3):
        own_server.kill()
        own_server.start()
        client.get(name, timeout=20)
        client.put(name, "", timeout=20)
        assert watch.get(timeout=20)
    client.close()
    assert sockets() == before


async def test_a_closed_async_client_leaves_no_task_or_socket(server: Server, name: str) -> None:
    before = sockets()
    async with AsyncClient(server.endpoint) as client:
        await client.put(name, "")
        async with client.watch(name), client.lease(30), client.lock(name):
            assert await client.get(name)
            await eventually(lambda: len(asyncio.all_tasks()) == 3, "renewals and the key's watch")
    assert len(asyncio.all_tasks()) == 1
    await asyncio.sleep(0)
    assert sockets() == before


async def test_cancelling_a_task_that_waits_for_a_lock_removes_its_waiter_key(
    server: Server, name: str
) -> None:
    async with AsyncClient(server.endpoint) as client:
        waiting = asyncio.create_task(client.barrier(name).wait())
        await client.barrier(name).hold()
        watching = asyncio.create_task((await client.watch(name)).get())
        locked = client.lock(name)
        await locked.acquire()
        locking = asyncio.create_task(client.lock(name).acquire())
        async with client.watch(f"{name}/", prefix=True, start_revision=1) as contenders:
            for _ in range(2):
                await contenders.get(timeout=10)
        for task in (waiting, watching, locking):
            task.cancel()
        await asyncio.wait([waiting, watching, locking])
        assert watching.cancelled()
        assert locking.cancelled()
        assert await client.count(f"{name}/", prefix=True) == 1
        await locked.release()

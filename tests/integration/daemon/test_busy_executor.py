"""Connecting, starting servers and renewing leases never wait for asyncio's default executor."""

import asyncio
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager

import pytest
import uvloop

import pykvd
from pykvd.common.threads import in_thread
from tests.harness import free_port
from tests.integration.daemon.processes import kill


@pytest.fixture(autouse=True)
def _name(monkeypatch):
    """The server does not look `localhost` up."""
    look_up = socket.getaddrinfo

    def with_name(host, *rest, **options):
        return look_up("127.0.0.1" if host == "member.test" else host, *rest, **options)

    monkeypatch.setattr(socket, "getaddrinfo", with_name)


@asynccontextmanager
async def directory(path):
    async with pykvd.open_async(path) as db:
        yield db, lambda: in_thread(lambda: kill(path))
    await db.wait_stopped()


@asynccontextmanager
async def hand_over(path):
    config = pykvd.Config(max_txn_ops=100)
    async with pykvd.open_async(path) as db:
        yield db, lambda: in_thread(lambda: pykvd.open(path, config).close())


@asynccontextmanager
async def host_name(path):
    with pykvd.serve() as server:
        async with pykvd.AsyncClient(f"localhost:{server.port}") as client:
            yield client, lambda: in_thread(server.restart)


@asynccontextmanager
async def on_the_loop(path, **options):
    async with pykvd.Server(pykvd.Config(**options), data_dir=path, port=None) as server:

        async def restart():
            await server.stop()
            await server.start()

        async with server.client() as client:
            yield client, restart


def joining_by_name(path):
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    urls = {"listen_peer_urls": url, "initial_advertise_peer_urls": url}
    return on_the_loop(path, join=f"http://member.test:{port}", bootstrap_expect=1, **urls)


def listed_by_name(path):
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    cluster = f"default=http://member.test:{port}"
    return on_the_loop(
        path, listen_peer_urls=url, initial_advertise_peer_urls=url, initial_cluster=cluster
    )


@pytest.mark.parametrize(
    "new_loop",
    [asyncio.new_event_loop, pytest.param(uvloop.new_event_loop, marks=pytest.mark.long)],
)
@pytest.mark.parametrize(
    "way",
    [
        directory,
        hand_over,
        host_name,
        on_the_loop,
        listed_by_name,
        pytest.param(joining_by_name, marks=pytest.mark.long),
    ],
)
def test_an_async_lock_survives_a_server_restart_while_asyncios_default_executor_is_busy(
    path, way, new_loop
):
    async def story():
        loop, done = asyncio.get_running_loop(), threading.Event()
        loop.set_default_executor(ThreadPoolExecutor(1))
        job = loop.run_in_executor(None, done.wait)
        try:
            async with (
                asyncio.timeout(30),
                way(path) as (client, restart),
                client.lock("job", ttl=30) as lock,
                client.lease(30) as lease,
            ):
                await restart()
                assert await lease.refresh() == 30
                assert await client.txn().when(lock.held()).commit()
        finally:
            done.set()
            await job

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(story())

"""Lost, silent and half-dead servers: what is repeated, what is not, and how long it takes."""

from __future__ import annotations

import asyncio
import gc
import importlib
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

import pytest

from pykvd.client import AsyncClient, DeadlineExceeded, Times, Unavailable, version
from pykvd.client import put as putting
from tests.harness import PYKVD, Server, free_port
from tests.harness.listener import listening
from tests.integration.client.blocked import Loop, Making
from tests.integration.peer.proxy import Proxy

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from pykvd.client import Client


@pytest.fixture
def loop() -> Iterator[Loop]:
    loop = Loop(asyncio.SelectorEventLoop)
    yield loop
    loop.close()


@pytest.fixture
def proxy(loop: Loop, server: Server) -> Iterator[Proxy]:
    """Between the client and the server."""
    proxy = Proxy(server.client_port)
    loop.run(proxy.__aenter__())
    yield proxy
    loop.run(proxy.__aexit__())


@pytest.fixture
def dead_end(loop: Loop) -> Iterator[Proxy]:
    """Accepts connections for a server that is gone, as proxies of containers do."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        proxy = Proxy(probe.getsockname()[1])
    loop.run(proxy.__aenter__())
    yield proxy
    loop.run(proxy.__aexit__())


def endpoint(proxy: Proxy) -> str:
    return f"127.0.0.1:{proxy.port}"


WRITES: dict[str, Callable[[Client, str], Any]] = {
    "put": lambda client, key: client.put(key, "twice?"),
    "txn": lambda client, key: client.txn().then(putting(key, "twice?")).commit(),
    "queue": lambda client, key: client.queue(key + "q").put("twice?"),
}


@pytest.mark.parametrize("write", WRITES)
def test_a_write_cut_off_after_it_was_sent_is_applied_at_most_once(
    make: Making, server: Server, proxy: Proxy, name: str, write: str
) -> None:
    direct, client = make(server.endpoint), make(endpoint(proxy))
    client.get(name)
    proxy.cut_behind = b"twice?"
    written = name + "q#/job/" * (write == "queue")
    if server.kind is PYKVD:
        WRITES[write](client, name)
        assert (proxy.connections, direct.range(written, prefix=True).count) == (2, 1)
    else:
        with pytest.raises(Unavailable) as lost:
            WRITES[write](client, name)
        assert lost.value.maybe_applied
        assert proxy.connections == 1
    # Not by the revision: leases of earlier tests end on this server at any time.
    assert sum(each.version for each in direct.range(written, prefix=True).kvs) <= 1
    WRITES[write](client, name)


def test_a_read_cut_off_after_it_was_sent_is_retried(make: Making, proxy: Proxy, name: str) -> None:
    client = make(endpoint(proxy))
    client.put(name, "value")
    proxy.cut_behind = name.encode()
    found = client.get(name)
    assert found is not None
    assert (found.value, proxy.connections) == (b"value", 2)
    proxy.cut_behind = name.encode()
    assert not client.txn().when(version(name) == 0).commit()
    assert proxy.connections == 3


def test_a_write_skips_unreachable_endpoints_and_is_applied_once(
    make: Making, server: Server, dead_end: Proxy, name: str
) -> None:
    client = make([endpoint(dead_end), "127.0.0.1:1", server.endpoint])
    for _ in range(6):
        client.put(name, "once")
    found = client.get(name)
    assert found is not None
    assert found.version == 6
    assert dead_end.connections


def test_a_watch_resumes_without_losing_events_after_its_connection_is_cut(
    make: Making, server: Server, proxy: Proxy, name: str
) -> None:
    client, writer = make(endpoint(proxy)), make(server.endpoint)
    with client.watch(name) as watch:
        for index in range(5):
            writer.put(name, str(index))
            if index % 2:
                proxy.cut_after = 0
                client_touches(client, name)
        assert [watch.get(timeout=10).value for _ in range(5)] == [b"0", b"1", b"2", b"3", b"4"]


def client_touches(client: Client, name: str) -> None:
    """Makes some traffic, which the proxy cuts."""
    client.get(name)


async def _freeze(proxy: Proxy) -> None:
    proxy.freeze()


def test_calls_to_a_silent_server_time_out_and_only_writes_are_maybe_applied(
    make: Making, loop: Loop, proxy: Proxy, name: str
) -> None:
    client = make(endpoint(proxy))
    for write in (True, False):
        client.put(name, "before")
        loop.run(_freeze(proxy))
        start = time.monotonic()
        with pytest.raises(DeadlineExceeded) as silent:
            client.put(name, "", timeout=0.5) if write else client.get(name, timeout=0.5)
        assert time.monotonic() - start > 0.4
        assert isinstance(silent.value, Unavailable)
        assert silent.value.maybe_applied is write
        # The next call does not trust that connection any more.
        assert client.get(name)


@pytest.mark.long
def test_a_watch_reconnects_when_its_connection_stops_responding(
    make: Making, loop: Loop, proxy: Proxy, server: Server, name: str
) -> None:
    client, writer = make(endpoint(proxy)), make(server.endpoint)
    with client.watch(name) as watch:
        loop.run(_freeze(proxy))
        writer.put(name, "unheard at first")
        assert watch.get(timeout=40).value == b"unheard at first"
    assert proxy.connections == 2


def test_calls_to_a_killed_server_raise_unavailable_and_work_after_its_restart(
    make: Making, own_server: Server, name: str
) -> None:
    client = make(own_server.endpoint, timeout=0.7)
    client.put(name, "before")
    own_server.kill()
    # The read notices, if nothing else has: a write on the way to a server that is just going away
    # may have arrived.
    for call in (lambda: client.get(name), lambda: client.put(name, "")):
        with pytest.raises(Unavailable) as lost:
            call()
        assert not isinstance(lost.value, DeadlineExceeded)
        assert not lost.value.maybe_applied
    own_server.start()
    client.put(name, "after", timeout=20)
    found = client.get(name)
    assert found is not None
    assert (found.value, found.version) == (b"after", 2)


def test_a_listener_that_never_responds_raises_unavailable(make: Making) -> None:
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        client = make(f"127.0.0.1:{silent.getsockname()[1]}")
        with pytest.raises(Unavailable):
            client.get("k", timeout=0.5)


@pytest.mark.parametrize("greeting", [b"HTTP/1.1 400 Bad Request\r\n\r\n", b"\0" * 100, b""])
def test_a_server_without_http2_raises_unavailable_with_the_write_not_applied(
    make: Making, greeting: bytes
) -> None:
    with listening(lambda peer: peer.sendall(greeting)) as port, pytest.raises(Unavailable) as lost:
        make(f"127.0.0.1:{port}").put("k", "v", timeout=0.5)
    assert not lost.value.maybe_applied


async def test_a_failed_dial_whose_callers_were_cancelled_reports_no_asyncio_error() -> None:
    reports: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, report: reports.append(report))

    async def others(number: int) -> None:
        """Wait for a number of tasks."""
        while len(asyncio.all_tasks()) != number:  # noqa: ASYNC110 - no event tells
            await asyncio.sleep(0)

    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        endpoint = f"127.0.0.1:{silent.getsockname()[1]}"
        async with AsyncClient(endpoint, times=Times(dial=0.05)) as client:
            task = asyncio.create_task(client.get("k"))
            await others(3)  # it dials
            task.cancel()
            await others(1)
            with pytest.raises(Unavailable):  # dials again, and forgets the first attempt
                await client.get("k", timeout=0.1)
            gc.collect()
    assert not reports


def test_a_dial_timeout_raises_unavailable_with_the_endpoint_and_a_reason(make: Making) -> None:
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        client = make(f"127.0.0.1:{silent.getsockname()[1]}", times=Times(dial=0.1))
        with pytest.raises(Unavailable, match=r"^cannot connect to .*: .+"):
            client.get("k", timeout=0.5)


def test_async_call_raises_deadline_exceeded_even_if_the_loops_timer_fires_early() -> None:
    """The timers of uvloop do, and those of Windows' loop."""
    library = importlib.import_module("asyncio" if sys.platform == "win32" else "uvloop")

    async def call(port: int) -> None:
        for step in range(20):
            async with AsyncClient(f"127.0.0.1:{port}") as client:
                with pytest.raises(DeadlineExceeded):
                    await client.get("k", timeout=0.0104 + step * 0.0007)

    with socket.create_server(("127.0.0.1", 0)) as silent:
        library.run(call(silent.getsockname()[1]))


def test_an_unresolvable_host_raises_unavailable_with_its_name(make: Making) -> None:
    with pytest.raises(Unavailable, match="does-not-exist"):
        make("does-not-exist.invalid:2379").get("k", timeout=1)


def test_connection_refused_fails_fast_unless_wait_for_server_is_set_or_it_connected_before(
    make: Making, own_server: Server, tmp_path: Path
) -> None:
    """Known at once, unless the caller wants to wait; one that has answered is waited for."""
    own_server.stop()
    missing = [f"localhost:{free_port()}", f"unix:{tmp_path}/socket", own_server.endpoint]
    client = make(missing, timeout=60)
    start = time.monotonic()
    for call in (
        lambda: client.get("k"),
        lambda: client.put("k", "v"),
        lambda: client.watch("k").get(),
        lambda: client.lock("k").acquire(),
    ):
        with pytest.raises(Unavailable, match=r"(?s)cannot connect to .*wait_for_server=True"):
            call()
    assert time.monotonic() - start < 30
    waiting = make(own_server.endpoint, timeout=60, wait_for_server=True)
    known = make(own_server.endpoint, timeout=60)
    with ThreadPoolExecutor(1) as pool:
        for client in (waiting, known):
            answer = pool.submit(client.put, "k", "v")
            own_server.start()
            answer.result()
            known.get("k")
            own_server.stop()

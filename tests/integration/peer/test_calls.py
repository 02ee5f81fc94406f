"""Forwarded calls, and the list of members for one that joins."""

from __future__ import annotations

import asyncio
import socket
import weakref
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest
import uvloop

from pykvd.cluster.peer import fetch_members
from pykvd.cluster.peer.channel import PeerChannel
from pykvd.net.transport import Code, RpcError
from tests.harness import eventually
from tests.integration.peer.harness import CLUSTER, QUICK, Builder, Station, connected, introduce
from tests.integration.retention.heap import collector_off

if TYPE_CHECKING:
    from pathlib import Path


async def test_a_forwarded_call_returns_the_peers_response_or_error(
    stations: list[Station],
) -> None:
    network = stations[0].network
    assert await network.call(2, "echo", b"\x00payload", 60.0) == b"echo:\x00payload"
    assert await network.call(3, "", b"", 60.0) == b":"
    large = bytes(5 << 20)
    assert await network.call(2, "echo", large, 60.0) == b"echo:" + large
    with pytest.raises(RpcError, match="NOT_FOUND: etcdserver: requested lease not found"):
        await network.call(2, "fail", b"", 60.0)
    with pytest.raises(RpcError, match="UNKNOWN: internal error"):
        await network.call(2, "break", b"", 60.0)


async def test_concurrent_forwarded_calls_each_get_their_own_response(
    stations: list[Station],
) -> None:
    network = stations[0].network
    answers = await asyncio.gather(*(network.call(2, "n", b"%d" % n, 60.0) for n in range(300)))
    assert answers == [b"n:%d" % n for n in range(300)]


async def test_a_peer_call_past_its_deadline_fails_and_its_remote_handler_is_cancelled(
    stations: list[Station],
) -> None:
    one, two, _ = stations
    await one.network.call(2, "echo", b"", 60.0)
    with pytest.raises(RpcError, match="DEADLINE_EXCEEDED"):
        await one.network.call(2, "wait", b"", 0.5)
    await eventually(lambda: two.handler.cancelled == ["wait"], "the far side to give up")


async def test_a_cancelled_call_is_cancelled_on_the_other_side(stations: list[Station]) -> None:
    one, two, _ = stations
    await one.network.call(2, "echo", b"", 60.0)
    call = asyncio.ensure_future(one.network.call(2, "wait", b"", 60.0))
    await eventually(lambda: bool(two.network._call_server._tasks), "the call to arrive")
    call.cancel()
    await eventually(lambda: two.handler.cancelled == ["wait"], "the far side to give up")
    with pytest.raises(asyncio.CancelledError):
        await call


async def test_calls_to_stopped_or_unknown_peers_fail_with_unavailable(
    stations: list[Station],
) -> None:
    one, two, _ = stations
    await one.network.call(2, "echo", b"", 60.0)
    call = asyncio.ensure_future(one.network.call(2, "wait", b"", 60.0))
    await eventually(lambda: bool(two.network._call_server._tasks), "the call to arrive")
    await two.stop()
    with pytest.raises(RpcError) as lost:
        await call
    assert lost.value.code == Code.UNAVAILABLE
    await eventually(lambda: one.network.connected_since(2) is None, "the loss")
    with pytest.raises(RpcError, match="UNAVAILABLE"):
        await one.network.call(2, "echo", b"", 60.0)
    with pytest.raises(RpcError, match="UNAVAILABLE: peer 9 is unknown"):
        await one.network.call(9, "echo", b"", 60.0)


async def test_forwarded_calls_over_the_concurrency_limit_fail_with_too_many_requests(
    build: Builder,
) -> None:
    one, two = await build(1), await build(2, limits=replace(QUICK, max_calls=2))
    introduce(one, two)
    await connected(one, two)
    waiting = [asyncio.ensure_future(one.network.call(2, "wait", b"", 60.0)) for _ in range(2)]
    await eventually(lambda: len(two.network._call_server._tasks) == 2, "both calls to arrive")
    with pytest.raises(RpcError, match="RESOURCE_EXHAUSTED: etcdserver: too many requests"):
        await one.network.call(2, "echo", b"", 60.0)
    for call in waiting:
        call.cancel()
    await eventually(lambda: not two.network._call_server._tasks, "both to be given up")
    assert await one.network.call(2, "echo", b"", 60.0) == b"echo:"


async def test_draining_the_peer_listener_closes_open_peer_streams_instead_of_waiting(
    stations: list[Station],
) -> None:
    """Streams that would last for ever do not hold it up."""
    one, two, _ = stations
    await connected(*stations)
    await asyncio.wait_for(two.server.drain(30.0), 60.0)
    await eventually(lambda: 2 in one.handler.lost, "the loss")


async def test_fetching_the_member_list_skips_an_unreachable_peer_url(
    stations: list[Station],
) -> None:
    urls = ["http://127.0.0.1:1", stations[1].url]
    assert await fetch_members(urls, 60.0) == (CLUSTER, [b"one", b"", b"three"])


async def test_a_failed_fetch_of_members_reports_the_error_of_each_url(
    tmp_path: Path, no_leaks: None
) -> None:
    silent = socket.create_server(("127.0.0.1", 0))
    port = silent.getsockname()[1]
    urls = ["http://127.0.0.1:1", f"http://127.0.0.1:{port}", "https://127.0.0.1:2"]
    with pytest.raises(RpcError) as failure:
        await fetch_members(urls, 0.3)
    assert failure.value.code == Code.UNAVAILABLE
    assert all(url in failure.value.message for url in urls)
    assert ": ;" not in failure.value.message
    silent.close()


def test_flushing_a_closed_peer_connection_before_connection_lost_raises_no_error() -> None:
    """There uvloop raises an error for a write."""

    async def flush_late(port: int) -> None:
        channel = await PeerChannel.connect(f"http://127.0.0.1:{port}", QUICK)
        unreported = Unreported()
        channel._transport.set_protocol(unreported)
        channel._transport.abort()
        await eventually(lambda: unreported.lost, "the close")
        channel.open("/any", ())
        channel.flush()
        channel.connection_lost(None)

    class Unreported(asyncio.Protocol):
        lost = False

        def connection_lost(self, _error: Exception | None) -> None:
            self.lost = True

    with socket.create_server(("127.0.0.1", 0)) as silent:
        uvloop.run(flush_late(silent.getsockname()[1]))


async def test_a_task_whose_call_timed_out_is_freed_without_the_garbage_collector(
    stations: list[Station],
) -> None:
    network = stations[0].network
    await network.call(2, "echo", b"", 60.0)
    with collector_off():
        task = asyncio.create_task(network.call(2, "wait", b"", 0.01))
        await asyncio.wait([task])
        assert isinstance(task.exception(), RpcError)
        task = weakref.ref(task)
        await eventually(lambda: task() is None, "the task to be freed", 5)

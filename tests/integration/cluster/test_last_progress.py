"""Before an orderly stop, quiet watches that asked for progress learn the newest revision."""

import asyncio

import pytest

import pykvd
from pykvd.pb import rpc_pb2 as rpc
from pykvd.proxy.grpc import GrpcProxy
from pykvd.proxy.upstream import Upstream
from tests.harness import PYKVD, Client, WatchStream, methods, running
from tests.harness.ways import Way, entrance

#: More than are notified in one loop iteration.
WATCHES = 210


def watch_and_compact(stream, endpoint, count):
    """Returns the revision. Watches from id `count` on must get no notification."""
    for _ in range(count):
        stream.create(rpc.WatchCreateRequest(key=b"quiet", progress_notify=True))
    stream.create(rpc.WatchCreateRequest(key=b"quiet"))
    stream.create(rpc.WatchCreateRequest(key=b"quiet", progress_notify=True, start_revision=99))
    with Client(endpoint) as client:
        for key in (b"quiet", b"other", b"other", b"other"):
            revision = client.call(methods.PUT, rpc.PutRequest(key=key)).header.revision
        client.call(methods.COMPACT, rpc.CompactionRequest(revision=revision))
    return revision


def last_progress(stream):
    stream.wait(lambda: stream.failure, "the end of the stream")
    notices = (each for each in stream.responses if not (each.created or each.events))
    return {each.watch_id: each.header.revision for each in notices}


@pytest.mark.parametrize("way", [Way.MEMBER, Way.WORKERS, Way.WEBSOCKET])
def test_a_stopping_member_sends_idle_watches_a_last_progress_notification(way):
    with entrance(PYKVD, way) as door, door.connect() as client, WatchStream(client) as stream:
        revision = watch_and_compact(stream, door.endpoint, WATCHES)
        assert door.server.stop() == 0
        assert last_progress(stream) == dict.fromkeys(range(WATCHES), revision)


def test_an_idle_watch_behind_a_proxy_survives_a_compaction_and_member_restart():
    with (
        entrance(PYKVD, Way.PROXY) as door,
        door.connect() as client,
        WatchStream(client) as stream,
    ):
        watch_and_compact(stream, door.endpoint, 1)
        door.server.stop()
        door.server.start()
        client.call(methods.PUT, rpc.PutRequest(key=b"quiet"))
        stream.wait(lambda: len(stream.events(0)) == 2 or stream.canceled(0), "the next event")
        assert not stream.canceled(0)


async def test_a_stopping_proxy_sends_idle_watches_a_last_progress_notification():
    with running(PYKVD) as server:
        async with GrpcProxy(Upstream([server.endpoint])) as proxy:
            port = await proxy.listen("127.0.0.1", 0)
            with Client(f"127.0.0.1:{port}") as client, WatchStream(client) as stream:
                revision = await asyncio.to_thread(watch_and_compact, stream, server.endpoint, 2)
                await proxy.close()
                assert last_progress(stream) == {0: revision, 1: revision}


async def test_an_idle_in_process_watch_survives_a_compaction_and_a_server_restart():
    async with (
        pykvd.Server() as server,
        server.client() as client,
        client.watch("quiet", progress=True) as watch,
    ):
        for _ in range(3):
            revision = (await client.put("other", "")).revision
        await client.compact(revision)
        await server.stop()
        await server.start()
        await client.put("quiet", "next")
        assert (await anext(watch)).value == b"next"

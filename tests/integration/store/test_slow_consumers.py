"""Each slow consumer beside each kind of maintenance, and a graceful stop.

The rule: its answer is whole, and maintenance frees what it frees without the consumer.
"""

import asyncio
import json
import os
from base64 import b64decode
from contextlib import AsyncExitStack
from dataclasses import replace
from hashlib import sha256
from itertools import product
from typing import NamedTuple
from urllib.request import urlopen

import grpc
import pytest

from pykvd.client import AsyncClient
from pykvd.common.etcd.errors import Code, Failure
from pykvd.common.etcd.methods import RANGE_STREAM
from pykvd.config.urls import parse_urls
from pykvd.net.transport.server import FAREWELL_S
from pykvd.pb import rpc_pb2 as rpc
from pykvd.proxy import grpc as proxy_module
from pykvd.proxy.grpc import GrpcProxy
from pykvd.proxy.upstream import Upstream
from pykvd.server.member import Server
from tests.harness import eventually, methods
from tests.harness.ports import free_port
from tests.integration.store.filled import (
    ALL,
    KEYS,
    SIZE,
    delete_and_compact,
    fill,
    install,
    value_of,
)
from tests.integration.store.reader import Reader
from tests.integration.store.serving import TIMEOUT_S, Client, config, connected
from tests.integration.store.valve import valve_to

WATCH = "/etcdserverpb.Watch/Watch"
QUOTA = 3 * SIZE
#: Keys whose answer fits into the buffers of its socket, so that its call has ended.
PAGE = 100
VALUES = [value_of(each) for each in range(KEYS)]


# Consumers: each reads through a port, and checks what it gets.


async def unary(client):
    assert [each.value for each in (await client.get(b"k", b"l")).kvs] == VALUES


async def built_whole(client):
    request = rpc.RangeRequest(**ALL, sort_order="ASCEND", sort_target="CREATE")
    assert [each.value for each in (await client.call(methods.RANGE, request)).kvs] == VALUES


async def page(client):
    found = await client.call(methods.RANGE, rpc.RangeRequest(**ALL, limit=PAGE))
    assert [each.value for each in found.kvs] == VALUES[:PAGE]


async def stream(client):
    method = client.channel.unary_stream(
        RANGE_STREAM.path,
        request_serializer=rpc.RangeRequest.SerializeToString,
        response_deserializer=rpc.RangeStreamResponse.FromString,
    )
    parts = [each.range_response async for each in method(rpc.RangeRequest(**ALL))]
    assert [each.value for part in parts for each in part.kvs] == VALUES
    assert parts[-1].count == KEYS


def posted(client, path, body):
    def post():
        url = f"http://127.0.0.1:{client.port}/v3/{path}"
        with urlopen(url, json.dumps(body).encode(), timeout=TIMEOUT_S) as response:
            return [json.loads(line) for line in response]

    return asyncio.to_thread(post)


async def json_list(client):
    (answer,) = await posted(client, "kv/range", {"key": "aw==", "range_end": "bA=="})
    assert [b64decode(each["value"]) for each in answer["kvs"]] == VALUES


async def json_page(client):
    (answer,) = await posted(
        client, "kv/range", {"key": "aw==", "range_end": "bA==", "limit": PAGE}
    )
    assert [b64decode(each["value"]) for each in answer["kvs"]] == VALUES[:PAGE]


def check_snapshot(blobs):
    *file, checksum = blobs
    assert sha256(b"".join(file)).digest() == checksum
    assert sum(map(len, file)) > SIZE


async def download(client):
    check_snapshot([each.blob for each in await client.snapshot()])


async def json_download(client):
    lines = await posted(client, "maintenance/snapshot", {})
    check_snapshot([b64decode(each["result"]["blob"]) for each in lines])


class WatchEndedError(Exception):
    """A watch has had no gap, and was told that no more will come."""


async def watch(client):
    """A watch from the past has got its answer when it has the events up to its creation."""
    method = client.channel.stream_stream(
        WATCH,
        request_serializer=rpc.WatchRequest.SerializeToString,
        response_deserializer=rpc.WatchResponse.FromString,
    )
    call = method([rpc.WatchRequest(create_request={**ALL, "start_revision": 1})])
    values = []
    try:
        async for response in call:
            values += [each.kv.value for each in response.events]
            assert values[:KEYS] == VALUES[: len(values)]
            if len(values) >= KEYS:
                return
            if response.canceled:
                raise WatchEndedError("compacted" if response.compact_revision else response)
    except grpc.aio.AioRpcError as error:
        if error.code() != grpc.StatusCode.UNAVAILABLE:
            raise
        raise WatchEndedError("stopped") from None
    finally:
        call.cancel()
    pytest.fail("the stream has ended without a status")


# Maintenance: each runs while the consumer is stalled, and checks what it has freed.


class Scene(NamedTuple):
    server: Server
    client: Client
    #: The server or proxy that the consumer is connected to, and how to stop it.
    stop: object
    emptied: object


def store_files(server):
    return sum("data.mdb" in names for _, _, names in os.walk(server._node.local.directory))


async def compaction(scene):
    """Pages that are freed are used again, so more than the quota can be written."""
    await delete_and_compact(scene.client, physical=True)
    assert (await scene.client.status()).dbSizeInUse < SIZE / 10
    for _ in range(QUOTA // 1_000_000):
        await scene.client.compact(await scene.client.put(b"busy", bytes(1_000_000)))
    assert (await scene.client.status()).dbSize < 2 * SIZE


async def defragmentation(scene):
    await delete_and_compact(scene.client)
    await scene.client.call(methods.DEFRAGMENT)
    assert (await scene.client.status()).dbSize < SIZE / 10
    await eventually(lambda: store_files(scene.server) == 1, "the old file to go")


async def snapshot(scene):
    await asyncio.wait_for(install(scene.server, scene.emptied), TIMEOUT_S)
    assert (await scene.client.status()).dbSize < SIZE / 10


async def stop(scene):
    """The valve opens only when a stop that does not wait would be over."""
    await scene.client.channel.close()
    stopping = asyncio.ensure_future(scene.stop())
    await asyncio.wait([stopping], timeout=3 * FAREWELL_S)
    return stopping


MAINTENANCE = [compaction, defragmentation, snapshot, stop]
CONSUMERS = [
    *product([unary, built_whole, stream, json_list, download, json_download, watch], ["direct"]),
    *product([unary, stream, json_list, download, watch], ["worker"]),
    *product([unary, stream, download, watch], ["proxy"]),
]
#: A watch does not end by itself, so a stop ends it; and a snapshot lacks events that it needs.
WATCH_ENDS = {stop: "stopped", snapshot: "compacted"}


@pytest.mark.parametrize(
    ("consume", "way", "maintenance"),
    [
        *((*one, other) for one, other in product(CONSUMERS, MAINTENANCE)),
        *product([page, json_page], ["direct", "worker"], [stop]),
    ],
)
async def test_a_slow_client_gets_its_whole_response_and_does_not_block_maintenance(
    member, emptied, monkeypatch, consume, way, maintenance
):
    monkeypatch.setattr(proxy_module, "GRACE_S", TIMEOUT_S)
    async with AsyncExitStack() as stack:
        starting = member(workers=int(way == "worker"), quota_backend_bytes=QUOTA)
        server, client = await stack.enter_async_context(starting)
        scene = Scene(server, client, lambda: server.stop(TIMEOUT_S), emptied)
        port = server.addresses[-1][1]
        if way == "proxy":
            proxy = await stack.enter_async_context(GrpcProxy(Upstream([f"127.0.0.1:{port}"])))
            port, scene = await proxy.listen("127.0.0.1", 0), scene._replace(stop=proxy.close)
        valve = await stack.enter_async_context(valve_to(port))
        slow = Client(valve.port)
        stack.push_async_callback(slow.channel.close)
        stack.callback(valve.open)
        consuming = asyncio.create_task(consume(slow))
        await valve.holding.wait()
        stopping = await maintenance(scene)
        assert not consuming.done()
        valve.open()
        if consume is watch and maintenance in WATCH_ENDS:
            with pytest.raises(WatchEndedError, match=WATCH_ENDS[maintenance]):
                await consuming
        elif consume is watch and way == "proxy":
            # The proxy drops the watch of a client that stops reading, and resumes it later.
            with pytest.raises(WatchEndedError, match="compacted"):
                await consuming
        else:
            await consuming
        if stopping:
            await stopping


async def test_a_slow_historical_watch_gets_all_events_with_prev_kv_despite_maintenance(member):
    async with member() as (server, client), valve_to(server.addresses[-1][1]) as valve:
        await fill(client, lambda number: b"second %d" % number)
        async with (
            AsyncClient(f"127.0.0.1:{valve.port}", timeout=TIMEOUT_S) as slow,
            slow.watch("k", prefix=True, start_revision=1, prev_kv=True) as changes,
        ):
            await valve.holding.wait()
            await client.compact(await client.put(b"other"))
            await client.put(b"k", b"last")
            valve.open()
            events = [await changes.get(timeout=TIMEOUT_S) for _ in range(2 * KEYS + 1)]
        assert [each.previous.value for each in events[KEYS:-1]] == VALUES
        assert events[-1].value == b"last"


async def test_revoking_permission_ends_a_slow_watch_still_reading_compacted_history(member):
    async with member() as (server, client), AsyncClient(server.endpoint) as anybody:
        for name in ("root", "reader"):
            await anybody.auth.add_user(name, "pw")
            await anybody.auth.add_role(name)
            await anybody.auth.grant_role(name, name)
            await anybody.auth.grant_permission(name, "read", "k", prefix=True)
        await anybody.auth.enable()
        login = rpc.AuthenticateRequest(name="reader", password="pw")
        token = [("token", (await client.call(methods.AUTHENTICATE, login)).token)]
        request = rpc.WatchRequest(create_request={**ALL, "start_revision": 1})
        async with (
            AsyncClient(server.endpoint, user="root", password="pw") as root,
            Reader(server.addresses[-1][1], WATCH, request, token) as reader,
        ):
            await reader.take(1000)
            await root.compact((await root.put("other", "")).revision, physical=True)
            await root.auth.revoke_role("reader", "reader")
            assert await reader.take() == (Code.UNAVAILABLE, Failure.PERMISSION_DENIED.text)
            assert VALUES[-1] not in reader.data


async def restart(scene):
    """A snapshot ends with its sender, and is sent anew."""
    await scene.server.stop()
    await scene.server.start()


@pytest.mark.parametrize("maintenance", [compaction, defragmentation, restart])
async def test_a_follower_on_a_slow_link_catches_up_despite_maintenance_on_the_leader(
    member, tmp_path, caplog, maintenance
):
    own, other = (parse_urls(f"http://127.0.0.1:{free_port()}") for _ in range(2))
    options = {"snapshot_count": 1, "snapshot_catchup_entries": 0, "quota_backend_bytes": QUOTA}
    options |= {"listen_peer_urls": own, "initial_advertise_peer_urls": own}
    async with (
        member(**options, initial_cluster=f"default={own[0]}") as (leader, client),
        valve_to(other[0].port, holds_requests=True) as valve,
    ):
        url, leader_id = f"http://127.0.0.1:{valve.port}", (await client.status()).leader
        moved = rpc.MemberUpdateRequest(ID=leader_id, peerURLs=[str(own[0])])
        await client.call(methods.MEMBER_UPDATE, moved)
        await client.call(methods.MEMBER_ADD, rpc.MemberAddRequest(peerURLs=[url], isLearner=True))
        settings = config(
            tmp_path / "follower",
            name="slow",
            initial_advertise_peer_urls=parse_urls(url),
            initial_cluster=f"default={own[0]},slow={url}",
            initial_cluster_state="existing",
        )
        follower = Server(replace(settings, listen_peer_urls=other))
        starting = asyncio.create_task(follower.start())
        try:
            await valve.holding.wait()
            await maintenance(Scene(leader, client, None, None))
            valve.open()
            await starting
            async with connected(leader) as first, connected(follower) as second:
                revision = await first.put(b"last")
                await eventually(lambda: follower._node.store.revision == revision)
                request = rpc.RangeRequest(key=b"\0", range_end=b"\0", serializable=True)
                assert (await second.call(methods.RANGE, request)).kvs == (await first.all()).kvs
        finally:
            await follower.stop()
        if maintenance is not restart:
            assert "gave up sending a snapshot" not in caplog.text
            assert "cannot send a snapshot" not in caplog.text

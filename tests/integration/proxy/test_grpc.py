"""A gRPC proxy: what many clients ask for costs the cluster little."""

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator

import grpc
import pytest

import pykvd
from pykvd import AsyncClient, Server
from pykvd.client.errors import Compacted, EtcdError
from pykvd.client.txn import put
from pykvd.pb import rpc_pb2 as rpc
from pykvd.proxy.grpc import GrpcProxy
from pykvd.proxy.upstream import Upstream
from tests.harness import eventually
from tests.harness.methods import RANGE
from tests.integration.store.serving import Client, refused
from tests.integration.store.streams import streamed


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    async with Server() as server:
        yield server


@pytest.fixture
async def proxy(server: Server) -> AsyncIterator[GrpcProxy]:
    async with GrpcProxy(Upstream([server.endpoint])) as proxy:
        yield proxy


@pytest.fixture
async def port(proxy: GrpcProxy) -> int:
    return await proxy.listen("127.0.0.1", 0)


@pytest.fixture
async def client(port: int) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(f"127.0.0.1:{port}") as client:
        yield client


def watchers(server: Server) -> int:
    """What the member's metrics say."""
    assert server.metrics
    found = re.search(
        rb"^etcd_debugging_mvcc_watcher_total (\d+)", server.metrics.render(), re.MULTILINE
    )
    assert found
    return int(found[1])


@pytest.mark.parametrize("count", [50, pytest.param(1000, marks=pytest.mark.long)])
async def test_equal_watches_of_many_clients_share_one_watch_at_the_member(
    count: int, server: Server, client: AsyncClient
) -> None:
    revision = (await client.put("job", "0")).revision
    async with asyncio.timeout(60), contextlib.AsyncExitStack() as stack:
        watches = [
            await stack.enter_async_context(client.watch("job", start_revision=revision + 1))
            for _ in range(count)
        ]
        await eventually(lambda: _is(watchers(server) == 1), "the watches to be merged")
        await client.put("job", "1")
        events = [await watch.get() for watch in watches]
        assert {event.value for event in events} == {b"1"}
    async with asyncio.timeout(60):
        await eventually(lambda: _is(watchers(server) == 0), "the watch to end")


async def _is(value: bool) -> bool:
    return value


async def test_the_proxy_merges_a_historical_watch_with_a_current_watch_once_it_has_caught_up(
    client: AsyncClient, server: Server
) -> None:
    first = (await client.put("a", "1")).revision
    async with client.watch("a") as now, client.watch("a", start_revision=first) as past:
        await client.put("a", "2")
        assert (await now.get(timeout=30)).value == b"2"
        assert [(await past.get(timeout=30)).value for _ in range(2)] == [b"1", b"2"]
        async with client.watch("a", start_revision=first) as another:
            assert [(await another.get(timeout=30)).value for _ in range(2)] == [b"1", b"2"]
            await eventually(lambda: _is(watchers(server) == 1), "the watches to be merged")
    await client.compact((await client.put("a", "3")).revision)
    with pytest.raises(Compacted):
        async with client.watch("a", start_revision=first) as late:
            await late.get(timeout=30)


async def test_a_proxied_watch_survives_a_restart_of_the_member(
    client: AsyncClient, server: Server
) -> None:
    async with client.watch("a") as watch:
        port = server.port
        await server.stop()
        with pytest.raises(EtcdError, match="no member of the cluster can be reached"):
            await client.put("a", "1", timeout=2)
        await server.start()
        assert server.port == port
        async with AsyncClient(server.endpoint) as direct:
            await direct.put("a", "2")
        assert (await watch.get(timeout=30)).value == b"2"


async def test_concurrent_lease_renewals_share_one_stream_to_the_member(
    client: AsyncClient, server: Server
) -> None:
    lease = await client.lease(60)
    left = await asyncio.gather(*(lease.refresh() for _ in range(50)))
    assert set(left) == {60}
    assert server.metrics
    streams = re.findall(
        rb"^grpc_server_started_total\{.*LeaseKeepAlive.*\} (\d+)",
        server.metrics.render(),
        re.MULTILINE,
    )
    assert streams == [b"1"]


async def test_the_proxy_caches_serializable_reads_until_a_write_invalidates_them(
    proxy: GrpcProxy, port: int
) -> None:
    client = Client(port)
    request = rpc.RangeRequest(key=b"a", serializable=True)
    async with AsyncClient(f"127.0.0.1:{port}") as writer:
        for value in (b"1", b"2"):
            await writer.put("a", value)
            for _ in range(3):
                assert (await client.call(RANGE, request)).kvs[0].value == value
        assert (proxy.cache.hits, proxy.cache.misses) == (4, 2)
        await writer.delete("", "")  # a range that holds it
        assert not (await client.call(RANGE, request)).kvs
    await client.channel.close()


async def test_a_namespaced_proxy_confines_clients_to_its_prefix(server: Server) -> None:
    async with (
        server.client() as direct,
        GrpcProxy(Upstream([server.endpoint]), namespace=b"app/") as proxy,
        AsyncClient(f"127.0.0.1:{await proxy.listen('127.0.0.1', 0)}") as client,
    ):
        await direct.put("other", "x")
        await direct.put("apq", "x")
        async with client.watch("", prefix=True) as watch:
            await client.put("a", "1")
            assert (await watch.get(timeout=30)).key == b"a"
        assert (await direct.get("app/a")).value == b"1"
        assert [kv.key for kv in await client.range("", prefix=True)] == [b"a"]
        async with client.lock("name", ttl=30):
            held = [kv.key for kv in await direct.range("app/", prefix=True)]
            assert any(key.startswith(b"app/name") for key in held)
        assert (await client.delete("", prefix=True)).deleted == 1
        assert await direct.count("", prefix=True) == 2


@pytest.mark.parametrize("namespace", [b"", b"app/"])
async def test_range_streams_and_their_errors_pass_through_the_proxy(
    server: Server, namespace: bytes
) -> None:
    """In parts, with the keys that the client knows, and errors as the member gives them."""
    async with GrpcProxy(Upstream([server.endpoint]), namespace=namespace) as proxy:
        port = await proxy.listen("127.0.0.1", 0)
        async with AsyncClient(f"127.0.0.1:{port}") as writer:
            keys = [b"%04d" % each for each in range(2500)]
            for start in range(0, len(keys), 100):
                puts = [put(key, bytes(1000)) for key in keys[start : start + 100]]
                await writer.txn().then(*puts).commit()
        client = Client(port)
        parts = await streamed(client, rpc.RangeRequest(key=b"\0", range_end=b"\0"))
        assert len(parts) > 1
        assert [pair.key for part in parts for pair in part.kvs] == keys
        text = "etcdserver: mvcc: required revision is a future revision"
        async with refused(grpc.StatusCode.OUT_OF_RANGE, text):
            await streamed(client, rpc.RangeRequest(key=b"a", revision=10**6))
        await client.channel.close()


async def test_member_list_through_a_proxy_returns_the_registered_proxies(server: Server) -> None:
    upstream = Upstream([server.endpoint])
    async with (
        GrpcProxy(upstream, advertised="proxy:1", registry="proxies") as proxy,
        AsyncClient(f"127.0.0.1:{await proxy.listen('127.0.0.1', 0)}") as client,
    ):
        assert [member.client_urls for member in await client.cluster.members()] == [["proxy:1"]]
        value = '{"Op":0,"Addr":"proxy:2","Metadata":"{\\"name\\":\\"host\\"}"}'
        await client.put("proxies/proxy:2", value)
        found = [(member.name, member.client_urls) for member in await client.cluster.members()]
        assert found == [("host", ["proxy:2"])]


class Behind(Upstream):
    """Answers serializable reads as a member does that has not heard of anything for a while."""

    old = b""

    async def unary(self, path: str, request: bytes, *rest: object) -> bytes:
        if path == RANGE.path and rpc.RangeRequest.FromString(request).serializable:
            self.old = self.old or await super().unary(path, request, *rest)
            return self.old
        return await super().unary(path, request, *rest)


@pytest.mark.parametrize("in_order", [False, True])
async def test_the_proxys_ordering_option_stops_cached_reads_older_than_a_revision_already_seen(
    in_order: bool, server: Server
) -> None:
    async with GrpcProxy(Behind([server.endpoint]), in_order=in_order) as proxy:
        port = await proxy.listen("127.0.0.1", 0)
        async with AsyncClient(f"127.0.0.1:{port}") as client:
            await client.put("a", "old")
            assert (await client.get("a", serializable=True)).value == b"old"
            await client.put("a", "new")
            found = await client.get("a", serializable=True)
            assert found.value == (b"new" if in_order else b"old")


class Split(Upstream):
    """Sends streams to another member than calls."""

    def __init__(self, calls: str, streams: str) -> None:
        super().__init__([calls])
        self.other = Upstream([streams])
        self.stream = self.other.stream


async def test_a_proxied_watch_on_a_lagging_member_omits_writes_acknowledged_before_it_began() -> (
    None
):
    with pykvd.serve_cluster(3) as cluster:
        leader = cluster.leader()
        lagging = next(member for member in cluster if member is not leader)
        cluster.partition(member for member in cluster if member is not lagging)
        upstream = Split(leader.endpoint, lagging.endpoint)
        async with (
            GrpcProxy(upstream) as proxy,
            AsyncClient(f"127.0.0.1:{await proxy.listen('127.0.0.1', 0)}", timeout=60) as client,
        ):
            await client.put("a", "before")
            async with client.watch("a") as watch:
                cluster.heal()
                await client.put("a", "after")
                assert (await watch.get(timeout=60)).value == b"after"
        await upstream.other.close()

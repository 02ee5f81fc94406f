"""The proxy's cache of reads: which calls share an answer, and how much memory it keeps."""

import pytest

from pykvd import Server
from pykvd.common.etcd.methods import RANGE
from pykvd.pb import rpc_pb2 as rpc
from pykvd.proxy import cache
from pykvd.proxy.grpc import GrpcProxy
from pykvd.proxy.upstream import Upstream
from tests.harness import eventually

VALUE = bytes(10_000)


@pytest.fixture
async def proxy(monkeypatch):
    """A proxy whose answers do not expire, before a member with the keys a to e."""
    monkeypatch.setattr(cache, "MAX_AGE", 3600)
    async with Server() as server, server.client() as client:
        await client.put_many(dict.fromkeys("abcde", VALUE))
        async with GrpcProxy(Upstream([server.endpoint])) as proxy:
            yield proxy


@pytest.fixture
async def read(proxy):
    """Reads keys through the proxy, with headers."""
    caller = Upstream([f"127.0.0.1:{await proxy.listen('127.0.0.1', 0)}"])

    async def read(key, *headers, range_end=b""):
        request = rpc.RangeRequest(key=key, range_end=range_end, serializable=True)
        answer = await caller.unary(RANGE.path, request.SerializeToString(), None, headers)
        assert rpc.RangeResponse.FromString(answer).kvs[0].key == key

    yield read
    await caller.close()


async def test_reads_that_differ_in_tracing_headers_share_a_cached_response(proxy, read):
    names = ["traceparent", "tracestate", "baggage", "x-request-id", "x-b3-spanid"]
    await read(b"a")
    for name in names:
        await read(b"a", (name, "1"))
    assert (len(proxy.cache), proxy.cache.hits) == (1, len(names))


@pytest.mark.parametrize("name", ["token", "authorization", "cookie", "x-api-key"])
async def test_reads_that_differ_in_credential_headers_share_no_cached_response(proxy, read, name):
    await read(b"a")
    for user in ("alice", "bob"):
        await read(b"a", (name, user))
    assert proxy.cache.hits == 0


async def test_the_proxys_read_cache_evicts_its_oldest_responses_at_its_byte_limit(
    proxy, read, monkeypatch
):
    monkeypatch.setattr(cache, "MAX_BYTES", 25_000)
    for key in (b"a", b"b", b"c", b"d"):
        await read(key)
    await read(b"a", range_end=b"z")  # larger than the cache, so it displaces nothing
    assert len(proxy.cache) == 2
    assert 2 * len(VALUE) < proxy.cache.size <= cache.MAX_BYTES
    await read(b"c")
    await read(b"d")
    assert proxy.cache.hits == 2


async def test_the_proxys_read_cache_frees_expired_responses_without_further_reads(
    proxy, read, monkeypatch
):
    monkeypatch.setattr(cache, "MAX_AGE", 0.1)
    for _ in range(2):  # the second time, the timer has to start again
        await read(b"a")
        await read(b"b")
        await eventually(lambda: len(proxy.cache) == 0)
        assert proxy.cache.size == 0

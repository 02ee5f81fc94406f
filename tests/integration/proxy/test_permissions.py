"""What a proxy's clients must not reach: the proxy's own user, and keys outside a namespace."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from pykvd import AsyncClient, Config, Server
from pykvd.client import TLS
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import Failure
from pykvd.common.status import Code, RpcError
from pykvd.net.transport import Server as Listener
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from pykvd.proxy import cache
from pykvd.proxy.grpc import GrpcProxy
from pykvd.proxy.upstream import Upstream
from tests.harness.certificates import CertificateAuthority
from tests.integration.proxy.processes import secure_config
from tests.unit.api.v3.secured import READ, secured

pytestmark = pytest.mark.quick


class Caller:
    """Calls methods at an endpoint; returns replies, or the texts of errors."""

    def __init__(self, endpoint: str) -> None:
        self.upstream = Upstream([endpoint])

    async def call(self, path: str, request, reply, metadata=()):
        try:
            answer = await self.upstream.unary(path, request.SerializeToString(), None, metadata)
        except RpcError as error:
            return error.message
        return reply.FromString(answer)

    async def __call__(self, method: methods.Method, metadata=(), **fields):
        return await self.call(method.path, method.request(**fields), method.response, metadata)


async def enable_auth(client: AsyncClient) -> None:
    await client.auth.add_user("root", "pw")
    await client.auth.grant_role("root", "root")
    await client.auth.enable()


async def test_clients_do_not_inherit_the_user_of_the_proxys_certificate(tmp_path: Path) -> None:
    ca = CertificateAuthority(tmp_path)
    root = ca.issue("root")
    config = secure_config(tmp_path, root)
    config = replace(config, client_cert_auth=True, trusted_ca_file=str(ca.file), bcrypt_cost=4)
    url, tls = str(config.listen_client_urls[0]), TLS(ca=ca.file, cert=root.cert, key=root.key)
    async with (
        Server(config),
        AsyncClient(url, tls=tls) as direct,
        GrpcProxy(Upstream([url], tls)) as proxy,
    ):
        call = Caller(f"127.0.0.1:{await proxy.listen('127.0.0.1', 0)}")
        await enable_auth(direct)
        await direct.put("a", "as root, by the certificate")
        assert await call(methods.USER_LIST) == "etcdserver: user name is empty"
        assert await call(methods.RANGE, key=b"a") == "etcdserver: user name is empty"
        token = (await call(methods.AUTHENTICATE, name="root", password="pw")).token
        assert (await call(methods.USER_LIST, (("token", token),))).users == ["root"]
        await call.upstream.close()


async def test_the_health_probe_passes_with_auth_and_fails_without_a_reachable_member(
    tmp_path: Path,
) -> None:
    async with (
        Server(Config(bcrypt_cost=4, listen_peer_urls=()), data_dir=tmp_path, port=0) as server,
        server.client() as direct,
        GrpcProxy(Upstream([server.endpoint])) as proxy,
    ):
        await enable_auth(direct)
        assert await proxy.probe(timedelta(minutes=1)) == ""
        await server.stop()
        assert "no member of the cluster can be reached" in await proxy.probe(60)


async def test_the_proxy_stops_serving_cached_reads_once_auth_is_enabled(
    tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr(cache, "MAX_AGE", 3600)
    async with (
        Server(Config(bcrypt_cost=4, listen_peer_urls=()), data_dir=tmp_path, port=0) as server,
        server.client() as direct,
        GrpcProxy(Upstream([server.endpoint])) as proxy,
        asyncio.timeout(60),
    ):
        call = Caller(f"127.0.0.1:{await proxy.listen('127.0.0.1', 0)}")
        for _ in range(2):
            await call(methods.RANGE, key=b"a", serializable=True)
        assert proxy.cache.hits == 1
        await enable_auth(direct)
        while await call(methods.RANGE, key=b"a", serializable=True) != Failure.USER_EMPTY.text:
            pass
        await call.upstream.close()


async def test_the_go_client_gets_a_stream_error_when_its_last_watch_loses_permission(
    tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr("pykvd.proxy.watches.drops_cancel_reason", lambda _: True)
    async with secured(tmp_path, port=0) as member:
        await member.grant([(READ, b"k", b"")])
        async with GrpcProxy(Upstream(["{}:{}".format(*member.addresses[0])])) as proxy:
            call = Caller(f"127.0.0.1:{await proxy.listen('127.0.0.1', 0)}")
            metadata = tuple(member.metadata["user"].items())
            stream = await call.upstream.stream(methods.WATCH.path, metadata)
            stream.send(rpc.WatchRequest(create_request={"key": b"k"}).SerializeToString())
            await stream.receive()
            await member.grant([])
            with pytest.raises(RpcError, match=f"UNAVAILABLE: {Failure.PERMISSION_DENIED.text}"):
                await stream.receive()
            await call.upstream.close()


@pytest.fixture
async def both() -> AsyncIterator[tuple[Caller, Caller]]:
    """Callers of a member and of its namespace `app/`. Lease 1 is inside, 2 outside, 3 in both."""
    async with (
        Server() as server,
        GrpcProxy(Upstream([server.endpoint]), namespace=b"app/") as proxy,
    ):
        member = Caller(server.endpoint)
        inside = Caller(f"127.0.0.1:{await proxy.listen('127.0.0.1', 0)}")
        for lease, keys in enumerate(([b"app/a/1"], [b"app"], [b"app/b", b"app0"]), 1):
            await member(methods.LEASE_GRANT, ID=lease, TTL=600)
            for key in keys:
                await member(methods.PUT, key=key, lease=lease)
        yield member, inside
        await member.upstream.close()
        await inside.upstream.close()


async def test_leases_with_keys_outside_the_namespace_are_hidden_and_protected(
    both: tuple[Caller, Caller],
) -> None:
    member, inside = both
    assert [each.ID for each in (await inside(methods.LEASE_LEASES)).leases] == [1]
    assert (await inside(methods.LEASE_TIME_TO_LIVE, ID=3, keys=True)).keys == [b"b"]
    for lease in (2, 3):
        assert "outside the namespace" in await inside(methods.LEASE_REVOKE, ID=lease)
        stream = await inside.upstream.stream(methods.LEASE_KEEP_ALIVE.path)
        stream.send(rpc.LeaseKeepAliveRequest(ID=lease).SerializeToString())
        with pytest.raises(RpcError, match="outside the namespace"):
            await stream.receive()
    await inside(methods.LEASE_REVOKE, ID=1)
    left = await member(methods.RANGE, key=b"\0", range_end=b"\0")
    assert [pair.key for pair in left.kvs] == [b"app", b"app/b", b"app0"]


async def test_a_namespaced_proxy_limits_key_listings_and_key_history_to_its_namespace(
    both: tuple[Caller, Caller],
) -> None:
    member, inside = both

    async def names(**fields) -> tuple[list[bytes], bytes]:
        request = pb.NamesRequest(separator=b"/", **fields)
        found = await inside.call("/pykvdpb.Tree/Names", request, pb.NamesResponse)
        return [name.path for name in found.names], found.next

    assert await names() == ([b"a/", b"b"], b"")
    assert await names(limit=1) == ([b"a/"], b"b")
    assert await names(start=b"b") == ([b"b"], b"")
    assert await names(prefix=b"a/") == ([b"a/1"], b"")
    await member(methods.DELETE_RANGE, key=b"\0", range_end=b"\0")
    for key, changes in ((b"b", 2), (b"app", 0)):
        request = pb.HistoryRequest(key=key)
        found = await inside.call("/pykvdpb.Timeline/History", request, pb.HistoryResponse)
        assert len(found.changes) == changes
    request = pb.DeletedRequest(key=b"\0", range_end=b"\0")
    found = await inside.call("/pykvdpb.Timeline/Deleted", request, pb.DeletedResponse)
    assert [each.key for each in found.keys] == [b"a/1", b"b"]


async def test_invalid_requests_get_the_same_errors_from_the_proxy_as_from_the_member(
    both: tuple[Caller, Caller],
) -> None:
    for caller in both:
        with pytest.raises(RpcError, match="error unmarshalling request") as caught:
            await caller.upstream.unary(methods.PUT.path, b"\xff")
        assert caught.value.code == Code.INTERNAL
        assert await caller(methods.RANGE, range_end=b"\0") == "etcdserver: key is not provided"


async def test_the_health_probe_reports_a_leaderless_member_as_no_leader_not_unreachable() -> None:
    def refuse(_call: object, _payload: bytes) -> None:
        raise Failure.NO_LEADER.error()

    member = Listener(unary={methods.RANGE.path: refuse}, streams={})
    _, port = await member.listen_tcp("127.0.0.1", 0)
    async with GrpcProxy(Upstream([f"127.0.0.1:{port}"])) as proxy:
        assert await proxy.probe(60) == "GET ERROR:etcdserver: no leader"
    await member.close()

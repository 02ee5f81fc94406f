"""Which paths a program's transport sees: etcd's, unless the program has asked for the others."""

from functools import partial
from unittest import mock

import pytest

import pykvd
from pykvd.client.core import identity
from pykvd.client.wire.endpoint import Endpoint
from pykvd.client.wire.grpcio import GrpcioTransport
from pykvd.server.loop_transport import LoopTransport

PUT = "/etcdserverpb.KV/Put"


def dry(unary):
    """`unary` with a filter, as a program has it that knows only etcd's methods."""
    return lambda self, path, *rest: b"" if path == PUT else unary(self, path, *rest)


class DryRun(GrpcioTransport):
    unary = dry(GrpcioTransport.unary)


class BelowDryRun(DryRun):
    pass


class PatchesItself(GrpcioTransport):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        patched(self)


class Delegating:
    unary = dry(lambda self, *arguments: self.inner.unary(*arguments))

    def __init__(self, inner):
        self.inner = inner

    def __getattr__(self, name):
        return getattr(self.inner, name)


class Asks(DryRun):
    carries_any_method = True


class BelowAsks(Asks):
    pass


class Forwards(Delegating):
    @property
    def carries_any_method(self):
        return self.inner.carries_any_method


def patched(transport):
    transport.unary = partial(dry(type(transport).unary), transport)
    return transport


def asking(transport):
    transport.carries_any_method = True
    return transport


def made(kind, server):
    return kind(Endpoint.parse(server.endpoint))


FILTERED = {
    "subclass": lambda _: DryRun,
    "instance of a subclass": partial(made, DryRun),
    "subclass of a subclass": lambda _: BelowDryRun,
    "subclass that patches its instances": lambda _: PatchesItself,
    "partial": lambda _: partial(DryRun, proxy=""),
    "factory": lambda _: lambda endpoint, *_: DryRun(endpoint),
    "wrapper": lambda server: Delegating(made(GrpcioTransport, server)),
    "wrapper in the process": lambda server: Delegating(server.transport()),
    "patched instance": lambda server: patched(made(GrpcioTransport, server)),
    "patched instance in the process": lambda server: patched(server.transport()),
}
IDENTIFYING = {
    "our class": lambda _: GrpcioTransport,
    "our instance": partial(made, GrpcioTransport),
    "ours in the process": lambda server: server.transport(),
    "subclass that asks": lambda _: Asks,
    "subclass of one that asks": lambda _: BelowAsks,
    "instance that asks": lambda server: asking(made(DryRun, server)),
    "factory that asks": lambda _: asking(partial(DryRun)),
    "wrapper that asks": lambda server: Forwards(server.transport()),
}


@pytest.fixture
def server():
    with pykvd.serve() as started:
        yield started


@pytest.mark.parametrize("kind", FILTERED)
def test_a_transport_that_filters_etcds_rpc_paths_can_block_a_write(server, kind):
    with pykvd.Client(server.endpoint, transport=FILTERED[kind](server)) as client:
        client.put("k", "v")
        assert client.get("k") is None


@pytest.mark.parametrize("as_instance", [False, True])
@pytest.mark.parametrize("client_first", [False, True])
def test_patching_the_transport_class_can_block_a_write(server, as_instance, client_first):
    transport = made(GrpcioTransport, server) if as_instance else GrpcioTransport
    connect = partial(pykvd.Client, server.endpoint, transport=transport)
    if client_first:
        client = connect()
        client.put("before", "v")
    patch = mock.patch.object(GrpcioTransport, "unary", dry(GrpcioTransport.unary))
    with patch, client if client_first else connect() as client:
        client.put("k", "v")
        assert client.get("k") is None


@pytest.mark.parametrize("kind", IDENTIFYING)
def test_built_in_and_opted_in_transports_send_writes_with_a_deduplication_id(
    server, kind, monkeypatch
):
    messages = mock.Mock(wraps=identity.pb)
    monkeypatch.setattr(identity, "pb", messages)
    with pykvd.Client(server.endpoint, transport=IDENTIFYING[kind](server)) as client:
        client.put("k", "v")
        assert client.get_text("k") == "v"
    assert messages.WriteRequest.called


class AsyncDryRun(LoopTransport):
    async def unary(self, path, *rest):
        return b"" if path == PUT else await super().unary(path, *rest)


class AsyncDelegating(Delegating):
    async def unary(self, path, *rest):
        return b"" if path == PUT else await self.inner.unary(path, *rest)


@pytest.mark.parametrize(
    "make",
    [AsyncDryRun, lambda server: AsyncDelegating(LoopTransport(server))],
    ids=["subclass", "wrapper"],
)
async def test_a_filtering_transport_can_block_a_write_of_the_asyncio_client(make):
    async with pykvd.Server() as server, pykvd.AsyncClient(transport=make(server)) as client:
        await client.put("k", "v")
        assert await client.get("k") is None

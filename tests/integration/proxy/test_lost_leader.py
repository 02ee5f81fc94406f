"""`pykvd grpc-proxy` passes on "no leader", also if the other members are dead or hang.

etcd's client ends a watch or a keep-alive that requires a leader only at this error.
"""

import asyncio
from contextlib import AsyncExitStack, closing

import pytest

from pykvd.api.v3.guard import REQUIRE_LEADER
from pykvd.common import clocks
from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.common.etcd.methods import LEASE_KEEP_ALIVE, WATCH
from pykvd.net.transport import Server as Listener
from pykvd.net.transport import async_stream
from pykvd.pb import rpc_pb2 as rpc
from pykvd.proxy.grpc import GrpcProxy
from pykvd.proxy.upstream import Upstream
from tests.harness.ports import free_port

REQUESTS = {
    WATCH.path: rpc.WatchRequest(create_request={"key": b"key"}),
    LEASE_KEEP_ALIVE.path: rpc.LeaseKeepAliveRequest(ID=1),
}


async def leaderless(_stream):
    raise Failure.NO_LEADER.error()


async def hung(_stream):
    await asyncio.Event().wait()


async def start_member(stack, path, handle):
    """The endpoint of a stand-in for a member; without `handle`, nothing listens there."""
    if handle is None:
        return f"127.0.0.1:{free_port()}"
    listener = Listener(unary={}, streams={path: async_stream(handle)})
    stack.push_async_callback(listener.close)
    _, port = await listener.listen_tcp("127.0.0.1", 0)
    return f"127.0.0.1:{port}"


@pytest.mark.parametrize(
    ("path", "other"),
    [(WATCH.path, None), (WATCH.path, hung), (LEASE_KEEP_ALIVE.path, None)],
    ids=["watch-dead", "watch-hung", "renewal-dead"],
)
async def test_a_stream_that_requires_a_leader_gets_the_survivors_refusal(path, other):
    async with AsyncExitStack() as stack:
        upstream = Upstream([await start_member(stack, path, each) for each in (leaderless, other)])
        stack.push_async_callback(upstream.close)
        proxy = await stack.enter_async_context(GrpcProxy(upstream))
        client = Upstream([f"127.0.0.1:{await proxy.listen('127.0.0.1', 0)}"])
        stack.push_async_callback(client.close)

        with closing(await client.stream(path, ((REQUIRE_LEADER, "true"),))) as stream:
            stream.send(REQUESTS[path].SerializeToString())
            with pytest.raises(RpcError, match=f"^UNAVAILABLE: {Failure.NO_LEADER.text}$"):
                await stream.receive(clocks.monotonic() + 15)

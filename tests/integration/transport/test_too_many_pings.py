"""After a server has ended a connection for too many pings, its clients ping less often."""

import asyncio
from contextlib import AsyncExitStack, suppress

import pykvd
from pykvd.client import Times
from pykvd.client.wire.endpoint import Endpoint
from pykvd.client.wire.grpcio import GrpcioTransport
from pykvd.proxy.grpc import GrpcProxy
from pykvd.proxy.upstream import Upstream
from tests.harness import PYKVD, running
from tests.harness.listener import forward, listening

PING = bytes([0, 0, 8, 6, 0, 0, 0, 0, 0])
#: If all pings come too early, the fourth ends the connection; grpcio adds one at the start.
MOST_EARLY_PINGS = 5
#: Our transports check once a second, so they ping each second, and then after two or three.
TIMES = Times(dial=60, keepalive_interval=0.5, keepalive_timeout=60)


class Relay:
    """Forwards connections to a server, and notes what happens to each."""

    def __init__(self, server_port):
        self._server_port = server_port
        self.was_told_to_calm_down = False
        self.most_pings_since = 0
        """On one connection that was made after that."""

    def __call__(self, connection):
        is_later = self.was_told_to_calm_down
        pings = 0

        def requests(data):
            nonlocal pings
            pings += data.count(PING)
            if is_later:
                self.most_pings_since = max(self.most_pings_since, pings)
            return data

        def answers(data):
            self.was_told_to_calm_down |= b"too_many_pings" in data
            return data

        forward(connection, self._server_port, requests=requests, answers=answers)


async def watch_blocking(stack, endpoint, **options):
    client = stack.enter_context(pykvd.Client(endpoint, timeout=60, times=TIMES, **options))
    watch = await asyncio.to_thread(client.watch, "k")
    return lambda seconds: asyncio.to_thread(watch.get, seconds)


async def watch_with_grpcio(stack, endpoint):
    times = TIMES._replace(keepalive_interval=1)
    transport = GrpcioTransport(Endpoint.parse(endpoint), times=times)
    stack.callback(transport.close)
    return await watch_blocking(stack, endpoint, transport=transport)


async def watch_with_asyncio(stack, endpoint):
    client = await stack.enter_async_context(pykvd.AsyncClient(endpoint, timeout=60, times=TIMES))
    return (await client.watch("k")).get


async def watch_through_the_proxy(stack, endpoint):
    proxy = await stack.enter_async_context(GrpcProxy(Upstream([endpoint], times=TIMES)))
    address = f"127.0.0.1:{await proxy.listen('127.0.0.1', 0)}"
    client = await stack.enter_async_context(pykvd.AsyncClient(address, timeout=60))
    return (await client.watch("k")).get


def test_after_a_too_many_pings_goaway_each_transport_pings_less_and_stays_connected():
    """The transports run side by side, because each waits for some twenty seconds."""

    async def keeps_a_connection(start_watch):
        relay = Relay(server.client_port)
        async with AsyncExitStack() as stack:
            port = stack.enter_context(listening(relay))
            get = await start_watch(stack, f"127.0.0.1:{port}")
            for _ in range(20):
                with suppress(TimeoutError):
                    await get(4)
                if relay.most_pings_since > MOST_EARLY_PINGS:
                    return True
        return False

    async def try_all():
        kinds = [watch_blocking, watch_with_grpcio, watch_with_asyncio, watch_through_the_proxy]
        return await asyncio.gather(*map(keeps_a_connection, kinds))

    with running(PYKVD, ["--grpc-keepalive-min-time=1500ms"]) as server:
        assert asyncio.run(try_all()) == [True, True, True, True]

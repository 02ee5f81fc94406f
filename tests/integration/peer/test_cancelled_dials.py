"""uvloop closes the socket of a cancelled connect without telling its protocol."""

import asyncio
import gc
import socket
from contextlib import suppress

import pytest
import uvloop

from pykvd.client import Times
from pykvd.client.wire import asynchronous
from pykvd.client.wire.endpoint import Endpoint
from pykvd.cluster.peer.channel import PeerChannel
from pykvd.net.transport.client_driver import ClientDriver
from pykvd.net.transport.limits import ClientLimits
from tests.integration.peer.harness import QUICK


async def dial_peer(url):
    await (await PeerChannel.connect(url, QUICK)).wait_closed()


async def dial_server(url):
    await asynchronous.dial(Endpoint.parse(url), None, Times(), ClientLimits())


@pytest.mark.parametrize(
    ("dial", "protocol"), [(dial_peer, PeerChannel), (dial_server, ClientDriver)]
)
def test_a_cancelled_dial_leaves_no_protocol_object_alive(dial, protocol):
    def alive():
        gc.collect()
        return sum(type(each) is protocol for each in gc.get_objects())

    async def cancel_at_each_step(url):
        before = alive()
        for steps in range(12):
            task = asyncio.ensure_future(dial(url))
            for _ in range(steps):
                await asyncio.sleep(0)
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
        del task
        for _ in range(5):
            await asyncio.sleep(0)
        assert alive() <= before

    with socket.create_server(("127.0.0.1", 0)) as silent:
        uvloop.run(cancel_at_each_step(f"http://127.0.0.1:{silent.getsockname()[1]}"))

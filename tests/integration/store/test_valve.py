"""The tests' slow link leaves no socket open, which would fail the test that used it."""

import asyncio
import socket
from contextlib import ExitStack, suppress

import pytest

from tests.integration.store.valve import valve_to


@pytest.mark.parametrize("turns", range(6))
async def test_the_slow_link_test_proxy_closes_connections_that_arrive_during_its_shutdown(turns):
    with socket.create_server(("127.0.0.1", 0)) as target, ExitStack() as stack:
        async with valve_to(target.getsockname()[1]) as valve:
            await asyncio.sleep(0)
            address = "127.0.0.1", valve.port
            callers = [stack.enter_context(socket.create_connection(address, 60)) for _ in range(2)]
            for _ in range(turns):
                await asyncio.sleep(0)
        for caller in callers:
            with suppress(ConnectionResetError):
                assert caller.recv(1) == b""

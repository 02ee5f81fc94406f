"""Each proxy tells systemd when it listens, or a unit of Type=notify would be killed."""

import asyncio
import socket
from contextlib import suppress

import pytest

from pykvd import Config, Server
from pykvd.proxy.fallback import FallbackProxy
from pykvd.proxy.front import FrontOptions, start_front
from tests.harness.ports import free_port
from tests.integration.proxy.processes import gateway


@pytest.mark.parametrize("proxy", ["gateway", "grpc-proxy", "fallback"])
async def test_each_proxy_notifies_systemd_of_readiness_once_it_listens(
    proxy, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)  # the path of a socket must be short
    monkeypatch.setenv("NOTIFY_SOCKET", "notices")
    port, stop = free_port(), asyncio.Event()
    address = f"127.0.0.1:{port}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("notices")
        manager.settimeout(60)
        async with Server() as server:
            if proxy == "gateway":
                work = gateway(stop, port, server.endpoint)
            elif proxy == "grpc-proxy":
                options = FrontOptions(listen_addr=address, endpoints=(server.endpoint,))
                work = start_front(stop, options)
            else:
                work = FallbackProxy(Config(listen_client_urls=f"http://{address}"), []).run()
            running = asyncio.ensure_future(work)
            try:
                assert await asyncio.to_thread(manager.recv, 100) == b"READY=1"
                socket.create_connection(("127.0.0.1", port)).close()
            finally:
                running.cancel()
                with suppress(asyncio.CancelledError):
                    await running

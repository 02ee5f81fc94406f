"""The gateway and the gRPC proxy as processes."""

import asyncio
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from pathlib import Path

from pykvd import Config
from pykvd.config.urls import URL
from pykvd.proxy.gateway import start_gateway
from tests.harness import eventually
from tests.harness.certificates import Pair
from tests.harness.ports import free_port


@asynccontextmanager
async def started(
    work: Coroutine[None, None, None], stop: asyncio.Event, port: int
) -> AsyncIterator[None]:
    """Something that listens on a port until the end of the block."""

    async def accepts() -> bool:
        assert not running.done() or running.result() is None
        try:
            _, writer = await asyncio.open_connection("127.0.0.1", port)
        except OSError:
            return False
        writer.close()
        return True

    running = asyncio.ensure_future(work)
    try:
        await eventually(accepts, "the proxy to listen")
        yield
    finally:
        stop.set()
        await running


def gateway(stop: asyncio.Event, port: int, *endpoints: str) -> Coroutine[None, None, None]:
    return start_gateway(
        stop,
        listen_addr=f"127.0.0.1:{port}",
        endpoints=endpoints,
        discovery_srv="",
        discovery_srv_name="",
        insecure_discovery=False,
        trusted_ca_file="",
        retry_delay=60.0,
    )


def secure_config(directory: Path, pair: Pair) -> Config:
    """A member with this certificate on a free port."""
    url = URL.parse(f"https://127.0.0.1:{free_port()}")
    return Config(
        data_dir=str(directory / "data"),
        listen_client_urls=(url,),
        advertise_client_urls=(url,),
        listen_peer_urls=(),
        cert_file=str(pair.cert),
        key_file=str(pair.key),
    )

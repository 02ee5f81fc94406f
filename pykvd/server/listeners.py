"""Makes a member's listeners and binds them to the URLs of its configuration."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from pykvd.common.files.directories import is_ours
from pykvd.common.open_files import connections
from pykvd.config.sizes import json_bytes, message_bytes
from pykvd.net.listening import listen_error
from pykvd.net.transport import Limits

if TYPE_CHECKING:
    from pykvd.config import Config
    from pykvd.config.urls import URL
    from pykvd.net.tls import TlsServer
    from pykvd.net.transport import Server as Listener


def client_limits(config: Config) -> Limits:
    """Return the limits for client connections that the configuration asks for."""
    return Limits(
        max_connections=connections(),
        max_message_bytes=message_bytes(config.max_request_bytes),
        max_buffered_request_bytes=max(
            Limits().max_buffered_request_bytes, json_bytes(config.max_request_bytes)
        ),
        max_concurrent_streams=config.max_concurrent_streams,
        keepalive_min_time=config.grpc_keepalive_min_time,
        keepalive_interval=config.grpc_keepalive_interval,
        keepalive_timeout=config.grpc_keepalive_timeout,
    )


async def listen(
    config: Config, listener: Listener, urls: list[URL], tls: TlsServer | None
) -> list[tuple[str, int]]:
    """Listen on the address that all `urls` share; returns it if it has a port."""
    url = urls[0]
    tls = tls if any(each.is_secure for each in urls) else None
    plain = not all(each.is_secure for each in urls)
    try:
        if url.is_unix:
            private = _is_in(url.socket_path, config.data_dir) and is_ours(config.data_dir)
            await listener.listen_unix(url.socket_path, tls=tls, plain=plain, private=private)
            return []
        address = await listener.listen_tcp(
            url.host,
            url.port or 0,
            reuse_port=config.socket_reuse_port,
            tls=tls,
            plain=plain,
            beside=config.listen_urls,
        )
    except OSError as error:
        raise listen_error(url, error) from None
    return [address]


def _is_in(path: str, directory: str) -> bool:
    return Path(path).resolve().is_relative_to(Path(directory).resolve())

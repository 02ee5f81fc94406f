"""Connects a protocol to a socket, and tells whether a port is open."""

import asyncio
import socket
from typing import Any


async def open_socket(protocol: asyncio.Protocol, place: str | tuple[str, int], **tls: Any) -> None:
    """Connect to the path of a unix socket, or a host and a port. Raises OSError.

    If the caller is cancelled just after `connection_made`, uvloop closes the socket and never
    calls `connection_lost`, so the protocol's timers would go on. It is called here, and must
    bear a second call, and one without `connection_made`.
    """
    loop = asyncio.get_running_loop()
    try:
        if isinstance(place, str):
            await loop.create_unix_connection(lambda: protocol, place, **tls)
        else:
            await loop.create_connection(lambda: protocol, *place, **tls)
    except asyncio.CancelledError:
        protocol.connection_lost(None)
        raise


def accepts_connections(place: str | tuple[str, int], timeout_s: float) -> bool:
    """Whether a connection is accepted, as the kernel does also for a frozen process. Blocks."""
    try:
        if isinstance(place, str):
            with socket.socket(socket.AF_UNIX) as sock:
                sock.settimeout(timeout_s)
                sock.connect(place)
        else:
            socket.create_connection(place, timeout_s).close()
    except (OSError, UnicodeError):  # the resolver raises the second for a malformed name
        return False
    return True

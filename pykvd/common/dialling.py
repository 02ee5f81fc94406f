"""Connects a protocol to a socket, and tells whether a port is open."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, TypeVar

from pykvd.common.forks import close_in_forks
from pykvd.common.threads import in_thread
from pykvd.common.unix_sockets import connect_unix, short_path

T = TypeVar("T")


async def resolve(host: str) -> list[str]:
    """The IP addresses of a host. Raises OSError.

    No name is given to uvloop: it would start libuv's threads, and from then on every fork of the
    process dies of SIGSEGV at its exit, where libuv joins them.
    """
    with suppress(OSError, ValueError):
        socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, host)
        return [host]
    found = await in_thread(lambda: socket.getaddrinfo(host or None, 0, type=socket.SOCK_STREAM))
    # Unlike the address's first field, this text has the zone of a link-local address.
    numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
    return [*dict.fromkeys(socket.getnameinfo(each[4], numeric)[0] for each in found)]


async def dial(host: str, connect: Callable[[str], Awaitable[T]]) -> T:
    """Call `connect` with each address of a host until one answers. Raises OSError."""
    *others, last = await resolve(host)
    for address in others:
        try:
            return await connect(address)
        except OSError as error:
            if type(error).__module__ == "ssl":  # it has answered; a Python may lack the module
                raise
    return await connect(last)


async def open_socket(protocol: asyncio.Protocol, place: str | tuple[str, int], **tls: Any) -> None:
    """Connect to the path of a unix socket, or a host and a port. Raises OSError.

    If the caller is cancelled just after `connection_made`, uvloop closes the socket and never
    calls `connection_lost`, so the protocol's timers would go on. It is called here, and must
    bear a second call, and one without `connection_made`.
    """
    loop = asyncio.get_running_loop()
    try:
        if isinstance(place, str):
            with short_path(place) as address:
                transport, _ = await loop.create_unix_connection(lambda: protocol, address, **tls)
        else:
            host, port = place
            transport, _ = await dial(
                host, lambda address: loop.create_connection(lambda: protocol, address, port, **tls)
            )
        if not tls.get("ssl"):  # only clients use the loop's TLS, which has no weak references
            close_in_forks(transport)
    except asyncio.CancelledError:
        protocol.connection_lost(None)
        raise


def accepts_connections(place: str | tuple[str, int], timeout_s: float) -> bool:
    """Whether a connection is accepted, as the kernel does also for a frozen process. Blocks."""
    try:
        if isinstance(place, str):
            connect_unix(place, timeout_s).close()
        else:
            socket.create_connection(place, timeout_s).close()
    except (OSError, UnicodeError):  # the resolver raises the second for a malformed name
        return False
    return True

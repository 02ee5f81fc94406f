"""Dials from an event loop: looks the host up (`resolving`), and races its addresses (`racing`)."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from functools import partial
from math import inf
from typing import Any

from pykvd.common.forks import close_in_forks
from pykvd.common.platforms import watching_writable
from pykvd.common.sockets.racing import Race, connect_tcp
from pykvd.common.sockets.resolving import LOOKUP_S, Name, forward
from pykvd.common.sockets.unix_sockets import connect_unix, short_path


async def resolve(name: Name, limit_s: float = LOOKUP_S) -> list[str]:
    """Look a name up, and wait at most `limit_s`. Raises DnsError.

    No name is given to uvloop: it would start libuv's threads, and from then on every fork of the
    process dies of SIGSEGV at its exit, where libuv joins them.
    """
    answered = asyncio.Event()
    wake = partial(asyncio.get_running_loop().call_soon_threadsafe, answered.set)
    with name.asking(wake, limit_s) as seconds:
        if seconds:
            await _wait(answered, seconds)
    return name.answer()


@asynccontextmanager
async def dial(
    protocol: asyncio.Protocol,
    place: str | tuple[str, int],
    timeout_s: float | None,
    lookup_s: float = LOOKUP_S,
    **tls: Any,
) -> AsyncIterator[asyncio.Transport]:
    """Connect to the path of a unix socket, or a host and a port. Raises OSError.

    `timeout_s` begins after the look-up, and also limits the block, which is for handshakes. A
    caller that will try again, and has other places to try meanwhile, gives a short `lookup_s`.

    If the caller is cancelled just after `connection_made`, uvloop closes the socket and never
    calls `connection_lost`, so the protocol's timers would go on. It is called here, and must
    bear a second call, and one without `connection_made`.
    """
    addresses = [] if isinstance(place, str) else await resolve(forward(place[0]), lookup_s)
    deadline = None if timeout_s is None else asyncio.get_running_loop().time() + timeout_s
    if isinstance(place, str):
        opening = _open_unix(protocol, place, tls)
    else:
        sock = await _race(Race(*place, addresses, inf if timeout_s is None else timeout_s))
        opening = _adopt(protocol, sock, tls)
    async with asyncio.timeout_at(deadline):
        try:
            transport = await opening
        except asyncio.CancelledError:
            protocol.connection_lost(None)
            raise
        # Skip TLS transports, which do not support weak references; only clients use the loop's
        # TLS.
        if not tls.get("ssl"):
            close_in_forks(transport)
        yield transport


async def _wait(event: asyncio.Event, seconds: float) -> None:
    timer = asyncio.get_running_loop().call_later(seconds, event.set)
    try:
        await event.wait()
    finally:
        timer.cancel()


async def _race(race: Race) -> socket.socket:
    loop = asyncio.get_running_loop()
    with closing(race):
        while (sock := race.step()) is None:
            writable = asyncio.Event()
            with watching_writable(loop, race.pending, writable.set) as longest_s:
                await _wait(writable, min(race.pause, longest_s))
        return sock


async def _open_unix(
    protocol: asyncio.Protocol, path: str, tls: dict[str, Any]
) -> asyncio.Transport:
    loop = asyncio.get_running_loop()
    with short_path(path) as address:
        return (await loop.create_unix_connection(lambda: protocol, address, **tls))[0]


async def _adopt(
    protocol: asyncio.Protocol, sock: socket.socket, tls: dict[str, Any]
) -> asyncio.Transport:
    loop = asyncio.get_running_loop()
    try:
        return (await loop.create_connection(lambda: protocol, sock=sock, **tls))[0]
    finally:
        if not isinstance(loop, asyncio.BaseEventLoop):
            # Detach the socket object: if this call or the first write fails, uvloop closes the
            # descriptor without telling `sock`, which would later close whatever reuses the number.
            sock.detach()


def accepts_connections(place: str | tuple[str, int], timeout_s: float) -> bool:
    """Whether a connection is accepted, as the kernel does also for a frozen process. Blocks."""
    try:
        if isinstance(place, str):
            connect_unix(place, timeout_s).close()
        else:
            connect_tcp(*place, timeout_s).close()
    except OSError:
        return False
    return True

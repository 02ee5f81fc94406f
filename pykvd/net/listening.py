"""Addresses to listen on, with the wildcards and the errors of Go's net package."""

import asyncio
import errno
import socket
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress

from pykvd.common.files.oserrors import reason
from pykvd.common.forks import close_in_forks
from pykvd.common.logs import get_logger
from pykvd.common.optional import warn_once
from pykvd.config.urls import URL

#: The most new connections that the kernel queues while the event loop is too busy to accept.
BACKLOG = 1024

_log = get_logger("server")


def bindable(host: str) -> str:
    """The host to listen on: without IPv6, `localhost` and `::` mean IPv4, as in Go."""
    if host == "localhost" and not _has_ipv6("::1"):
        return "127.0.0.1"
    if host == "::" and not _has_ipv6(host):
        warn_once("this machine has no IPv6: listening on IPv4 only", "write 0.0.0.0 for [::]")
        return "0.0.0.0"  # noqa: S104 - a wildcard was asked for
    return host


def bind(host: str, port: int, *, reuse_port: bool = False) -> list[socket.socket]:
    """Listen on all addresses of a host, at one port. Raises OSError.

    Event loops get the sockets, never the host: `pykvd.common.sockets.dialling.resolve` says why.
    """
    # Pass the host as bytes: Python would encode text with the codec `idna`, which takes
    # milliseconds to load.
    name = host.encode() or None
    found = socket.getaddrinfo(name, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    bound = []
    with ExitStack() as undo:
        for family, kind, protocol, _, address in dict.fromkeys(found):
            if family == socket.AF_INET6 and not (name or _has_ipv6("::")):
                continue
            one = undo.enter_context(socket.socket(family, kind, protocol))
            if family == socket.AF_INET6:
                one.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            # Always set SO_REUSEADDR, as Go does: a restart must not wait for old connections to
            # end.
            one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if reuse_port:
                one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            one.setblocking(False)
            one.bind((address[0], port, *address[2:]))
            one.listen(BACKLOG)
            port = one.getsockname()[1]
            bound.append(one)
        undo.pop_all()
    return bound


async def accept(
    sockets: list[socket.socket],
    factory: Callable[[], asyncio.Protocol],
    listeners: list[asyncio.Server],
) -> tuple[str, int]:
    """Accept connections on the sockets of `bind`, adding to `listeners`; returns the address."""
    address: tuple[str, int] = sockets[0].getsockname()[:2]
    loop = asyncio.get_running_loop()
    # Create the listeners with start_serving=False, so that this never suspends. A cancellation
    # then cannot come before they are in `listeners`, through which the caller closes them.
    made = [
        await loop.create_server(factory, sock=each, backlog=BACKLOG, start_serving=False)
        for each in sockets
    ]
    listeners += made
    for listener in made:
        close_in_forks(listener)
        await listener.start_serving()
    return address


def _has_ipv6(address: str) -> bool:
    with suppress(OSError), socket.socket(socket.AF_INET6) as probe:
        probe.bind((address, 0))
        return True
    return False


def other_wildcard(host: str, port: int, beside: Iterable[URL] = ()) -> str:
    """If `host` is a wildcard, return the other IP family's wildcard: etcd listens on both.

    Empty for other hosts, without IPv6, and if a URL in `beside` has the same port and may need
    that family.
    """
    for family, other in ((socket.AF_INET, "::"), (socket.AF_INET6, "0.0.0.0")):  # noqa: S104
        with suppress(OSError, ValueError):
            if not any(socket.inet_pton(family, host)):
                shared = port and any(url.port == port and url.host != host for url in beside)
                return "" if shared or not _has_ipv6("::") else other
    return ""


@contextmanager
def if_available(host: str, port: int) -> Iterator[None]:
    """Ignore a failure to bind the second IP family's wildcard; the machine may lack it."""
    try:
        yield
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            _log.warn("listening on one IP family only", host=host, port=port, error=_reason(error))


def check_free(urls: Iterable[URL]) -> None:
    """Raise OSError for an address that cannot be bound; call it first at startup.

    Ports that the system picks, and unix sockets, are only checked when they are opened.
    """
    for url in urls:
        if not url.is_unix and url.port:
            _try(url)


def by_address(urls: Iterable[URL]) -> list[list[URL]]:
    """Group URLs by listening address: as in etcd, http and https URLs may share a socket."""
    found: dict[str, list[URL]] = {}
    for url in urls:
        found.setdefault(url.address, []).append(url)
    return list(found.values())


def _try(url: URL) -> None:
    try:
        for probe in bind(bindable(url.host), url.port or 0):
            probe.close()
    except OSError as error:
        raise listen_error(url, error) from None


def listen_error(url: URL, error: OSError) -> OSError:
    """The error of binding `url`, in Go's words."""
    if url.is_unix:
        return OSError(f"listen unix {url.socket_path}: bind: {_reason(error)}")
    host = f"[{url.host}]" if ":" in url.host else url.host
    return OSError(f"listen tcp {host}:{url.port}: bind: {_reason(error)}")


def _reason(error: OSError) -> str:
    """The system's error text, in lower case as in Go."""
    # uvloop and asyncio put their own words before the system's error text, so keep only the end.
    return reason(error).rpartition(": ")[2]

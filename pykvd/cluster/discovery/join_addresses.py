"""Resolves `--join` to all addresses behind its names, in the same order on all members."""

from __future__ import annotations

import asyncio
import socket
from typing import TYPE_CHECKING, NamedTuple

from pykvd.cluster.discovery.srv import LookupFailed, lookup
from pykvd.config.urls import URL, parse_address

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence


class JoinAddress(NamedTuple):
    """A URL with an IP address, and the name that a certificate there must have."""

    url: str
    server_name: str


async def find_addresses(
    addresses: Sequence[str], own: URL, failures: dict[str, str]
) -> list[JoinAddress]:
    """Resolve `addresses`, without duplicates; missing parts come from the peer URL `own`.

    A name that does not resolve yet keeps its position. Errors of SRV look-ups are added to
    `failures`, by address.
    """
    found = await asyncio.to_thread(lambda: [*_addresses(addresses, own, failures)])
    return list(dict.fromkeys(found))


def _addresses(
    addresses: Sequence[str], own: URL, failures: dict[str, str]
) -> Iterator[JoinAddress]:
    for address in addresses:
        try:
            urls = _urls(address, own)
        except LookupFailed as error:
            failures[address] = str(error)
            continue
        for url in urls:
            if url.is_unix:
                yield JoinAddress(str(url), "")
                continue
            for host in _resolved(url):
                bracketed = f"[{host}]" if ":" in host else host
                yield JoinAddress(f"{url.scheme}://{bracketed}:{url.port}", url.host)


def _urls(address: str, own: URL) -> list[URL]:
    """The URLs of an address. Raises LookupFailed."""
    if not address.startswith("_"):
        return [parse_address(address, own)]
    service, _, domain = address.partition("._tcp.")
    hosts = lookup(service[1:], domain)
    # By name, without weights and priorities: all members must get the same order.
    return [URL.parse(f"{own.tcp_scheme}://{host.name}:{host.port}") for host in sorted(hosts)]


def _resolved(url: URL) -> list[str]:
    try:
        answers = socket.getaddrinfo(url.host, url.port, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return [url.host]
    return sorted({str(address[0]) for *_, address in answers})

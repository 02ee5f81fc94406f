"""Resolves `--join` to all addresses behind its names, in the same order on all members."""

from __future__ import annotations

import socket
from ipaddress import ip_address
from typing import TYPE_CHECKING, NamedTuple

from pykvd.cluster.discovery.srv import LookupFailed, lookup
from pykvd.common.threads import in_thread
from pykvd.config.urls import URL, parse_address

if TYPE_CHECKING:
    from collections.abc import Iterator

    from pykvd.config import Config


class JoinAddress(NamedTuple):
    """A URL with an IP address, and the name that a certificate there must have."""

    url: str
    server_name: str
    is_own: bool = False
    """Whether it is this member, which may not reach itself there, or not pass its own checks."""


async def find_addresses(config: Config, failures: dict[str, str]) -> list[JoinAddress]:
    """Resolve --join, without duplicates; missing parts come from the member's first peer URL.

    A name that does not resolve yet keeps its position. Errors of SRV look-ups are added to
    `failures`, by address.
    """
    found = await in_thread(lambda: [*_addresses(config, failures)])
    return list(dict.fromkeys(found))


def _addresses(config: Config, failures: dict[str, str]) -> Iterator[JoinAddress]:
    advertised = config.initial_advertise_peer_urls
    for address in config.join:
        try:
            urls = _urls(address, advertised[0])
        except LookupFailed as error:
            failures[address] = str(error)
            continue
        for url in urls:
            if url.is_unix:
                yield JoinAddress(str(url), "", url in advertised)
                continue
            is_named = any(_place(url) == _place(each) for each in advertised)
            for host in _resolved(url):
                bracketed = f"[{host}]" if ":" in host else host
                is_own = is_named or _listens_at(config, host, url.port)
                yield JoinAddress(f"{url.scheme}://{bracketed}:{url.port}", url.host, is_own)


def _place(url: URL) -> tuple[str, int | None]:
    return url.host.lower().removesuffix("."), url.port


def _listens_at(config: Config, host: str, port: int | None) -> bool:
    """Whether a peer listener of this member has this IP address and port."""
    hosts = {each.host for each in config.listen_peer_urls if each.port == port}
    try:
        address = ip_address(host)
        if host in hosts or hosts.isdisjoint(("0.0.0.0", "::")):  # noqa: S104 - only compared
            return host in hosts
        # Nothing is sent: the route to an address of this machine begins at that address.
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((host, port))
            return address.is_loopback or probe.getsockname()[0] == host
    except (OSError, ValueError):
        return False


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

"""Compares peer URLs that may be written differently but reach the same listener.

As in etcd all spellings of an IP address are equal, and host names are resolved where spelling
alone does not show that two URLs are the same; `localhost` is not resolved.
"""

from __future__ import annotations

import ipaddress
import socket
from typing import TYPE_CHECKING

from pykvd.common.logs import get_logger
from pykvd.common.sockets.hostport import is_ip

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from pykvd.config.urls import URL


_log = get_logger("bootstrap")


def same_listener(left: URL, right: URL, addresses: Mapping[str, frozenset[str]]) -> bool:
    """Whether two URLs lead to one listener; `addresses` are those of host names, by name."""
    if left.scheme != right.scheme or left.port != right.port:
        return False
    if left.is_unix:
        return left.socket_path == right.socket_path
    first = host_of(left)
    second = host_of(right)
    if first == second:
        return True
    return not _hosts(first, addresses).isdisjoint(_hosts(second, addresses))


def _hosts(host: str, addresses: Mapping[str, frozenset[str]]) -> frozenset[str]:
    return addresses.get(host) or frozenset((host,))


def missing_from(
    wanted: Iterable[URL], present: Sequence[URL], addresses: Mapping[str, frozenset[str]]
) -> list[URL]:
    """Return the URLs in `wanted` that have no equivalent in `present`."""
    return [url for url in wanted if not any(same_listener(url, to, addresses) for to in present)]


def same_listeners(
    left: Sequence[URL], right: Sequence[URL], addresses: Mapping[str, frozenset[str]]
) -> bool:
    """Whether two lists of URLs reach the same listeners."""
    return not (missing_from(left, right, addresses) or missing_from(right, left, addresses))


def spelled(url: URL) -> str:
    """Normalize a URL, so that equal texts mean the same address without a look-up."""
    return str(url) if url.is_unix else f"{url.scheme}://{host_of(url)} {url.port}"


def host_of(url: URL) -> str:
    """Return a URL's host in normal form: a canonical IP address, or a lower-case name."""
    try:
        address = ipaddress.ip_address(url.host)
    except ValueError:
        return url.host.lower()
    return str(getattr(address, "ipv4_mapped", None) or address)


def look_up(urls: Iterable[URL]) -> dict[str, frozenset[str]]:
    """Resolve the host names in `urls`, leaving out those that fail. This call blocks."""
    found = {}
    for name in sorted(names_of(urls)):
        try:
            results = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            _log.warn("failed to resolve URL Host", host=name, error=str(error))
            continue
        found[name] = frozenset(str(address[0]) for *_, address in results)
    return found


def names_of(urls: Iterable[URL]) -> set[str]:
    """Return the hosts in `urls` that need a look-up."""
    hosts = {host_of(url) for url in urls if not url.is_unix}
    return {host for host in hosts - {"localhost"} if not is_ip(host)}

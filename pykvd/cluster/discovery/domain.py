"""The members of a cluster from the SRV records of its domain (`--discovery-srv`).

The records have no names of members: this member finds its own by the address that it advertises
and numbers the others. All members must agree on the URLs, so these are taken literally from the
records, also if a target does not resolve yet.
"""

from __future__ import annotations

import asyncio
import socket
from dataclasses import dataclass, field
from itertools import count
from typing import TYPE_CHECKING

from pykvd.cluster.discovery.errors import DiscoveryError
from pykvd.cluster.discovery.srv import Host, LookupFailed, lookup, with_suffix
from pykvd.common.logs import get_logger
from pykvd.common.threads import in_thread
from pykvd.config.urls import URL, format_urls
from pykvd.config.values import quote

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from pykvd.config import Config

#: The SRV services that list the peer URLs of members, each with its URL scheme.
SERVICES = (("etcd-server-ssl", "https"), ("etcd-server", "http"))

#: What a URL resolves to: its host as written, and that host's IP addresses, each with the port.
Places = frozenset[Host]

_log = get_logger("discovery")


@dataclass(frozen=True, slots=True)
class SrvTarget:
    """A peer URL from an SRV record of `service`, and the addresses that the URL resolves to."""

    service: str
    url: URL
    places: Places


@dataclass(slots=True)
class DomainMembers:
    """The initial members that a domain's SRV records list, with their peer URLs by name.

    `advertised` maps this member's own URLs to their spelling in the records. `mismatches`
    describes the records of this member that were ignored, with the reason.
    """

    by_name: dict[str, tuple[URL, ...]] = field(default_factory=dict)
    advertised: dict[URL, URL] = field(default_factory=dict)
    mismatches: list[str] = field(default_factory=list)


def members_of(
    name: str, advertised: Mapping[URL, Places], targets: Iterable[SrvTarget]
) -> DomainMembers:
    """Make members of SRV targets: the target at this member's URLs gets `name`, others numbers."""
    members = DomainMembers()
    numbers = (str(number) for number in count() if str(number) != name)
    for target in targets:
        own = next((url for url, hosts in advertised.items() if hosts & target.places), None)
        if own is None:
            members.by_name[next(numbers)] = (target.url,)
        elif own.scheme == target.url.scheme:
            members.by_name[name] = (*members.by_name.get(name, ()), target.url)
            members.advertised[own] = target.url
        else:
            members.mismatches.append(
                f"bootstrap at {target.url} from DNS for {target.service} has scheme mismatch "
                f"with expected peer {own}"
            )
    return members


async def find_members(config: Config) -> DomainMembers:
    """Look up the initial members, this one included, in DNS. Raises DiscoveryError."""
    targets: list[SrvTarget] = []
    failures: list[str] = []
    for service, scheme in SERVICES:
        service = with_suffix(service, config.discovery_srv_name)
        try:
            targets += await _targets(config, service, scheme)
        except LookupFailed as error:
            failures.append(f"error querying DNS SRV records for _{service} {error}")
    if not targets:
        raise DiscoveryError(f"error setting up initial cluster: {'; '.join(failures)}")
    resolved = await _resolve_all(config.initial_advertise_peer_urls)
    own = dict(zip(config.initial_advertise_peer_urls, resolved, strict=True))
    members = members_of(config.name, own, targets)
    if config.name not in members.by_name:
        why = f" ({'; '.join(members.mismatches)})" if members.mismatches else ""
        raise DiscoveryError(
            "error setting up initial cluster: "
            f"cannot find local etcd member {quote(config.name)} in SRV records{why}"
        )
    for text in members.mismatches:
        _log.warn(text)
    for name, urls in members.by_name.items():
        for url in urls:
            _log.info("got bootstrap from DNS for etcd-server", node=f"{name}={url}")
    return members


async def _targets(config: Config, service: str, scheme: str) -> list[SrvTarget]:
    """Look up and resolve the SRV records of one service. Raises LookupFailed, DiscoveryError."""
    hosts: list[Host] = []
    failure = None
    try:
        hosts = await in_thread(lambda: lookup(service, config.discovery_srv))
    except LookupFailed as error:
        failure = error
    try:
        # Lower the case of each host name: all members must get the same URL text, whatever
        # spelling their resolver returns.
        urls = [URL.parse(f"{scheme}://{host.name.lower()}:{host.port}") for host in hosts]
    except ValueError as error:
        raise DiscoveryError(f"error setting up initial cluster: {error}") from None
    _log.info(
        f"get cluster for {service} SRV",
        service_scheme=scheme,
        service_name=service,
        server_name=config.name,
        discovery_srv=config.discovery_srv,
        advertise_peer_urls=format_urls(config.initial_advertise_peer_urls),
        bootstrap_cluster=[str(url) for url in urls],
        error=failure,
    )
    if failure:
        raise failure
    resolved = await _resolve_all(urls)
    return [SrvTarget(service, url, each) for url, each in zip(urls, resolved, strict=True)]


async def _resolve_all(urls: Sequence[URL]) -> list[Places]:
    return await asyncio.gather(*map(_resolve, urls))


async def _resolve(url: URL) -> Places:
    port = url.port or 0
    try:
        found = await in_thread(lambda: socket.getaddrinfo(url.host, port, type=socket.SOCK_STREAM))
    except OSError as error:
        _log.warn("failed to resolve URL Host", url=url, host=url.authority, error=error)
        found = []
    addresses = (Host(str(address[0]), port) for *_, address in found)
    return frozenset((Host(url.host.lower(), port), *addresses))

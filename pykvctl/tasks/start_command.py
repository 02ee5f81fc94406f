"""Spells the command that starts a member after `member add`."""

import shlex
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address

from pykvd.common.sockets.hostport import is_ip, join_host_port
from pykvd.config.urls import URL
from pykvd.pb import rpc_pb2 as rpc

# The listen address for a URL with a host name, because a server can bind only to an IP address.
_ALL_ADDRESSES = "0.0.0.0"  # noqa: S104
#: Fallback client ports for a new member, if the port just below its peer port is taken.
_SPARE_PORTS = range(12379, 65536, 1000)


def start_flags(name: str, response: rpc.MemberAddResponse) -> list[str]:
    """All flags but those of TLS for the member that was added, each with its quoted value."""
    peer_urls = _parsed(response.member.peerURLs)
    client_url = _client_url(peer_urls[0], response.members)
    cluster = [
        f"{name if member.ID == response.member.ID else member.name}={url}"
        for member in response.members
        for url in member.peerURLs
    ]
    values = {
        "name": [name],
        "data-dir": [f"{name}.etcd"],
        "initial-cluster-state": ["existing"],
        "initial-cluster": cluster,
        "listen-peer-urls": [_bindable(url) for url in peer_urls],
        "initial-advertise-peer-urls": [url.text for url in peer_urls],
        "listen-client-urls": [_bindable(client_url)],
        "advertise-client-urls": [client_url.text],
    }
    return [
        f"--{flag} {shlex.quote(','.join(dict.fromkeys(items)))}" for flag, items in values.items()
    ]


def uses_tls(response: rpc.MemberAddResponse) -> bool:
    """Whether any member has a URL that needs certificates."""
    urls = (url for member in response.members for url in (*member.peerURLs, *member.clientURLs))
    return any(url.is_secure for url in _parsed(urls))


def unreachable_members(response: rpc.MemberAddResponse) -> list[str]:
    """The names of the members on loopback addresses, if the added member is on another host."""

    def is_local(member: rpc.Member) -> bool:
        return all(url.is_unix or _is_loopback(url.host) for url in _parsed(member.peerURLs))

    if is_local(response.member):
        return []
    return [each.name for each in response.members if each.name and is_local(each)]


def _client_url(peer_url: URL, members: Iterable[rpc.Member]) -> URL:
    """Choose a new member's client URL from its peer URL, no more exposed than the others'."""
    if peer_url.is_unix:
        return URL.parse(f"{peer_url}-client")
    members = list(members)
    others = _parsed(url for member in members for url in member.clientURLs)
    scheme = "https" if any(url.is_secure for url in others) else "http"
    is_private = all(url.is_unix or _is_loopback(url.host) for url in others)
    host = "127.0.0.1" if is_private and not _is_loopback(peer_url.host) else peer_url.host
    taken = {
        url.port
        for url in (*others, *_parsed(url for member in members for url in member.peerURLs))
        if url.host == host or (_is_loopback(url.host) and _is_loopback(host))
    }
    # By convention the client port is one below the peer port, as with 2379 and 2380.
    port = next(each for each in ((peer_url.port or 2380) - 1, *_SPARE_PORTS) if each not in taken)
    return URL.parse(f"{scheme}://{join_host_port(host, port)}")


def _bindable(url: URL) -> str:
    if url.is_unix or url.host == "localhost" or is_ip(url.host):
        return url.text
    return f"{url.scheme}://{_ALL_ADDRESSES}:{url.port}"


def _is_loopback(host: str) -> bool:
    with suppress(ValueError):
        return ip_address(host).is_loopback
    return host == "localhost"


def _parsed(texts: Iterable[str]) -> list[URL]:
    urls = []
    for text in texts:
        # Skip invalid URLs, which other clients can store with `member update`.
        with suppress(ValueError):
            urls.append(URL.parse(text.strip()))
    return urls

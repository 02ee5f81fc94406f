"""Decides whether an endpoint is reached through an HTTP proxy, by the rules of etcdctl."""

from __future__ import annotations

import itertools
import os
import re
import sys
import threading
from functools import cache, partial
from typing import TYPE_CHECKING

from pykvd.client.runtime.log import logger
from pykvd.client.runtime.threads import in_greenlet
from pykvd.common.clocks import in_seconds

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from pykvd.client.transport import Transport
    from pykvd.client.wire.endpoint import Endpoint
    from pykvd.client.wire.limits import Times
    from pykvd.client.wire.tls import TLS

#: The proxy URLs that are accepted. With any other URL grpcio silently connects directly, or puts
#: the password into its errors.
URL_PATTERN = r"http://(?!.*%40)([^/?#@]*@)?([\w.-]+|\[[\w:.%]+\])(:\d+)?(/[\w./-]*)?"
_IMPORTED_BY = os.getpid()


class Router:
    """Makes the transports of one client; raises ValueError for a `mode` it cannot follow."""

    def __init__(
        self,
        mode: str,
        environ: Mapping[str, str] = os.environ,
        warn: Callable[[str], None] | None = None,
    ) -> None:
        if mode not in ("auto", "always", "never"):
            raise ValueError("proxy: expected auto, always or never")
        if mode == "always" and not _variable(environ):
            raise ValueError("proxy: always needs a proxy, but HTTPS_PROXY is not set")
        self._mode = mode
        self._environ = {} if mode == "never" else environ
        self._warn = warn
        self._warnings = itertools.count()
        self._proxy_has_worked = threading.Event()

    def routes(self, endpoint: Endpoint) -> list[str]:
        """Return the routes to try in order: the proxy's URL, and "" for a direct connection.

        The URL may be unusable.
        """
        url = proxy_for(endpoint, self._environ)
        return [url, ""] if url and self._mode == "auto" else [url]

    def transport(self, endpoint: Endpoint, tls: TLS | None, times: Times | None) -> Transport:
        """Create the transport to an endpoint.

        In the mode "always", raises ValueError if grpcio cannot serve as that transport.
        """
        from pykvd.client.wire.blocking import BlockingTransport  # noqa: PLC0415 - in-process
        from pykvd.client.wire.limits import Times  # noqa: PLC0415

        direct = BlockingTransport(endpoint, tls, times)
        url, *fallback = self.routes(endpoint)
        if not url:
            return direct
        proxied = partial(_open_grpcio, endpoint, tls, times, url)
        if not fallback:
            return proxied()
        from pykvd.client.wire.fallback import FallbackTransport  # noqa: PLC0415 - seldom used

        unsafe = _inherits_grpcio(os.getpid()) or in_greenlet()
        objection = "grpcio is not safe after a fork or in a greenlet" if unsafe else ""
        dial_s = in_seconds((times or Times()).dial)
        return FallbackTransport(
            direct, proxied, dial_s, objection, self._warn_once, self._proxy_has_worked
        )

    def _warn_once(self, reason: str) -> None:
        if next(self._warnings) == 0:
            warn = self._warn or logger().warning
            warn(
                f"connecting directly, without HTTPS_PROXY ({reason}); name the members in NO_PROXY"
            )


@cache
def _inherits_grpcio(pid: int) -> bool:
    """Whether a parent process had loaded grpcio; cached before this process loads it itself."""
    return pid != _IMPORTED_BY and "grpc" in sys.modules


def _open_grpcio(endpoint: Endpoint, tls: TLS | None, times: Times | None, url: str) -> Transport:
    if not re.fullmatch(URL_PATTERN, url):
        raise ValueError("the proxy must be http://[user:password@]host:port, without %40")
    # Silence grpcio, which would log each failure of the proxy to standard error.
    if "grpc" not in sys.modules:
        os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    try:
        from pykvd.client.wire.grpcio import GrpcioTransport  # noqa: PLC0415 - slow to import
    except ImportError as error:  # pykvd-client does not require it
        raise ValueError(f"the proxy needs grpcio ({error})") from error
    return GrpcioTransport(endpoint, tls, times, url)


def _variable(environ: Mapping[str, str]) -> str | None:
    return environ.get("HTTPS_PROXY") or environ.get("https_proxy")


def proxy_for(address: Endpoint, environ: Mapping[str, str]) -> str:
    """The URL in HTTPS_PROXY; empty for sockets, loopback addresses and hosts in NO_PROXY."""
    proxy = _variable(environ)
    if not proxy:
        return ""
    listed = environ.get("NO_PROXY") or environ.get("no_proxy") or ""
    rules = ["localhost", "127.0.0.0/8", "::1", *listed.lower().replace(",", " ").split()]
    if address.path or any(_matches(rule, address.host.lower(), address.port) for rule in rules):
        return ""
    return proxy if "://" in proxy else f"http://{proxy}"


def _matches(rule: str, host: str, port: int) -> bool:
    """Whether a rule of NO_PROXY matches a host and port.

    A rule is `*`, an address or network, a domain, or `.domain` for its subdomains alone.
    """
    from ipaddress import ip_address, ip_network  # noqa: PLC0415  # only with a proxy

    if rule.count(":") == 1 or "]:" in rule:
        rule = rule.removesuffix(f":{port}")
    try:
        return ip_address(host) in ip_network(rule.strip("[]"), strict=False)
    except ValueError:
        domain = rule.removeprefix("*")
        return (
            not domain
            or f".{host}".endswith(f".{domain}")
            or (domain[0] == "." and host.endswith(domain))
        )

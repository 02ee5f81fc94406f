"""Checks the host names by which browsers call a server without TLS.

A foreign page can make its own domain resolve to this server (DNS rebinding), and the browser then
treats both as one site. That does not work with an address or with `localhost`.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import TYPE_CHECKING

from pykvd.common.sockets.hostport import is_ip
from pykvd.net.http.message import Head, Response, text_response

if TYPE_CHECKING:
    from collections.abc import Collection

ANY = "*"
LOCALHOST = "localhost"


def is_loopback(host: str) -> bool:
    """Whether the host can be reached only from this machine."""
    if host == LOCALHOST or host.endswith("." + LOCALHOST):
        return True
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return False


def host_of(head: Head) -> str:
    """The host that a request names, in lower case, without its port and brackets."""
    host = head.headers.get("host", "").lower()
    if host.startswith("["):
        return host[1:].partition("]")[0]
    return host.rpartition(":")[0] if ":" in host else host


class Hosts:
    """The host names that a listener accepts in the Host header, against DNS rebinding.

    A `whitelist` without `*` binds all clients. Otherwise programs may use any name, and browsers
    an address, `localhost`, or a name in `whitelist` or `own`.
    """

    def __init__(self, whitelist: Collection[str] = (), own: Collection[str] = ()) -> None:
        self._binds_all = bool(whitelist) and ANY not in whitelist
        names = whitelist if self._binds_all else (*whitelist, *own)
        self._names = frozenset(name.lower() for name in names) - {ANY}

    def refusal(self, head: Head) -> Response | None:
        """Return the error response if the request's host name is not allowed, else None."""
        if not (self._binds_all or _is_from_browser(head)):
            return None
        host = host_of(head)
        if host in self._names:
            return None
        if self._binds_all:
            return _misdirected(host, host)
        if is_loopback(host) or is_ip(host):
            return None
        return _misdirected(host, f"{ANY},{host}")


def _is_from_browser(head: Head) -> bool:
    headers = head.headers
    agent = headers.get("user-agent", "")
    if agent.startswith("Mozilla/") and "PowerShell" not in agent:
        return True
    # Some browsers let a page replace User-Agent, but no browser lets a page remove the Origin or
    # Accept-Language header.
    # Origin shows a browser, except in an upgrade request: WebSocket libraries send it too.
    if "origin" in headers and "upgrade" not in headers:
        return True
    # A browser's same-origin GET has no Origin header, so recognize it by Accept-Language.
    if head.method not in {"GET", "HEAD"} or "accept-language" not in headers:
        return False
    # The fetch() of Node and Deno sends Accept-Language too, but Node adds Sec-Fetch-Mode and Deno
    # accepts Brotli. Browsers send these two only with TLS or to localhost, and no page can set
    # them.
    encodings = headers.get("accept-encoding", "identity")
    if "sec-fetch-mode" in headers or "br" in encodings:
        return False
    # A web page can fake Deno's User-Agent, but it can turn compression off only by sending a Range
    # header. So an uncompressed request without Range really comes from Deno.
    return not (agent.startswith("Deno/") and encodings == "identity" and "range" not in headers)


def _misdirected(host: str, whitelist: str) -> Response:
    return text_response(
        421,
        f"\nThe request names the host {host!r}, which this server does not answer to.\n\n"
        "Without TLS, a page in a browser could reach this server under a name of its own (DNS "
        "rebinding, CVE-2018-5702).\n"
        f"Use TLS, or start the member with --host-whitelist {whitelist!r} to allow this name.\n",
    )

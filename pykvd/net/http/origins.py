"""Decides which web pages may call a server, by the Origin header of their requests (CORS)."""

from __future__ import annotations

import re
import shlex
from typing import TYPE_CHECKING, Final

from pykvd.common.logs import get_logger
from pykvd.net.http.hosts import ANY
from pykvd.net.http.message import Head, Headers, Response, text_response

if TYPE_CHECKING:
    from collections.abc import Collection

_ALLOWED: Final = (
    ("Access-Control-Allow-Headers", "accept, content-type, authorization"),
    ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE"),
)
_ALLOWED_TO_ALL: Final = (*_ALLOWED, ("Access-Control-Allow-Origin", ANY))
_DEFAULT_PORTS: Final = {"http": 80, "https": 443}
#: At most this many different refused origins are logged, or a client could fill the log and memory
#: with made-up ones.
LOGGED_MAX: Final = 100

_log = get_logger("http")


class Origins:
    """The origins whose pages may call a listener: its own, and those in `allowed`; `*` is all."""

    def __init__(self, allowed: Collection[str] = ()) -> None:
        self._allows_all = ANY in allowed
        self._allowed = frozenset(map(_with_port, allowed))
        self._logged: set[str] = set()

    def headers(self, head: Head) -> Headers:
        """Return the headers that let a page of another origin read the response, if it may."""
        if self._allows_all:
            return _ALLOWED_TO_ALL
        origin = head.headers.get("origin")
        if origin is None or _with_port(origin) not in self._allowed:
            return ()
        return (*_ALLOWED, ("Access-Control-Allow-Origin", origin))

    def refusal(self, head: Head) -> Response | None:
        """Return the error response to a request from a foreign origin, else None.

        The server must refuse such a request itself. Browsers send some requests before they check
        the CORS headers, which is too late for a write, and for a WebSocket they never check. The
        browser hides the response from the refused page, so the response's advice is also logged,
        once for each origin.
        """
        origin = head.headers.get("origin")
        if origin is None or self._allows_all:
            return None
        origin = _with_port(origin)
        own = _with_port(f"{origin.partition('://')[0]}://{head.headers.get('host', '')}")
        if origin == own or origin in self._allowed:
            return None
        if not self._allowed and _is_websocket_library(head):
            return None
        advice = self._advice(origin)
        if origin not in self._logged and len(self._logged) < LOGGED_MAX:
            self._logged.add(origin)
            _log.warn("refused a web page of another origin", advice=advice.strip())
        return text_response(403, advice)

    def _advice(self, origin: str) -> str:
        # Local files and sandboxed frames have the origin "null", which no list can name.
        is_nameable = "://" in origin
        value = ",".join(sorted({*self._allowed, origin})) if is_nameable else ANY
        return (
            f"Pages of the origin {origin} may not call this server. If you trust them, start the "
            f"member with --cors {shlex.quote(value)}\n"
            "If this is the server's own page behind a proxy, let the proxy pass the Host header "
            "on instead; in nginx: proxy_set_header Host $http_host;\n"
        )


def _with_port(origin: str) -> str:
    """Spell an origin as `--cors` needs it: browsers leave a scheme's default port out."""
    origin = origin.lower()
    port = _DEFAULT_PORTS.get(origin.partition("://")[0])
    return origin if port is None or re.search(r":\d+$", origin) else f"{origin}:{port}"


def _is_websocket_library(head: Head) -> bool:
    """Whether a program opens a WebSocket; some libraries must send an Origin, and invent one.

    A page can neither set Upgrade in a fetch, nor change the headers of a WebSocket.
    """
    headers = head.headers
    is_browser = "accept-language" in headers or "Mozilla/" in headers.get("user-agent", "")
    return "upgrade" in headers and not is_browser

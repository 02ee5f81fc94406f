"""Finds the handler of a request, after checking host names, CORS and the path."""

import html
import posixpath
from collections.abc import Callable, Mapping
from urllib.parse import quote

from pykvd.net.http.exchange import Exchange
from pykvd.net.http.hosts import Hosts
from pykvd.net.http.message import Head, Headers, Response, not_found
from pykvd.net.http.origins import Origins

Handler = Callable[[Exchange], None]
"""Begins the response to an HTTP request; the response may be finished later."""


class Application:
    """The handlers of a listener, by path.

    `routes` maps whole paths, and prefixes that end in a slash, to handlers; the longest prefix
    wins. `origins` are those whose pages may call the server, or None for no CORS; `hosts`
    are the names by which plain HTTP may address the server (against DNS rebinding). Browsers
    that ask for `/` are redirected to `home`, if that is one of the routes.
    """

    def __init__(
        self,
        routes: Mapping[str, Handler],
        *,
        origins: Origins | None = None,
        hosts: Hosts | None = None,
        home: str = "",
    ) -> None:
        self._home = home
        self._routes = dict(routes)
        self._prefixes = sorted((path for path in routes if path.endswith("/")), key=len)[::-1]
        self._origins = origins
        self._hosts = hosts or Hosts()

    def __call__(self, exchange: Exchange) -> None:
        """Respond to the request directly, or call the handler of its path."""
        head = exchange.head
        if not exchange.secure and (refusal := self._hosts.refusal(head)):
            exchange.respond(refusal)
            return
        if self._origins is not None:
            exchange.add_headers(self._origins.headers(head))
            # Serve the files below `home`, the web console, to any origin. Browsers send an Origin
            # header even for a page's own scripts, and behind a proxy that rewrites the Host header
            # that origin looks foreign. The scripts must still load, so that the page can tell the
            # user why its API calls are refused.
            is_own_file = self._home and head.method == "GET" and head.path.startswith(self._home)
            if not is_own_file and (refusal := self._origins.refusal(head)):
                exchange.respond(refusal)
                return
            if head.method == "OPTIONS":
                exchange.respond(Response(200))
                return
        handler = self._routes.get(head.path) or self._find(head.path)
        if handler is not None:
            handler(exchange)
        else:
            exchange.respond(self._redirect_or_not_found(head))

    def _find(self, path: str) -> Handler | None:
        """Return the handler of the path's longest prefix; None if the path is not normalized."""
        if _clean(path) != path:
            return None
        for prefix in self._prefixes:
            if path.startswith(prefix):
                return self._routes[prefix]
        return None

    def _redirect_or_not_found(self, head: Head) -> Response:
        """Respond to a path without a handler: redirect to a similar path, or return 404."""
        path = _clean(head.path)
        is_browser = head.method == "GET" and "text/html" in head.headers.get("accept", "")
        if path == "/" and is_browser and self._home in self._routes:
            return _moved(head, self._home)
        if path == head.path and path + "/" not in self._routes:
            return not_found()
        if path + "/" in self._routes and path not in self._routes:
            path += "/"
        return _moved(head, path)


def _clean(path: str) -> str:
    """The path without double slashes and dot segments, its last slash kept."""
    if not path.startswith("/"):
        return path
    clean = posixpath.normpath("/" + path.lstrip("/"))
    return clean + "/" if path.endswith(("/", "/.", "/..")) and clean != "/" else clean


def _moved(head: Head, path: str) -> Response:
    """Return a redirect that keeps method and body: after a 301 clients turn a POST into a GET."""
    location = quote(path) + (f"?{head.query}" if head.query else "")
    headers: Headers = (("Location", location),)
    if head.method not in {"GET", "HEAD"}:
        return Response(307, headers)
    body = f'<a href="{html.escape(location)}">Temporary Redirect</a>.\n\n'
    return Response(307, (("Content-Type", "text/html; charset=utf-8"), *headers), body.encode())

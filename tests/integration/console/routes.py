"""The routes by which a browser reaches a server's console."""

from __future__ import annotations

from contextlib import contextmanager
from enum import StrEnum, auto
from typing import TYPE_CHECKING

from tests.harness.intermediaries import Intermediary, in_front_of
from tests.integration.console.local_console import local_console

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.harness import Server
    from tests.harness.certificates import Pair


class Route(StrEnum):
    """What stands between the browser and the server."""

    DIRECT = auto()
    PYKVCTL_UI = auto()
    NGINX = auto()
    """With a plain `proxy_pass` and the Host header; it passes no WebSockets, and buffers."""


@contextmanager
def console_url(route: Route, server: Server) -> Iterator[str]:
    """The address of the server's console by this route, without the last part, `/ui/`."""
    match route:
        case Route.DIRECT:
            yield server.url
        case Route.PYKVCTL_UI:
            with local_console(server.endpoint) as url:
                yield url
        case Route.NGINX:
            with plain_nginx(server) as url:
                yield url


@contextmanager
def plain_nginx(
    server: Server, *directives: str, host: str = "$http_host", tls: Pair | None = None
) -> Iterator[str]:
    """The URL of an nginx that has only a `proxy_pass`, a `host` header and these directives.

    With `tls` it serves HTTPS.
    """

    def plain_site(manual: str) -> str:
        address = manual.split("listen ")[1].split(maxsplit=1)[0]
        rules = [f"proxy_pass {server.url};", f"proxy_set_header Host {host};", *directives]
        location = f"location / {{ {' '.join(rules)} }}"
        if tls:
            address += f" ssl; ssl_certificate {tls.cert}; ssl_certificate_key {tls.key}"
        return f"server {{ listen {address}; {location} }}"

    with in_front_of([server.endpoint], Intermediary.NGINX, edit=plain_site) as front:
        yield f"{'https' if tls else 'http'}://{front.endpoint}"

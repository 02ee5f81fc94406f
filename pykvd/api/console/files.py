"""Serves the static files of the browser console over HTTP."""

from __future__ import annotations

import gzip
from functools import cache, partial
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple

from pykvd.api.console.address import ROOT
from pykvd.net.http import Exchange, Handler, Response
from pykvd.net.http.hosts import host_of, is_loopback
from pykvd.net.http.message import Headers, method_not_allowed, not_found, takes_gzip, text_response

_FILES: Final = Path(__file__).parent / "static"
_TYPES: Final = {
    ".css": "text/css; charset=utf-8",
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}
#: The console's Content-Security-Policy: scripts and styles come only from this server's files, and
#: text never becomes markup.
_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'; trusted-types 'none'"
)
_HEADERS: Final[Headers] = (
    ("Content-Security-Policy", _POLICY),
    ("X-Content-Type-Options", "nosniff"),
    ("Referrer-Policy", "no-referrer"),
    ("Cross-Origin-Opener-Policy", "same-origin"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    # "no-cache" makes a browser ask each time whether its copy is still the newest.
    ("Cache-Control", "no-cache"),
    ("Vary", "Accept-Encoding"),
)

_LOCAL: Final = """\
The console is for browsers on the server's own machine, at a loopback address. With --enable-ui the
server has it here too; pykvctl ui shows it from another machine.
"""
_DISABLED: Final = """\
The console is turned off on this server. Start the server with {flag} to serve it here,
or run pykvctl ui, which serves it on your own machine.
"""


class _StaticFile(NamedTuple):
    headers: Headers
    tag: str
    body: bytes
    zipped: bytes


def console_routes(*, local: bool) -> dict[str, Handler]:
    """Return the routes of the console below `/ui/`.

    With `local`, they serve only requests for a loopback address or `localhost`.
    """
    return {ROOT: partial(_serve, local=local)}


def disabled_routes(flag: str) -> dict[str, Handler]:
    """Return a route for the disabled web console: a 404 that names the `flag` to enable it."""
    response = text_response(404, _DISABLED.format(flag=flag))
    return {ROOT: lambda exchange: exchange.respond(response)}


def _serve(exchange: Exchange, *, local: bool) -> None:
    head = exchange.head
    if local and not is_loopback(host_of(head)):
        exchange.respond(text_response(404, _LOCAL))
    elif head.method not in {"GET", "HEAD"}:
        exchange.respond(method_not_allowed("GET", "HEAD"))
    elif file := all_files().get(head.path.removeprefix(ROOT) or "index.html"):
        exchange.respond(_file_response(file, exchange))
    else:
        exchange.respond(not_found())


def _file_response(file: _StaticFile, exchange: Exchange) -> Response:
    asked = exchange.head.headers
    if asked.get("if-none-match") == file.tag:
        return Response(304, file.headers)
    if takes_gzip(asked.get("accept-encoding", "")):
        return Response(200, (*file.headers, ("Content-Encoding", "gzip")), file.zipped)
    return Response(200, file.headers, file.body)


@cache
def all_files() -> dict[str, _StaticFile]:
    """Load all of the console's files, which are few and small, by their relative paths."""
    return {
        path.relative_to(_FILES).as_posix(): _load(path)
        for path in _FILES.rglob("*")
        if path.suffix in _TYPES
    }


def _load(path: Path) -> _StaticFile:
    body = path.read_bytes()
    if path.suffix == ".html":
        # Have the browser fetch all JavaScript modules at once. Otherwise it would learn of each
        # only from the module that imports it, at a round trip for each level of imports.
        links = (f'<link rel="modulepreload" href="{each.name}">' for each in _FILES.glob("*.js"))
        body = body.replace(b"<!-- modules -->", "".join(sorted(links)).encode())
    tag = f'"{sha256(body).hexdigest()[:16]}"'
    headers = (("Content-Type", _TYPES[path.suffix]), ("ETag", tag), *_HEADERS)
    return _StaticFile(headers, tag, body, gzip.compress(body, mtime=0))

"""An HTTP/1.1 client for single requests, through a proxy if there is one."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import SplitResult, unquote, urlencode, urljoin, urlsplit

import h11

from pykvd.common.cycles import drop_traceback
from pykvd.common.sockets.dialling import dial

if TYPE_CHECKING:
    import ssl
    from collections.abc import AsyncIterator, Mapping

MAX_REDIRECTS: Final = 10
MAX_BODY_BYTES: Final = 8 << 20
_READ_BYTES: Final = 1 << 16
_PORTS: Final = {"http": 80, "https": 443}


class WebError(Exception):
    """An HTTP request failed, or its response was not HTTP; the text says why."""


class Page(NamedTuple):
    """An HTTP response; header names are in lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes


async def fetch(
    method: str,
    url: str,
    form: Mapping[str, str] | None = None,
    *,
    tls: ssl.SSLContext,
    proxy: str = "",
) -> Page:
    """Send a request and return the response, following redirects. Raises WebError.

    `proxy` is the URL of an HTTP proxy, `tls` verifies https servers. There is no timeout, because
    some responses take long.
    """
    for _ in range(MAX_REDIRECTS):
        try:
            page = await _fetch(method, urlsplit(url), form, urlsplit(proxy), tls)
        except (OSError, EOFError, ValueError, h11.ProtocolError) as error:
            # A stack frame of h11 refers to the error, so the traceback is a reference cycle.
            drop_traceback(error)
            raise WebError(f"{method} {url}: {error or type(error).__name__}") from None
        location = page.headers.get("location")
        if not 300 <= page.status < 400 or not location:
            return page
        url = urljoin(url, location)
    raise WebError(f"{method} {url}: more than {MAX_REDIRECTS} redirections")


async def _fetch(
    method: str,
    url: SplitResult,
    form: Mapping[str, str] | None,
    proxy: SplitResult,
    tls: ssl.SSLContext,
) -> Page:
    body = urlencode(form).encode() if form is not None else b""
    target = (url.path or "/") + (f"?{url.query}" if url.query else "")
    if proxy.hostname and url.scheme == "http":
        target = f"http://{url.netloc}{target}"
    headers = [("Host", url.netloc), ("Connection", "close")]
    if form is not None:
        headers.append(("Content-Type", "application/x-www-form-urlencoded"))
        headers.append(("Content-Length", str(len(body))))
    async with _connected(url, proxy, tls) as (reader, writer):
        connection = h11.Connection(h11.CLIENT)
        request = h11.Request(method=method, target=target, headers=headers)
        writer.write(connection.send(request) or b"")
        if body:
            writer.write(connection.send(h11.Data(data=body)) or b"")
        writer.write(connection.send(h11.EndOfMessage()) or b"")
        return await _read(connection, reader)


@asynccontextmanager
async def _connected(
    url: SplitResult, proxy: SplitResult, tls: ssl.SSLContext
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """Connect to the server of a URL, or to the proxy, and disconnect in the end."""
    if url.scheme not in _PORTS or not url.hostname:
        raise ValueError("not an http or https URL")
    first = proxy if proxy.hostname else url
    assert first.hostname
    port = first.port or _PORTS.get(first.scheme, 80)
    secure = tls if first.scheme == "https" else None
    host = unquote(first.hostname)
    name = host if secure else None
    reader = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(reader)
    place = host, port
    async with dial(protocol, place, None, ssl=secure, server_hostname=name) as transport:
        writer = asyncio.StreamWriter(transport, protocol, reader, asyncio.get_running_loop())
    try:
        if proxy.hostname and url.scheme == "https":
            address = f"{url.hostname}:{url.port or 443}"
            writer.write(f"CONNECT {address} HTTP/1.1\r\nHost: {address}\r\n\r\n".encode())
            response = await reader.readuntil(b"\r\n\r\n")
            if response.split()[1:2] != [b"200"]:
                raise ValueError(f"the proxy answered {response.splitlines()[0]!r}")
            await writer.start_tls(tls, server_hostname=url.hostname)
        yield reader, writer
    finally:
        writer.close()


async def _read(connection: h11.Connection, reader: asyncio.StreamReader) -> Page:
    status = 0
    headers = {}
    body = b""
    while True:
        event = connection.next_event()
        if event is h11.NEED_DATA:
            connection.receive_data(await reader.read(_READ_BYTES))
        elif isinstance(event, h11.Response):
            status = event.status_code
            headers = {name.decode(): value.decode("latin-1") for name, value in event.headers}
        elif isinstance(event, h11.Data):
            body += event.data
            if len(body) > MAX_BODY_BYTES:
                raise ValueError("the answer is too long")
        elif isinstance(event, h11.EndOfMessage):
            return Page(status, headers, body)
        elif isinstance(event, h11.ConnectionClosed):
            raise EOFError("the server hung up")

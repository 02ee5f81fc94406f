"""Relays connections that do not speak gRPC between a worker and the main process.

Each has a connection of its own to a unix socket that only this server's user can reach. A first
line gives the client's address and whether it came through TLS. A request on HTTP/2 may share its
connection with gRPC calls, so it is repeated in HTTP/1.1 on such a connection.
"""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from typing import TYPE_CHECKING, cast

import h11

from pykvd.api.gateway.errors import refusal
from pykvd.common.cycles import drop_traceback
from pykvd.common.open_files import may_keep
from pykvd.common.tasks import Tasks
from pykvd.net.http import HttpLimits, HttpServer
from pykvd.net.transport.cutoffs import Cutoffs, Limit
from pykvd.net.transport.server import DRAIN_POLL_S
from pykvd.net.transport.splice import SplicedSocket

if TYPE_CHECKING:
    from pykvd.net.http import Exchange
    from pykvd.net.http.connection import HttpConnection
    from pykvd.net.transport import Http

_BUFFER_BYTES = 256 << 10
#: Headers that each hop sets for itself.
_OF_THE_HOP = frozenset({"connection", "date", "expect", "transfer-encoding"})


class HttpRelay:
    """The HTTP handler of a worker's listener (`net.transport.Http`)."""

    def __init__(self, path: str, max_body_bytes: int) -> None:
        self._path = path
        limits = HttpLimits(max_body_bytes=max_body_bytes, high_water=_BUFFER_BYTES)
        self.open_stream = HttpServer(self._serve, refusal, limits).open_stream
        self._clients: set[SplicedSocket] = set()
        self._tasks = Tasks()

    @property
    def connections(self) -> int:
        """The number of relayed connections."""
        return len(self._clients)

    def make_protocol(self, peer: str) -> asyncio.Protocol:
        """Create the protocol that splices a client's socket to the main process."""
        return SplicedSocket(lambda client: self._relay(client, peer), self._clients.discard)

    async def drain(self, seconds: float) -> None:
        """Wait until the main process has ended the connections, and their responses are sent."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not all(each.has_delivered_all for each in self._clients):  # noqa: ASYNC110
                    await asyncio.sleep(DRAIN_POLL_S)

    def _relay(self, client: SplicedSocket, peer: str) -> None:
        client.transport.set_write_buffer_limits(high=_BUFFER_BYTES)
        self._clients.add(client)
        self._tasks.start(self._connect(client, peer))

    async def _connect(self, client: SplicedSocket, peer: str) -> None:
        """Splice the client's socket with a new one to the main process."""
        secure = client.transport.get_extra_info("ssl_object") is not None
        server = SplicedSocket()
        try:
            await asyncio.get_running_loop().create_unix_connection(lambda: server, self._path)
            server.transport.set_write_buffer_limits(high=_BUFFER_BYTES)
            server.transport.write(_first_line(secure, peer))
            client.splice(server)
        except OSError:
            client.transport.abort()

    def _serve(self, exchange: Exchange) -> None:
        exchange.on_gone = self._tasks.start(self._forward(exchange)).cancel

    async def _forward(self, exchange: Exchange) -> None:
        """Forward a request on HTTP/2 to the main process, and pass its response back."""
        try:
            reader, writer = await asyncio.open_unix_connection(self._path)
            with closing(writer):
                if not may_keep(writer.transport, len(self._tasks)):
                    exchange.respond(refusal(503, "too many open files", None))
                    return
                writer.write(_first_line(exchange.secure, exchange.peer))
                await _resend(exchange, reader, writer)
        except h11.LocalProtocolError:
            exchange.respond(refusal(400, "malformed HTTP request", None))
        except (OSError, h11.RemoteProtocolError) as error:
            # Break a reference cycle: a frame of h11, or the stream reader, holds the error.
            drop_traceback(error)
            exchange.abort()
        finally:
            exchange.on_gone = None


def _first_line(secure: bool, peer: str) -> bytes:
    return f"{int(secure)} {peer}\n".encode()


async def _resend(
    exchange: Exchange, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Send a request in HTTP/1.1, and pass its response on as fast as the client reads."""
    head = exchange.head
    http = h11.Connection(h11.CLIENT)
    writable = asyncio.Event()
    fields = {"host": "", **head.headers, "content-length": str(len(exchange.body))}
    headers = [(n.encode(), v.encode("latin-1")) for n, v in fields.items() if n not in _OF_THE_HOP]
    method = head.method.encode("latin-1")
    target = head.target.encode("latin-1")
    writer.write(http.send(h11.Request(method=method, target=target, headers=headers)))
    writer.write(exchange.body)
    exchange.on_writable = writable.set
    while not isinstance(event := http.next_event(), h11.EndOfMessage):
        if isinstance(event, h11.Response):
            named = ((name.decode(), value.decode("latin-1")) for name, value in event.headers)
            exchange.begin(event.status_code, tuple(f for f in named if f[0] not in _OF_THE_HOP))
        elif isinstance(event, h11.Data):
            exchange.write(bytes(event.data))
        elif exchange.congested:
            writable.clear()
            await writable.wait()
        else:
            http.receive_data(await reader.read(_BUFFER_BYTES))
    exchange.end()


class RelayedConnection(asyncio.Protocol):
    """A connection from a worker, which the main process hands to its HTTP server."""

    def __init__(self, http: Http, cutoffs: Cutoffs) -> None:
        self._http = http
        self._cutoffs = cutoffs
        self._line = b""
        self._transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport, and wait for the line that identifies the client."""
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        """Hand the socket to the HTTP server once the first line has identified the client."""
        self._line += data
        line, end, rest = self._line.partition(b"\n")
        if not end:
            return
        secure, _, peer = line.decode().partition(" ")
        if not may_keep(self._transport, self._http.connections):
            self._cutoffs.note(peer, Limit.CONNECTIONS, "refused a connection: too many open files")
            self._transport.abort()
            return
        successor = cast("HttpConnection", self._http.make_protocol(peer))
        self._transport.set_protocol(successor)
        successor.connection_made(self._transport)
        successor.secure = secure == "1"
        if rest:
            successor.data_received(rest)

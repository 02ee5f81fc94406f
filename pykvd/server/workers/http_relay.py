"""Relays connections that do not speak gRPC between a worker and the main process.

Each has a connection of its own to a unix socket that only this server's user can reach. A first
line gives the client's address and whether it came through TLS. Requests on HTTP/2 share a
connection with others, so their clients are asked to use HTTP/1.1 (RFC 9113 7, HTTP_1_1_REQUIRED).
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, cast

from pykvd.common.open_files import may_keep
from pykvd.net.transport.cutoffs import Cutoffs, Limit
from pykvd.net.transport.frames import ErrorCode
from pykvd.net.transport.splice import SplicedSocket
from pykvd.net.transport.stream import Http2Stream

if TYPE_CHECKING:
    from pykvd.net.http.connection import HttpConnection
    from pykvd.net.transport import Http
    from pykvd.net.transport.connection import ServerConnection
    from pykvd.net.transport.request import RequestHead

_BUFFER_BYTES = 256 << 10


class HttpRelay:
    """The HTTP handler of a worker's listener (`net.transport.Http`)."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._clients: set[SplicedSocket] = set()
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def connections(self) -> int:
        """The number of relayed connections."""
        return len(self._clients)

    def make_protocol(self, peer: str) -> asyncio.Protocol:
        """The protocol of a client's socket."""
        return SplicedSocket(lambda client: self._relay(client, peer), self._clients.discard)

    def open_stream(self, head: RequestHead) -> None:
        """Ask the client to repeat an HTTP/2 request over HTTP/1.1."""
        head.open, head.target = _Elsewhere, None

    def _relay(self, client: SplicedSocket, peer: str) -> None:
        client.transport.set_write_buffer_limits(high=_BUFFER_BYTES)
        self._clients.add(client)
        task = asyncio.get_running_loop().create_task(self._connect(client, peer))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _connect(self, client: SplicedSocket, peer: str) -> None:
        """Splice the client's socket with a new one to the main process."""
        secure = client.transport.get_extra_info("ssl_object") is not None
        server = SplicedSocket()
        try:
            await asyncio.get_running_loop().create_unix_connection(lambda: server, self._path)
            server.transport.set_write_buffer_limits(high=_BUFFER_BYTES)
            server.transport.write(f"{int(secure)} {peer}\n".encode())
            client.splice(server)
        except OSError:
            client.transport.abort()


class _Elsewhere(Http2Stream):
    """An HTTP/2 request that is refused with HTTP_1_1_REQUIRED."""

    __slots__ = ()

    def __init__(
        self, connection: ServerConnection, stream_id: int, _head: RequestHead, _timeout: str | None
    ) -> None:
        super().__init__(connection, stream_id)
        connection.reset_stream(self, ErrorCode.HTTP_1_1_REQUIRED)


class RelayedConnection(asyncio.Protocol):
    """A connection from a worker, which the main process hands to its HTTP server."""

    def __init__(self, http: Http, cutoffs: Cutoffs) -> None:
        self._http = http
        self._cutoffs = cutoffs
        self._line = b""
        self._transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Wait for the first line."""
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

"""One socket to one peer: how it is dialled, used and closed."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Self

from pykvd.common import memory
from pykvd.common.cycles import drop_traceback
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.hints import AFTER_HANDSHAKE
from pykvd.common.logs import get_logger
from pykvd.common.sockets.dialling import dial
from pykvd.common.sockets.resolving import LOOKUP_S
from pykvd.common.status import DEADLINE
from pykvd.config.urls import URL
from pykvd.net.tls import Dialler, TlsError
from pykvd.net.tls.layer import TlsLayer
from pykvd.net.transport.client_call import timeout_text
from pykvd.net.transport.client_connection import ClientConnection
from pykvd.net.transport.client_driver import ClientDriver
from pykvd.net.transport.frames import ErrorCode
from pykvd.net.transport.keepalive import KeepAlive

if TYPE_CHECKING:
    from collections.abc import Iterable

    from pykvd.cluster.peer.limits import PeerLimits
    from pykvd.net.tls import TlsClient
    from pykvd.net.transport.client_call import Call

LOST = "connection to the peer was lost"
CLOSED = "connection closed"

_log = get_logger("peer")


class PeerChannel(ClientDriver):
    """An outgoing HTTP/2 connection to a peer, made by `connect` on the running event loop."""

    def __init__(self, limits: PeerLimits, address: URL) -> None:
        authority = "localhost" if address.is_unix else address.authority
        connection = ClientConnection(authority, secure=address.is_secure, limits=limits.client())
        super().__init__(
            connection,
            KeepAlive(limits.listener()),
            pause=min(limits.keepalive_interval, limits.keepalive_timeout) / 4,
            clock=asyncio.get_running_loop().time,
            silent="peer does not answer",
            explain_loss=partial(_why_lost, address, connection),
        )
        self._close_timeout = limits.close_timeout
        self._cut: asyncio.TimerHandle | None = None

    @classmethod
    async def connect(
        cls,
        url: str,
        limits: PeerLimits,
        tls: TlsClient | None = None,
        server_name: str = "",
        lookup_s: float = LOOKUP_S,
    ) -> Self:
        """Connect to a peer URL; the certificate must be for `server_name`, or else the URL's host.

        Raises:
            ValueError: the URL is invalid, or needs TLS and there is no `tls`.
            OSError: no address within `lookup_s`, then no answer within `connect_timeout`, or the
                wrong server (TlsError).

        """
        address = URL.parse(url)
        place = address.socket_path if address.is_unix else (address.host, address.port or 0)
        channel = cls(limits, address)
        if not address.is_secure:
            async with dial(channel, place, limits.connect_timeout, lookup_s):
                return channel
        if tls is None:
            raise ValueError(f"peer URL {url} needs TLS, which is not configured")
        dialler = Dialler(tls, server_name or ("localhost" if address.is_unix else address.host))
        layer = TlsLayer(dialler)
        async with dial(layer, place, limits.connect_timeout, lookup_s):
            await dialler.handshake(layer, channel)
        return channel

    def open(self, path: str, metadata: Iterable[tuple[str, str]], timeout: str = "") -> Call:
        """Start a gRPC call to the peer; the caller must set the call's `changed` at once.

        Raises RpcError UNAVAILABLE on a lost connection.
        """
        if self.lost:
            raise RpcError(Code.UNAVAILABLE, LOST)
        return self.start(path, tuple(metadata), timeout)

    def send_now(self, call: Call, message: bytes) -> None:
        """Send one message of a call without waiting for the end of the loop iteration."""
        self._connection.send(call, message)
        self.flush()

    async def unary(
        self, path: str, metadata: Iterable[tuple[str, str]], message: bytes, limit: float
    ) -> bytes:
        """Make a unary call that may take `limit` seconds. Raises RpcError."""
        call = self.open(path, metadata, timeout_text(limit))
        self.send(call, message, last=True)
        over = self.loop.create_future()

        def changed() -> None:
            if call.code is not None and not over.done():
                over.set_result(None)

        call.changed = changed
        try:
            async with asyncio.timeout(limit):
                await over
        except TimeoutError as error:
            # Drop the TimeoutError's traceback, which refers to this task and would keep it alive
            # in a reference cycle.
            drop_traceback(error)
            raise RpcError(Code.DEADLINE_EXCEEDED, DEADLINE) from None
        finally:
            self.cancel(call)
        if call.code or not call.messages:
            raise RpcError(call.code or Code.INTERNAL, call.text or "no reply")
        return call.messages[0]

    def close(self) -> None:
        """End all streams, and close the socket once all is written; `gone` then completes."""
        self._connection.terminate(ErrorCode.NO_ERROR, CLOSED, CLOSED)
        self.flush()
        if self._cut is None and not self.gone.done():
            # Abort the socket after a timeout, so as not to wait for ever for a peer that reads
            # nothing.
            self._cut = self.loop.call_later(self._close_timeout, self._transport.abort)

    async def wait_closed(self) -> None:
        """Close the connection, and wait until its socket is closed."""
        self.close()
        await asyncio.wait([self.gone])

    def _receive(self, data: bytes) -> None:
        try:
            super()._receive(data)
        except Exception:  # noqa: BLE001 - `explain` logs it
            text = memory.explain(_log, "internal error on a peer connection")
            self._connection.terminate(ErrorCode.INTERNAL_ERROR, text, text)
        if self._connection.lost:
            # The peer is closing the connection. End this side's streams now, rather than when the
            # socket closes.
            self._connection.close(self._connection.lost)

    def _may_ping(self) -> bool:
        """Allow keepalive pings even without open calls, which the peer listener accepts."""
        return True

    # The methods below implement asyncio.Protocol.

    def pause_writing(self) -> None:
        """Stop writing: the socket's buffer is full."""
        self._connection.set_writable(writable=False)

    def resume_writing(self) -> None:
        """Resume writing: the socket's buffer has room."""
        self._connection.set_writable(writable=True)
        self._flush_soon()

    def connection_lost(self, exc: Exception | None) -> None:
        """End all streams of the connection, because its socket has closed."""
        if self._cut is not None:
            self._cut.cancel()
        super().connection_lost(exc)


def _why_lost(address: URL, connection: ClientConnection, error: Exception | None) -> str:
    if address.is_secure and not (connection.greeted or isinstance(error, TlsError)):
        return f"{LOST} {AFTER_HANDSHAKE}"
    return f"{LOST}: {error}" if error else LOST

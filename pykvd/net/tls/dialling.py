"""The client side of handshakes: one connection, for which its caller waits."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from pykvd.net.tls.errors import TlsError, reason
from pykvd.net.tls.layer import TlsLayer

if TYPE_CHECKING:
    from pykvd.net.tls.endpoints import TlsClient


class Dialler:
    """Runs one handshake. Connect with the protocol `layer`, then await `handshake`."""

    def __init__(self, tls: TlsClient, hostname: str) -> None:
        """The certificate must be valid for `hostname`, unless `tls` has another name."""
        self.layer = TlsLayer(self)
        self._tls = tls
        self._hostname = tls.settings.server_name or hostname
        self._done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def handshake(self, protocol: asyncio.Protocol) -> None:
        """Wait for the handshake and attach `protocol`; raises TlsError if it fails.

        If the caller is cancelled, the connection is dropped.
        """
        try:
            await self._done
        except BaseException:
            self.layer.abort()
            raise
        if self.layer.gone:
            raise TlsError("tls: handshake failed: EOF")
        self.layer.attach(protocol)

    # Handshaker.

    def connected(self, layer: TlsLayer) -> None:
        """Start the handshake on the connected socket."""
        try:
            layer.wrap(self._tls.context(), server_side=False, hostname=self._hostname)
            layer.step()
        except TlsError as error:
            self._fail(error)

    def readable(self, layer: TlsLayer) -> None:
        """Continue the handshake."""
        if self._done.done():
            return
        try:
            if layer.step():
                layer.certificate = self._tls.check(layer.ssl_object)
                self._done.set_result(None)
        except TlsError as error:
            self._fail(error)

    def lost(self, layer: TlsLayer, error: Exception | None) -> None:
        """Fail the handshake: the server closed the connection."""
        del layer
        text = reason(error) if error else "EOF"
        self._fail(TlsError(f"tls: handshake failed: {text}"))

    def _fail(self, error: TlsError) -> None:
        if not self._done.done():
            self._done.set_exception(error)
            self._done.exception()  # the caller may have given up already

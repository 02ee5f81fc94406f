"""The server side of TLS handshakes, limited in number, time and work per loop iteration."""

from __future__ import annotations

import asyncio
from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING

from pykvd.common.logs import get_logger
from pykvd.net.tls.addresses import check_names
from pykvd.net.tls.errors import TlsError, reason
from pykvd.net.tls.layer import TlsLayer

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.net.tls.certificate import PeerCertificate
    from pykvd.net.tls.endpoints import TlsServer

STEPS_PER_ITERATION = 4
"""Handshake steps in one loop iteration.

Each may take a millisecond for a signature, during which established connections wait.
"""
LOGGED_A_SECOND = 20
"""Rejections logged per second; further ones are only counted."""
EOF = "EOF"

_log = get_logger("tls")


@dataclass(slots=True)
class _PendingHandshake:
    """A handshake in progress."""

    deadline: float
    step: Callable[[], None]
    queued: bool = False
    look_up: asyncio.Task[None] | None = None


class Handshakes:
    """The handshakes in progress at a server, on all its listeners.

    Above the limit the oldest handshake is dropped. Real ones take milliseconds, so a flood of
    stalled handshakes drops only stalled ones.
    """

    def __init__(
        self, limit: int, timeout: float, may_keep: Callable[[TlsLayer, int], bool]
    ) -> None:
        """Allow `limit` handshakes at a time, each for `timeout` seconds after its connect."""
        self._may_keep = may_keep
        self._limit = limit
        self._timeout = timeout
        self._open: dict[TlsLayer, _PendingHandshake] = {}
        self._dropped: set[TlsLayer] = set()
        self._gone = asyncio.Event()
        self._queue: deque[TlsLayer] = deque()
        self._timer: asyncio.TimerHandle | None = None
        self._closed = False
        #: Called for each handshake that is dropped because of the limit or the timeout. The gRPC
        #: `Server` assigns it, to count these handshakes.
        self.exceeded: Callable[[], None] = lambda: None

    def begin(self, layer: TlsLayer, step: Callable[[], None]) -> None:
        """Add a connection; `step` continues its handshake."""
        if self._closed:
            self._end(layer, "server stopped")
            return
        if len(self._open) >= self._limit:
            self._end(next(iter(self._open)), "too many TLS handshakes at a time")
        if not self._may_keep(layer, len(self._open)):
            self._end(layer, "too many open files")
            return
        loop = asyncio.get_running_loop()
        self._open[layer] = _PendingHandshake(loop.time() + self._timeout, step)
        if self._timer is None:
            self._timer = loop.call_later(self._timeout, self._expire)

    def queue(self, layer: TlsLayer) -> None:
        """Queue a connection whose TLS handshake has new input to process."""
        entry = self._open.get(layer)
        if entry is None or entry.queued or entry.look_up:
            return
        entry.queued = True
        if not self._queue:
            asyncio.get_running_loop().call_soon(self._work)
        self._queue.append(layer)

    def wait_for(self, layer: TlsLayer, task: asyncio.Task[None]) -> None:
        """Record the task that checks the connection; it is cancelled when the handshake ends."""
        self._open[layer].look_up = task

    def done(self, layer: TlsLayer) -> None:
        """Remove a connection whose handshake has ended."""
        entry = self._open.pop(layer, None)
        if entry is not None and entry.look_up is not None:
            entry.look_up.cancel()

    def lost(self, layer: TlsLayer) -> None:
        """Remove a connection that was closed during its handshake."""
        self.done(layer)
        self._dropped.discard(layer)
        if not self._dropped:
            self._gone.set()

    def close(self) -> None:
        """Drop all handshakes in progress, and all new connections."""
        self._closed = True
        for layer in list(self._open):
            self._end(layer, "server stopped")
        if self._timer is not None:
            self._timer.cancel()

    async def wait_closed(self) -> None:
        """Wait, after `close`, until all sockets are closed."""
        if self._dropped:
            self._gone.clear()
            await self._gone.wait()

    def _work(self) -> None:
        batch = [self._queue.popleft() for _ in range(min(STEPS_PER_ITERATION, len(self._queue)))]
        if self._queue:
            asyncio.get_running_loop().call_soon(self._work)
        for layer in batch:
            entry = self._open.get(layer)
            if entry is not None:
                entry.queued = False
                entry.step()

    def _expire(self) -> None:
        """Drop timed-out handshakes; the oldest come first, as all have the same timeout."""
        self._timer = None
        loop = asyncio.get_running_loop()
        now = loop.time()
        for layer, entry in list(self._open.items()):
            if entry.deadline > now:
                self._timer = loop.call_at(entry.deadline, self._expire)
                return
            self._end(layer, "i/o timeout")

    def _end(self, layer: TlsLayer, why: str) -> None:
        self.done(layer)
        self._dropped.add(layer)
        if not self._closed:
            self.exceeded()
        layer.drop(TlsError(why))


class Acceptor:
    """Runs the TLS handshakes of one listener. Pass `make` to `create_server` as the factory."""

    def __init__(
        self,
        tls: TlsServer,
        make_protocol: Callable[[], asyncio.Protocol],
        handshakes: Handshakes,
        on_certificate: Callable[[str, float, bytes], Callable[[], None]],
    ) -> None:
        """Accept TLS with `tls`; `make_protocol` makes the protocol of each accepted connection.

        `on_certificate` gets a client's name, its expiry and the DER of the CA that was trusted,
        and returns what to call when the client is gone.
        """
        self._on_certificate = on_certificate
        self._tls = tls
        self._make_protocol = make_protocol
        self._handshakes = handshakes
        self._journal = _RejectionLog(f"rejected connection on {tls.kind} endpoint")

    def make(self) -> TlsLayer:
        """The protocol for a new socket."""
        return TlsLayer(self)

    # The `Handshaker` methods, which a connection's `TlsLayer` calls.

    def connected(self, layer: TlsLayer) -> None:
        """Start the handshake of a new socket."""
        self._handshakes.begin(layer, lambda: self._step(layer))
        try:
            layer.wrap(self._tls.context(), server_side=True)
        except TlsError as error:
            self._refuse(layer, error)

    def readable(self, layer: TlsLayer) -> None:
        """Queue this TLS handshake to continue, taking turns with the other handshakes."""
        self._handshakes.queue(layer)

    def lost(self, layer: TlsLayer, error: Exception | None) -> None:
        """Forget a TLS handshake whose client has left or timed out, as a port check does."""
        self._handshakes.lost(layer)
        if not layer.refused:
            self._journal.note(layer, reason(error) if error else EOF)

    def _step(self, layer: TlsLayer) -> None:
        try:
            if not layer.step():
                return
            certificate = layer.certificate = self._tls.check(layer.ssl_object)
            self._tls.close_when_revoked(layer)
            address = str(layer.peername[0]) if isinstance(layer.peername, tuple) else ""
            names = self._tls.names_to_look_up(certificate, address)
        except TlsError as error:
            self._refuse(layer, error)
            return
        if names:
            layer.pause_reading()
            task = asyncio.get_running_loop().create_task(self._look_up(layer, names, address))
            self._handshakes.wait_for(layer, task)
        else:
            self._let_in(layer, certificate)

    async def _look_up(self, layer: TlsLayer, names: tuple[str, ...], address: str) -> None:
        try:
            await check_names(names, address)
        except TlsError as error:
            self._refuse(layer, error)
        else:
            layer.resume_reading()
            self._let_in(layer, layer.certificate)

    def _let_in(self, layer: TlsLayer, certificate: PeerCertificate | None) -> None:
        self._handshakes.done(layer)
        if certificate is not None and self._tls.settings.client_cert_auth:
            layer.common_name = certificate.common_name
        if certificate is not None and not layer.gone:
            on_close = self._on_certificate(
                certificate.common_name, certificate.expires, certificate.chain[-1]
            )
            layer.on_close.append(on_close)
        layer.attach(self._make_protocol())

    def _refuse(self, layer: TlsLayer, error: TlsError) -> None:
        self._journal.note(layer, str(error))
        layer.refuse()


class _RejectionLog:
    """Logs rejected handshakes, with a rate limit."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._second = 0
        self._count = 0
        self._suppressed = 0

    def note(self, layer: TlsLayer, error: str) -> None:
        """Log one rejected connection, in the words of etcd's log."""
        second = int(asyncio.get_running_loop().time())
        if second != self._second:
            self._second = second
            self._count = 0
        self._count += 1
        if self._count > LOGGED_A_SECOND:
            self._suppressed += 1
            return
        fields: dict[str, object] = {"remote_addr": layer.remote_address}
        if layer.certificate is not None:
            fields["ip_addresses"] = layer.certificate.ip_addresses
            fields["dns_names"] = layer.certificate.dns_names
        if self._suppressed:
            fields["not_logged_before"], self._suppressed = self._suppressed, 0
        write = _log.debug if error == EOF else _log.warn
        write(self._text, **fields, error=error)

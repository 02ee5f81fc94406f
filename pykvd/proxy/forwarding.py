"""Forwards TCP connections to the members of a cluster, unchanged."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, cast

from pykvd.config.values import format_duration
from pykvd.listening import if_available, other_wildcard
from pykvd.logs import get_logger

if TYPE_CHECKING:
    from collections.abc import Coroutine, Iterable

#: Seconds that an endpoint may take to accept a connection.
DIAL_TIMEOUT = 5.0

_log = get_logger("proxy")


@dataclass(slots=True, eq=False)
class Remote:
    """An endpoint; an inactive one did not accept a connection."""

    host: str
    port: int
    active: bool = True

    @property
    def address(self) -> str:
        """The endpoint as `host:port`."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Forwarder:
    """Spreads connections over the endpoints in turn, and regularly retries failed ones.

    `retry_delay` is the time between two attempts, in seconds.
    """

    def __init__(self, endpoints: Iterable[tuple[str, int]], retry_delay: float = 60.0) -> None:
        self._remotes = [Remote(host, port) for host, port in endpoints]
        self._retry_delay = retry_delay
        self._next = 0
        self._servers: list[asyncio.Server] = []
        self._ends: set[_End] = set()
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def endpoints(self) -> list[str]:
        """All endpoints."""
        return [remote.address for remote in self._remotes]

    def replace(self, endpoints: Iterable[tuple[str, int]]) -> None:
        """Use these endpoints for new connections."""
        known = {(each.host, each.port): each for each in self._remotes}
        self._remotes = [known.get(each) or Remote(*each) for each in endpoints]

    async def listen(self, host: str, port: int) -> int:
        """Accept connections; returns the port. Raises OSError."""
        if not self._tasks:
            self._run(self._monitor())
        loop = asyncio.get_running_loop()
        server = await loop.create_server(lambda: _End(self), host or None, port)
        self._servers.append(server)
        port = int(server.sockets[0].getsockname()[1])
        if other := other_wildcard(host, port):
            with if_available(other, port):
                self._servers.append(await loop.create_server(lambda: _End(self), other, port))
        return port

    async def close(self) -> None:
        """Stop listening and cut all connections."""
        for server in self._servers:
            server.close()
        for task in self._tasks:
            task.cancel()
        for end in list(self._ends):
            end.transport.abort()
        for server in self._servers:
            await server.wait_closed()

    def _run(self, work: Coroutine[object, object, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    # For the connections

    def connected(self, client: _End) -> None:
        """Find an endpoint for a new client."""
        self._ends.add(client)
        self._run(self._serve(client))

    def forget(self, end: _End) -> None:
        """Forget a closed connection."""
        self._ends.discard(end)

    async def _serve(self, client: _End) -> None:
        for remote in self._in_turn():
            if client.transport.is_closing():
                return
            try:
                server = await self._dial(remote)
            except OSError as error:  # also TimeoutError
                self._deactivate(remote, error)
                continue
            remote.active = True
            self._ends.add(server)
            if client.transport.is_closing():
                server.transport.close()
                return
            server.join(client)
            client.join(server)
            return
        client.transport.abort()

    def _in_turn(self) -> list[Remote]:
        """All endpoints, beginning with the next one; inactive ones come last."""
        count = len(self._remotes)
        first, self._next = self._next, (self._next + 1) % max(1, count)
        order = [self._remotes[(first + step) % count] for step in range(count)]
        return sorted(order, key=lambda remote: not remote.active)

    async def _dial(self, remote: Remote) -> _End:
        async with asyncio.timeout(DIAL_TIMEOUT):
            loop = asyncio.get_running_loop()
            _, end = await loop.create_connection(lambda: _End(None), remote.host, remote.port)
        end.owner = self
        return end

    def _deactivate(self, remote: Remote, error: OSError) -> None:
        if remote.active:
            remote.active = False
            _log.warn(
                "deactivated endpoint",
                address=remote.address,
                interval=format_duration(self._retry_delay),
                error=str(error) or "timeout",
            )

    async def _monitor(self) -> None:
        """Try inactive endpoints again."""
        while True:
            await asyncio.sleep(self._retry_delay)
            for remote in [each for each in self._remotes if not each.active]:
                try:
                    (await self._dial(remote)).transport.close()
                except OSError as error:
                    _log.warn(
                        "failed to activate endpoint (stay inactive for another interval)",
                        address=remote.address,
                        interval=format_duration(self._retry_delay),
                        error=str(error) or "timeout",
                    )
                else:
                    remote.active = True
                    _log.info("activated", address=remote.address)


class _End(asyncio.Protocol):
    """One of the two sockets of a forwarded connection."""

    transport: asyncio.Transport

    def __init__(self, forwarder: Forwarder | None) -> None:
        """`forwarder` is given for a client, who still needs an endpoint."""
        self._forwarder = forwarder
        self.owner = forwarder
        self.other: _End | None = None
        #: Bytes received before the other side was connected.
        self._early: list[bytes] = []
        self.has_ended = False

    def join(self, other: _End) -> None:
        """Connect the other side, and forward the bytes received so far."""
        self.other = other
        for data in self._early:
            other.transport.write(data)
        if self._early:
            self._early.clear()
            self.transport.resume_reading()
        if self.has_ended:
            other.transport.write_eof()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Take the socket."""
        self.transport = cast("asyncio.Transport", transport)
        if self._forwarder:
            self._forwarder.connected(self)

    def data_received(self, data: bytes) -> None:
        """Forward bytes."""
        if self.other:
            self.other.transport.write(data)
        else:
            self._early.append(data)
            self.transport.pause_reading()

    def eof_received(self) -> bool:
        """Forward the end of this direction; the other one stays open."""
        self.has_ended = True
        if self.other:
            with suppress(OSError, RuntimeError):  # it has ended as well
                self.other.transport.write_eof()
            if self.other.has_ended:
                self.transport.close()
        return True

    def pause_writing(self) -> None:
        """Stop reading from the other side: this one takes data too slowly."""
        if self.other:
            self.other.transport.pause_reading()

    def resume_writing(self) -> None:
        """Read from the other side again."""
        if self.other and not self.other.transport.is_closing():
            self.other.transport.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        """End the other side too."""
        del exc
        if self.owner:
            self.owner.forget(self)
        if self.other:
            self.other.transport.close()

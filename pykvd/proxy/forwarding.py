"""Forwards TCP connections to the members of a cluster, unchanged."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import TYPE_CHECKING

from pykvd.common.clocks import Duration, in_seconds
from pykvd.common.logs import get_logger
from pykvd.common.sockets.dialling import dial
from pykvd.common.sockets.hostport import join_host_port
from pykvd.common.tasks import Tasks
from pykvd.config.values import format_duration
from pykvd.net.listening import accept, bind, bindable, if_available, other_wildcard
from pykvd.net.transport.splice import SplicedSocket

if TYPE_CHECKING:
    from collections.abc import Iterable

#: Seconds that an endpoint may take to accept a connection.
DIAL_TIMEOUT = 5.0

_log = get_logger("proxy")


@dataclass(slots=True, eq=False)
class Remote:
    """An endpoint to forward to; it is inactive after it has failed to accept a connection."""

    host: str
    port: int
    active: bool = True

    @property
    def address(self) -> str:
        """The endpoint as `host:port`."""
        return join_host_port(self.host, self.port)


class Forwarder:
    """Spreads connections over the endpoints in turn, and regularly retries failed ones.

    `retry_delay` is the time between two attempts, in seconds.
    """

    def __init__(self, endpoints: Iterable[tuple[str, int]], retry_delay: Duration = 60.0) -> None:
        self._remotes = [Remote(host, port) for host, port in endpoints]
        self._retry_delay = in_seconds(retry_delay)
        self._next = 0
        self._servers: list[asyncio.Server] = []
        self._sockets: set[SplicedSocket] = set()
        self._tasks = Tasks()

    def __repr__(self) -> str:
        return f"<Forwarder to {','.join(self.endpoints)}>"

    @property
    def endpoints(self) -> list[str]:
        """The `host:port` of all endpoints, also of inactive ones."""
        return [remote.address for remote in self._remotes]

    def replace(self, endpoints: Iterable[tuple[str, int]]) -> None:
        """Use these endpoints for new connections."""
        known = {(each.host, each.port): each for each in self._remotes}
        self._remotes = [known.get(each) or Remote(*each) for each in endpoints]

    async def listen(self, host: str, port: int) -> int:
        """Accept connections; returns the port. Raises OSError."""
        if not self._tasks:
            self._tasks.start(self._monitor())
        _, port = await accept(bind(bindable(host), port), self._accept, self._servers)
        if other := other_wildcard(host, port):
            with if_available(other, port):
                await accept(bind(other, port), self._accept, self._servers)
        return port

    async def close(self) -> None:
        """Stop listening and cut all connections."""
        for server in self._servers:
            server.close()
        self._tasks.cancel()
        for each in list(self._sockets):
            each.transport.abort()
        for server in self._servers:
            await server.wait_closed()

    def _accept(self) -> SplicedSocket:
        return SplicedSocket(self.connected, self.forget)

    def forget(self, end: SplicedSocket) -> None:
        """Stop tracking a socket that has closed."""
        self._sockets.discard(end)

    def connected(self, client: SplicedSocket) -> None:
        """Begin to connect a newly accepted client to one of the endpoints."""
        self._sockets.add(client)
        self._tasks.start(self._serve(client))

    async def _serve(self, client: SplicedSocket) -> None:
        for remote in self._in_turn():
            if client.transport.is_closing():
                return
            try:
                server = await self._dial(remote)
            except OSError as error:  # also TimeoutError
                self._deactivate(remote, error)
                continue
            remote.active = True
            client.splice(server)
            return
        client.transport.abort()

    def _in_turn(self) -> list[Remote]:
        """All endpoints in round-robin order for a new connection; inactive ones come last."""
        count = len(self._remotes)
        first, self._next = self._next, (self._next + 1) % max(1, count)
        order = [self._remotes[(first + step) % count] for step in range(count)]
        return sorted(order, key=lambda remote: not remote.active)

    async def _dial(self, remote: Remote) -> SplicedSocket:
        made = SplicedSocket(self._sockets.add, self.forget)
        async with dial(made, (remote.host, remote.port), DIAL_TIMEOUT):
            return made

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
        """Regularly try to connect to the inactive endpoints, and activate those that accept."""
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

"""The HTTP/1.1 pages of each listener: clients' ports, metrics ports, the peer port.

`servers` builds the HTTP servers. It and the modules that it needs are imported at the first HTTP
connection, because many embedded servers never get one and start sooner without them.
"""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import TYPE_CHECKING

from pykvd.api.v3.overview import EXAMINE
from pykvd.api.v3.survivor import is_survivor, survivor_methods, survivor_streams
from pykvd.common.logs import get_logger
from pykvd.config.sizes import message_bytes
from pykvd.net.listening import by_address
from pykvd.net.transport import Limits
from pykvd.net.transport import Server as Listener

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from pykvd.api.http.servers import HttpServers
    from pykvd.api.metrics import Metrics
    from pykvd.api.v2.store import V2Store
    from pykvd.api.v3.services import Services
    from pykvd.cluster.node.node import Node
    from pykvd.cluster.space.admission import Space
    from pykvd.config import Config
    from pykvd.config.urls import URL
    from pykvd.net.http import HttpServer
    from pykvd.net.transport.budget import MemoryBudget
    from pykvd.net.transport.request import RequestHead

    Listen = Callable[[Listener, list[URL]], Awaitable[object]]

#: A member that is still starting opens its client ports for probes after this many election
#: timeouts. It does not do so at once, because scripts assume that a member with an open port is
#: serving.
PROBE_DELAY_ELECTION_TIMEOUTS = 3

_log = get_logger("http")


class Endpoints:
    """The HTTP endpoints of one member.

    `clients` belongs to the client port, or, with --listen-client-http-urls, to ports of its own;
    `peers` to the peer port.
    """

    def __init__(
        self,
        node: Node,
        services: Services,
        config: Config,
        metrics: Metrics,
        budget: MemoryBudget,
    ) -> None:
        self._parts = node, services, config, metrics, budget
        self._servers: HttpServers | None = None
        self._listeners: list[Listener] = []
        self._closed = False
        self._serving = False
        self._standing_in: asyncio.Task[None] | None = None
        self._v2 = (
            make_v2_store(node, services.space)
            if config.enable_v2 or config.discovery_service
            else None
        )
        self.clients = LazyHttp(lambda: self._made().clients)
        self._metrics = LazyHttp(lambda: self._made().metrics)
        self.peers = LazyHttp(lambda: self._made().peers)
        node.peers.serve(EXAMINE, lambda _: self._made().doctor.report())

    def _made(self) -> HttpServers:
        if self._servers is None:
            # The HTTP servers are slow to import, so they are loaded at the first use.
            from pykvd.api.http.servers import HttpServers  # noqa: PLC0415

            self._servers = HttpServers(*self._parts, self._v2, lambda: self._serving)
            if self._closed:
                self._servers.refuse()
        return self._servers

    async def listen_early(self, listen: Listen) -> None:
        """Serve probes and metrics before the node has started, which needs a quorum."""
        _, _, config, _, _ = self._parts
        await self._listen(listen, config.listen_metrics_urls, self._metrics)
        self._standing_in = asyncio.create_task(self._stand_in(listen))

    async def _stand_in(self, listen: Listen) -> None:
        """Serve the client ports while the member is starting, until this task is cancelled.

        They offer probes and metrics, and for a restarted member without a majority also local
        reads.
        """
        node, _, config, _, _ = self._parts
        local = node.local
        urls = config.listen_client_urls
        http_urls = config.listen_client_http_urls
        await asyncio.sleep(PROBE_DELAY_ELECTION_TIMEOUTS * local.config.election_timeout)
        try:
            # Loop on `_standing_in` instead of relying on this task's cancellation alone: in Python
            # 3.11, draining a listener may swallow the cancellation.
            while self._standing_in:
                survives = is_survivor(local)
                async with (
                    self._stand_in_listener(listen, http_urls, grpc=False),
                    self._stand_in_listener(
                        listen, urls if survives or not http_urls else (), grpc=survives
                    ),
                ):
                    # Polling is acceptable here, because it happens only while the member starts.
                    while is_survivor(local) == survives:  # noqa: ASYNC110
                        await asyncio.sleep(local.config.heartbeat_interval)
        finally:
            await self._made().starting.close()

    @asynccontextmanager
    async def _stand_in_listener(
        self, listen: Listen, urls: tuple[URL, ...], *, grpc: bool
    ) -> AsyncIterator[None]:
        """Keep a temporary listener open on the client URLs while the member is starting.

        Without `grpc` it has no HTTP/2, so that clients keep to the members that serve.
        """
        node, services, config, _, budget = self._parts
        listener = Listener(
            unary=survivor_methods(services),
            streams=survivor_streams(services),
            limits=Limits(http2=grpc, max_message_bytes=message_bytes(config.max_request_bytes)),
            http=None if grpc and config.listen_client_http_urls else self._made().starting,
            budget=budget,
            scheduler=node.scheduler,
        )
        async with AsyncExitStack() as stack:
            stack.push_async_callback(listener.close)
            # Drain before closing: GOAWAY tells clients that their last writes were not processed,
            # which a cut connection would not.
            stack.push_async_callback(listener.drain, node.local.config.heartbeat_interval)
            for group in by_address(urls):
                # Skip a port that this temporary listener cannot open. The member reports the error
                # later in its start, when it opens the port for good.
                with suppress(OSError):
                    await listen(listener, group)
            yield

    async def _stop_standing_in(self) -> None:
        task, self._standing_in = self._standing_in, None
        if task:
            task.cancel()
            await asyncio.wait([task])

    async def start(self) -> None:
        """Close the listeners that served probes during start-up, and start any v2 API."""
        await self._stop_standing_in()
        self._serving = True
        if self._v2:
            self._v2.start()
            self._warn_of_v2()

    def _warn_of_v2(self) -> None:
        _, _, config, _, _ = self._parts
        if config.enable_v2 and config.discovery_service:
            _log.warn(
                "with --enable-v2 clients of the v2 and v3 APIs can list and change the discovery "
                "tokens unless auth stops them; `pykvd discovery` serves only discovery"
            )

    async def listen(self, listen: Listen) -> None:
        """Open the clients' ports for HTTP without gRPC."""
        _, _, config, _, _ = self._parts
        await self._listen(listen, config.listen_client_http_urls, self.clients)

    async def _listen(self, listen: Listen, urls: tuple[URL, ...], http: LazyHttp) -> None:
        listener = Listener(unary={}, streams={}, http=http, budget=self._parts[-1])
        self._listeners.append(listener)
        for group in by_address(urls):
            await listen(listener, group)
            for url in group:
                _log.info("serving HTTP only", address=url)

    async def drain(self, timeout: float) -> None:  # noqa: ASYNC109
        """Refuse new requests, and cut off those still running after `timeout` seconds."""
        draining = [listener.drain(timeout) for listener in self._listeners]
        if self._servers:
            draining.append(self._servers.clients.drain(timeout))
        await asyncio.gather(*draining)

    async def close(self) -> None:
        """Cut all remaining connections."""
        self._closed = True
        await self._stop_standing_in()
        if self._v2:
            self._v2.stop()
        for listener in self._listeners:
            await listener.close()
        if self._servers:
            await self._servers.close()


def make_v2_store(node: Node, space: Space) -> V2Store:
    """Build the store that serves the v2 API on `node`."""
    # The v2 API is imported only when needed, because few servers enable it.
    from pykvd.api.v2.store import V2Store  # noqa: PLC0415

    return V2Store(
        node.local,
        node.applier,
        node.writes.proposals,
        node.reads,
        node.peers,
        node.raft,
        node.hub,
        node.audit,
        node.timings,
        space,
    )


class LazyHttp:
    """An HTTP server that is made when it is first needed (`transport.Http`)."""

    def __init__(self, make: Callable[[], HttpServer]) -> None:
        self._make = make
        self._server: HttpServer | None = None

    @property
    def connections(self) -> int:
        """The number of open HTTP connections."""
        return self._server.connections if self._server else 0

    def make_protocol(self, peer: str) -> asyncio.Protocol:
        """Return the protocol for a new HTTP/1.1 connection, building the server if necessary."""
        return self._made().make_protocol(peer)

    def open_stream(self, head: RequestHead) -> None:
        """Serve an HTTP/2 request that is not gRPC, building the server if necessary."""
        self._made().open_stream(head)

    def _made(self) -> HttpServer:
        if self._server is None:
            self._server = self._make()
        return self._server

"""The HTTP pages of a gRPC proxy: health and metrics, its own and the cluster's."""

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING

from pykvd.api.metrics import certificates, logs
from pykvd.common.exposition import CONTENT_TYPE, counter, gauge, render
from pykvd.net.http import Application, Exchange, Handler, HttpServer, Response
from pykvd.net.http.client import WebError, fetch
from pykvd.net.http.message import TEXT, text_response
from pykvd.net.http.tasks import async_handler
from pykvd.proxy.upstream_tls import UpstreamTls

if TYPE_CHECKING:
    from collections.abc import Sequence

    from pykvd.net.http import Head
    from pykvd.net.tls import TlsServer
    from pykvd.proxy.grpc import GrpcProxy

#: Timeout of the read behind a health check, in seconds, as in etcd.
PROBE_TIMEOUT = 1.0
#: Seconds that a member may take to send its metrics.
METRICS_TIMEOUT = 5.0
#: At most this many requests for a member's metrics run at a time, because each takes a connection
#: at the member.
METRICS_AT_ONCE = 8


class ProxyPages:
    """The proxy's HTTP pages for health and metrics; set `proxy` before the first request."""

    def __init__(
        self, members: Sequence[str], tls: UpstreamTls | None, serving: TlsServer | None = None
    ) -> None:
        """Set up the proxy's health and metrics pages, for the cluster at the URLs `members`.

        `tls` is for connections to the members, and `serving` for those from clients.
        """
        self.proxy: GrpcProxy | None = None
        self._members = members
        self._tls = tls or UpstreamTls()
        self._tls_ends = [each for each in (tls, serving) if each]
        self._fetches = asyncio.Semaphore(METRICS_AT_ONCE)

    def server(self, *, profiles: bool = False) -> HttpServer:
        """An HTTP server for these pages; `profiles` adds `/debug/pprof/`."""
        health = async_handler(self._health)
        own = async_handler(self._metrics)
        routes: dict[str, Handler] = {
            "/health": health,
            "/proxy/health": health,
            "/metrics": async_handler(self._members_metrics),
            "/proxy/metrics": own,
        }
        if profiles:
            from pykvd.api.http.pprof import pprof_routes  # noqa: PLC0415 - few ask for it

            routes |= pprof_routes()
        return HttpServer(Application(routes), _refusal)

    async def _health(self, _exchange: Exchange) -> Response:
        assert self.proxy
        reason = await self.proxy.probe(PROBE_TIMEOUT)
        answer = {"health": "false" if reason else "true", "reason": reason}
        body = json.dumps(answer, separators=(",", ":"))
        if reason:
            return text_response(503, body + "\n")
        return Response(200, (("Content-Type", TEXT),), body.encode())

    async def _members_metrics(self, _exchange: Exchange) -> Response:
        """Serve /metrics with the metrics of the first member that can be reached."""
        failure = ""
        for url in self._members:
            try:
                async with self._fetches, asyncio.timeout(METRICS_TIMEOUT):
                    page = await fetch("GET", f"{url}/metrics", tls=self._tls.context)
                return Response(page.status, (("Content-Type", CONTENT_TYPE),), page.body)
            except (WebError, TimeoutError) as error:
                failure = str(error) or f"{url}: no answer in time"
        return text_response(502, f"no member of the cluster has sent its metrics: {failure}\n")

    async def _metrics(self, _exchange: Exchange) -> Response:
        assert self.proxy
        cache = self.proxy.cache
        watches = self.proxy.watches
        files = [file for end in self._tls_ends for file in end.loaded_files()]
        families = [
            gauge("etcd_grpc_proxy_cache_hits_total", "Ranges from the cache.", cache.hits),
            gauge("etcd_grpc_proxy_cache_misses_total", "Ranges not in the cache.", cache.misses),
            gauge("etcd_grpc_proxy_cache_keys_total", "Ranges in the cache.", len(cache)),
            counter(
                "etcd_grpc_proxy_events_coalescing_total",
                "Events sent to further clients that share a watch.",
                watches.coalesced,
            ),
            gauge(
                "etcd_grpc_proxy_watchers_coalescing_total",
                "Watches of clients that share one at a member.",
                watches.clients - watches.upstream_watches,
            ),
            *certificates.families(files, [self.proxy.listener.counters]),
            *logs.families(),
        ]
        return Response(200, (("Content-Type", CONTENT_TYPE),), render(families))


def _refusal(status: int, message: str, _head: Head | None) -> Response:
    return text_response(status, message + "\n")

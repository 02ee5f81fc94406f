"""Builds the HTTP servers of a member, with the handlers of all paths."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from pykvd.api.console.address import QUEUES, ROOT, missing_flags
from pykvd.api.console.files import console_routes, disabled_routes
from pykvd.api.gateway import Gateway
from pykvd.api.gateway.errors import refusal
from pykvd.api.http import about
from pykvd.api.http.about import get_only
from pykvd.api.http.checks import HealthChecks
from pykvd.api.http.doctor import Doctor
from pykvd.api.http.health import health_routes
from pykvd.api.http.pprof import pprof_routes
from pykvd.api.v2.discovery import DiscoveryService
from pykvd.api.v2.routes import v2_routes, without_v2
from pykvd.api.v3.access import Access
from pykvd.api.v3.hashing import hash_kv
from pykvd.common.etcd.errors import RpcError
from pykvd.config.sizes import json_bytes, message_bytes
from pykvd.net.http import Application, Exchange, Handler, HttpLimits, HttpServer, Response
from pykvd.net.http.hosts import Hosts
from pykvd.net.http.message import JSON, TEXT, method_not_allowed, text_response
from pykvd.net.http.origins import Origins
from pykvd.net.http.tasks import async_handler
from pykvd.net.transport.statistics import Counters

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.api.metrics import Metrics
    from pykvd.api.v2.store import V2Store
    from pykvd.api.v3.services import Services
    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.cluster.node.node import Node
    from pykvd.cluster.node.read.local_reads import LocalReads
    from pykvd.config import Config
    from pykvd.net.transport.budget import MemoryBudget
    from pykvd.store.apply.applier import Applier
    from pykvd.store.datadir.committer import Committer
    from pykvd.store.datadir.compaction_hashes import CompactionHashes
    from pykvd.store.membership import Member


class HttpServers:
    """Builds a member's HTTP servers: for clients, metrics-only ports and the peer port.

    `starting` replaces the clients' server while the member waits for its cluster.
    """

    def __init__(
        self,
        node: Node,
        services: Services,
        config: Config,
        metrics: Metrics,
        budget: MemoryBudget,
        v2: V2Store | None,
        serving: Callable[[], bool],
    ) -> None:
        self._gateway: Gateway | None = None
        local = node.local
        applier = node.applier
        reads = node.reads
        peers = node.peers
        checks = HealthChecks(
            local,
            applier,
            reads,
            peers,
            node.leader.leadership.disks,
            node.event_log,
            metrics.backups,
            serving,
        )
        warning = node.event_log.warning
        watching = health_routes(checks, metrics.health, warning)
        access = Access(applier, node.committer, node.audit)
        self.doctor = Doctor(local, applier, peers, access, config, checks, metrics, warning)
        watching["/metrics"] = about.metrics(self.doctor.metrics)
        routes = watching | {"/version": about.get_only(about.version)}
        if not config.discovery_only:
            routes["/doctor"] = async_handler(self.doctor.answer)
            routes["/doctor/listeners"] = about.get_only(self.doctor.listeners)
            routes["/metrics/history"] = about.get_only(self.doctor.history)
            routes["/debug/vars"] = about.get_only(about.variables(node.raft))
            routes |= v2_routes(v2, services) if v2 else without_v2()
        if v2 and config.discovery_service:
            routes |= DiscoveryService(v2).routes()
        if config.enable_grpc_gateway and not config.discovery_only:
            counters = Counters()
            metrics.clients.append(counters)
            self._gateway = Gateway(
                services.unary,
                services.streams,
                max_message_bytes=message_bytes(config.max_request_bytes),
                counters=counters,
                timed=config.metrics == "extensive",
            )
            routes |= self._gateway.routes()
            routes["/openapi.json"] = about.get_only(about.openapi)
        if not config.discovery_only:
            routes |= _console(config, services)
        if config.enable_pprof or config.log_level == "debug":
            routes |= pprof_routes()
        hosts, other_hosts = _hosts(config)
        clients = Application(routes, origins=Origins(config.cors), hosts=hosts, home=ROOT)
        limits = HttpLimits(max_body_bytes=json_bytes(config.max_request_bytes))
        self.clients = HttpServer(clients, refusal, limits, budget, node.scheduler)
        self.metrics = HttpServer(Application(watching, hosts=other_hosts), refusal, None, budget)
        starting = Application(watching | {"/": _starting}, hosts=hosts)
        self.starting = HttpServer(starting, refusal, None, budget)
        peer_pages = peer_routes(local, applier, reads, node.committer, node.sweeper.hashes)
        self.peers = HttpServer(
            Application(
                peer_pages | {"/version": about.get_only(about.version)}, hosts=other_hosts
            ),
            refusal,
            None,
            budget,
        )

    def refuse(self) -> None:
        """Close connections after their current request: the member stops."""
        for server in (self.clients, self.metrics, self.starting, self.peers):
            server.draining = True

    async def close(self) -> None:
        """Refuse new connections and cut the remaining ones."""
        for server in (self.clients, self.metrics, self.starting, self.peers):
            await server.close()
        if self._gateway is not None:
            self._gateway.close()


def _hosts(config: Config) -> tuple[Hosts, Hosts]:
    """Return the allowed host names for the client ports, and those for all other ports.

    On the other ports, --host-whitelist does not restrict programs other than browsers.
    """
    own = [url.host for url in (*config.advertise_client_urls, *config.initial_advertise_peer_urls)]
    return Hosts(config.host_whitelist, own), Hosts(own=(*config.host_whitelist, *own))


def _console(config: Config, services: Services) -> dict[str, Handler]:
    """Return the console's routes, or a page that names the flags that enable it."""
    if missing := missing_flags(config):
        return disabled_routes(" and ".join(missing))

    async def answer_queues(exchange: Exchange) -> Response:
        # Imported late, because it loads the client library, which most members never need.
        from pykvd.api.http import queues  # noqa: PLC0415

        return await queues.answer(services.unary.__getitem__, exchange)

    return console_routes(local=config.enable_ui is None) | {QUEUES: async_handler(answer_queues)}


def _starting(exchange: Exchange) -> None:
    exchange.respond(refusal(503, "pykvd: the member is starting", exchange.head))


def peer_routes(
    local: LocalMember,
    applier: Applier,
    reads: LocalReads,
    committer: Committer,
    hashes: CompactionHashes,
) -> dict[str, Handler]:
    """Return the HTTP handlers that only the peer port has, by path."""
    cluster = (("X-Etcd-Cluster-Id", f"{local.cluster_id:x}"),)

    def members(_exchange: Exchange) -> Response:
        values = [_describe(member) for member in local.membership.in_order()]
        body = json.dumps(values, separators=(",", ":")) + "\n"
        return Response(200, (("Content-Type", JSON), *cluster), body.encode())

    async def downgrade(exchange: Exchange) -> Response:
        if exchange.head.method != "GET":
            return method_not_allowed("GET")
        try:
            await reads.read_barrier()
        except RpcError as error:
            return text_response(500, error.message + "\n")
        body = b"true" if applier.downgrade_target else b"false"
        return Response(200, (("Content-Type", TEXT), *cluster), body)

    async def hashkv(exchange: Exchange) -> Response:
        if exchange.head.method != "GET":
            return method_not_allowed("GET")
        if exchange.head.headers.get("x-etcd-cluster-id", cluster[0][1]) != cluster[0][1]:
            return text_response(412, "cluster ID mismatch\n")
        try:
            revision = int(json.loads(exchange.body)["revision"])
            newest, response = await hash_kv(applier.store, committer, hashes, revision)
        except (ValueError, KeyError, TypeError):
            return text_response(400, "error unmarshalling request\n")
        except RpcError as error:
            return text_response(400, error.message.removeprefix("etcdserver: ") + "\n")
        value = {
            "header": {"revision": newest},
            "hash": response.hash,
            "compact_revision": response.compact_revision,
            "hash_revision": response.hash_revision,
        }
        body = json.dumps(value, separators=(",", ":")) + "\n"
        return Response(200, (("Content-Type", JSON), *cluster), body.encode())

    return {
        "/members": get_only(members),
        "/members/hashkv": async_handler(hashkv),
        "/downgrade/enabled": async_handler(downgrade),
    }


def _describe(member: Member) -> dict[str, object]:
    """A member as JSON, as in etcd: ids are numbers, unknown fields are left out."""
    fields: dict[str, object] = {"id": member.id, "peerURLs": member.peer_urls}
    if member.is_learner:
        fields["isLearner"] = True
    if member.name:
        fields["name"] = member.name
    if member.client_urls:
        fields["clientURLs"] = member.client_urls
    return fields

"""`/doctor`: the verdict on the cluster, from facts that this member collects from its peers."""

from __future__ import annotations

import asyncio
import json
import time
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from typing import TYPE_CHECKING, NamedTuple

from pykvd.api.http.health import health_report
from pykvd.api.v3.cluster import message_of
from pykvd.api.v3.load import TOP
from pykvd.api.v3.overview import EXAMINE, MEMBER_TIMEOUT_S, STATUS
from pykvd.common import clocks
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.etcd.keyrange import prefix_end
from pykvd.common.private_labels import code_of, replace_private
from pykvd.common.sockets.dialling import accepts_connections
from pykvd.common.status import NO_ANSWER
from pykvd.config.urls import parse_urls
from pykvd.doctor.checks.clients import USAGE_REQUESTS, is_busy
from pykvd.doctor.facts import Facts, MemberFacts, with_peers
from pykvd.doctor.listeners import Listeners, is_public
from pykvd.doctor.samples import Samples
from pykvd.doctor.verdict import judge
from pykvd.doctor.windows import WINDOW_S, windows_of
from pykvd.net.http import Exchange, Response
from pykvd.net.http.message import JSON, method_not_allowed, text_response
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from pykvd.api.http.checks import HealthChecks
    from pykvd.api.metrics import Metrics
    from pykvd.api.v3.access import Access
    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.cluster.node.peers import Peers
    from pykvd.config import Config
    from pykvd.store.apply.applier import Applier
    from pykvd.store.membership import Member

#: Seconds for which `/doctor` reuses the data that it collected from all members, so that many
#: clients polling it do not multiply the work.
REUSE_S = 2.0


class _Caller(NamedTuple):
    """The caller of an HTTP request, in the form that `Access` needs to check permissions."""

    metadata: Mapping[str, str]
    peer: str
    common_name: str = ""


class Doctor:
    """Serves `/doctor` and the pages for `pykvctl doctor`, and reports this member to peers.

    `warning` returns the warning of `/health`.
    """

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        peers: Peers,
        access: Access,
        config: Config,
        checks: HealthChecks,
        metrics: Metrics,
        warning: Callable[[], str],
    ) -> None:
        self._local = local
        self._applier = applier
        self._peers = peers
        self._access = access
        self._config = config
        self._checks = checks
        self._metrics = metrics
        self._warning = warning
        self._collecting = asyncio.Lock()
        self._members: list[MemberFacts] = []
        self._usage: dict[str, list[pb.Usage]] = {}
        self._fresh_until = 0.0

    async def report(self) -> bytes:
        """Return this member's metrics, their history, its health and its listeners, as JSON."""
        health: dict[str, object] = {}
        with suppress(TimeoutError):
            async with asyncio.timeout(MEMBER_TIMEOUT_S / 2):
                health = await health_report(self._checks, {"verbose": [""]}, self._warning())
        metrics = self._metrics.render()
        history = self._metrics.history.snapshots(WINDOW_S)
        report = {
            "metrics": metrics.decode(),
            "history": history,
            "health": health,
            "listeners": self._listeners()._asdict(),
        }
        return json.dumps(report).encode()

    def listeners(self, _exchange: Exchange) -> Response:
        """Serve `/doctor/listeners`. It needs no login: trying the ports shows the same."""
        return _json(self._listeners()._asdict())

    def _listeners(self) -> Listeners:
        config = self._config
        clients = config.listen_client_urls
        if config.enable_grpc_gateway or config.enable_v2:
            clients += config.listen_client_http_urls
        # --require-auth does not cover the v2 API.
        serves_only_root = config.require_auth and not config.enable_v2
        return Listeners(
            clients=[url.text for url in clients if is_public(url.text)],
            peers=[url.text for url in config.listen_peer_urls if is_public(url.text)],
            needs_login=self._applier.auth.enabled or serves_only_root,
            needs_certificate=config.client_cert_auth or bool(config.trusted_ca_file),
        )

    def metrics(self, exchange: Exchange) -> bytes:
        """Return the text of `/metrics`, with codes for the names that the caller may not see."""
        return replace_private(self._metrics.render().decode(), self._shown_to(exchange)).encode()

    def _shown_to(self, exchange: Exchange) -> Callable[[str], str]:
        """Return the function that gives the value of a private label as the caller may see it."""
        token = exchange.head.headers.get("authorization")
        if self._access.is_admin(_Caller({"token": token} if token else {}, exchange.peer)):
            return str
        return cache(partial(code_of, self._applier.auth.shared_secret()))

    def history(self, exchange: Exchange) -> Response:
        """Return the snapshots of metrics that cover the last `?window=` seconds."""
        try:
            window_s = float(exchange.head.parameters.get("window", [WINDOW_S])[0])
        except ValueError:
            window_s = 0.0
        if not 0 < window_s <= WINDOW_S:
            return text_response(400, f"window must be above 0 and at most {WINDOW_S:g} seconds\n")
        shown = self._shown_to(exchange)
        snapshots = self._metrics.history.snapshots(window_s)
        return _json([(age, replace_private(text, shown)) for age, text in snapshots])

    async def answer(self, exchange: Exchange) -> Response:
        """Serve `/doctor`, the cluster's diagnosis; anonymous callers get one from public data.

        Public data is what `/health`, `/metrics` and `/doctor/listeners` show. The diagnosis names
        only key prefixes that the caller may read, and clients only to root.
        """
        if exchange.head.method != "GET":
            return method_not_allowed("GET")
        if self._passes(exchange, self._access.require_user):
            facts = await self._all(is_root=self._passes(exchange, self._access.require_admin))
        else:
            facts = await self._public()
        may_read = partial(self._may_read, exchange)
        facts = replace(facts, may_read=may_read, client_name=self._shown_to(exchange))
        return _json(judge(facts).value())

    def _may_read(self, exchange: Exchange, prefix: bytes) -> bool:
        token = exchange.head.headers.get("authorization")
        if token is None or not self._applier.auth.enabled:
            return not self._applier.auth.enabled
        try:
            caller = self._access.require_user(_Caller({"token": token}, exchange.peer), "doctor")
            grants = self._applier.auth.grants_of(caller)
        except RpcError:
            return False
        return grants.read.covers(prefix or b"\0", prefix_end(prefix))

    def _passes(self, exchange: Exchange, require: Callable[[_Caller, str], object]) -> bool:
        token = exchange.head.headers.get("authorization")
        if token is None:
            return not self._applier.auth.enabled
        try:
            require(_Caller({"token": token}, exchange.peer), "doctor")
        except RpcError:
            return False
        return True

    async def _public(self) -> Facts:
        asked = time.time()
        own = _read(rpc.Member(ID=self._local.member_id), None, await self.report(), asked)
        obstacle = "the others take a login"
        return Facts(with_peers([own]), time.time(), listed=False, obstacle=obstacle)

    async def _all(self, *, is_root: bool) -> Facts:
        """Collect all members' status and metrics; only root also gets the load per client.

        `Overview.Top` has the same restriction.
        """
        async with self._collecting:
            if clocks.monotonic() >= self._fresh_until:
                members = sorted(self._local.membership.in_order(), key=lambda each: each.name)
                self._members = await asyncio.gather(*map(self._examine, members))
                self._usage = await self._sample() if any(map(is_busy, self._members)) else {}
                self._fresh_until = clocks.monotonic() + REUSE_S
        own = self._listeners()
        has_plain_port = any(url.scheme == "http" for url in self._config.listen_client_urls)
        protected = own.needs_login or (own.needs_certificate and not has_plain_port)
        usage = self._usage if is_root else {}
        return Facts(self._members, time.time(), protected=protected, usage=usage)

    async def _sample(self) -> dict[str, list[pb.Usage]]:
        usage: dict[str, list[pb.Usage]] = {}

        async def ask(member: Member, kind: str, request: pb.TopRequest) -> None:
            payload = request.SerializeToString()
            seconds = request.milliseconds / 1000
            with suppress(RpcError):
                response = await self._peers.call(
                    member.id, TOP, payload, seconds + MEMBER_TIMEOUT_S
                )
                usage.setdefault(kind, []).extend(pb.TopResponse.FromString(response).rows)

        members = self._local.membership.in_order()
        await asyncio.gather(*(ask(m, *each) for m in members for each in USAGE_REQUESTS.items()))
        return dict(sorted(usage.items()))

    async def _examine(self, member: Member) -> MemberFacts:
        asked = time.time()
        status, report = await asyncio.gather(self._ask(member, STATUS), self._ask(member, EXAMINE))
        if isinstance(status, RpcError):
            return await self._without_status(member, status)
        said = pb.MemberStatus.FromString(status)
        if isinstance(report, bytes):
            return _read(message_of(member), said.status, report, asked)
        return MemberFacts(message_of(member), said.status, _release(said.version))

    async def _without_status(self, member: Member, error: RpcError) -> MemberFacts:
        reason = self._peers.failure(member.id) or error.message
        timed_out = error.code == Code.DEADLINE_EXCEEDED or reason.endswith(NO_ANSWER)
        frozen = timed_out and await asyncio.to_thread(_accepts_connections, member)
        return MemberFacts(message_of(member), error=reason, frozen=frozen)

    async def _ask(self, member: Member, name: str) -> bytes | RpcError:
        """Call a member and return its response, or the error if there is none."""
        try:
            return await self._peers.call(member.id, name, b"", MEMBER_TIMEOUT_S)
        except RpcError as error:
            return error


def _json(value: object) -> Response:
    headers = (("Content-Type", JSON), ("Cache-Control", "no-store"))
    return Response(200, headers, json.dumps(value).encode())


def _accepts_connections(member: Member) -> bool:
    urls = parse_urls(",".join(member.peer_urls))
    places = (url.socket_path if url.port is None else (url.host, url.port) for url in urls)
    return any(accepts_connections(place, MEMBER_TIMEOUT_S / 2) for place in places)


def _release(version: str) -> Samples:
    """Return a version metric that stands in for the metrics of a member that has sent none."""
    return Samples(f'pykvd_version{{version="{version}"}} 1')


def _read(
    member: rpc.Member, status: rpc.StatusResponse | None, report: bytes, asked: float
) -> MemberFacts:
    """Parse a member's report, which has just arrived and was requested at the time `asked`."""
    said = json.loads(report)
    return MemberFacts(
        member,
        status,
        Samples(said["metrics"]),
        said["health"],
        windows=windows_of(said["history"]),
        scraped=(asked, time.time()),
        listeners=Listeners.from_json(said.get("listeners")),
    )

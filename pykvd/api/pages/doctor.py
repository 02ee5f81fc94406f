"""`/doctor`: the verdict on the cluster, from facts that this member collects from its peers."""

from __future__ import annotations

import asyncio
import json
import time
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from pykvd.api.pages.health import health_report
from pykvd.api.v3.access import Access
from pykvd.api.v3.cluster import message_of
from pykvd.api.v3.overview import EXAMINE, PATIENCE_S, STATUS, ask_member
from pykvd.common.doctor.facts import Facts, MemberFacts, with_peers
from pykvd.common.doctor.samples import Samples
from pykvd.common.doctor.verdict import judge
from pykvd.common.errors import Code, RpcError
from pykvd.net.http import Exchange, Response
from pykvd.net.http.message import JSON, method_not_allowed
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from pykvd.api.pages.checks import HealthChecks
    from pykvd.cluster.node.node import Node
    from pykvd.config import Config
    from pykvd.store.membership import Member

#: Seconds for which collected facts are reused, so that open pages do not multiply the work.
REUSE_S = 2.0


class _Caller(NamedTuple):
    """A request as `Access` sees it."""

    metadata: Mapping[str, str]
    peer: str
    common_name: str = ""


class Doctor:
    """Answers `/doctor`, and the peers that collect facts for theirs."""

    def __init__(
        self, node: Node, config: Config, checks: HealthChecks, metrics: Callable[[], bytes]
    ) -> None:
        self._node = node
        self._config = config
        self._checks = checks
        self._metrics = metrics
        self._access = Access(node)
        self._collecting = asyncio.Lock()
        self._members: list[MemberFacts] = []
        self._fresh_until = 0.0

    async def report(self) -> bytes:
        """Return this member's metrics and health, as JSON."""
        health: dict[str, object] = {}
        with suppress(TimeoutError):
            async with asyncio.timeout(PATIENCE_S / 2):
                health = await health_report(self._checks, {"verbose": [""]})
        return json.dumps({"metrics": self._metrics().decode(), "health": health}).encode()

    async def answer(self, exchange: Exchange) -> Response:
        """Return the verdict; without a login it is based only on `/health` and `/metrics`."""
        if exchange.head.method != "GET":
            return method_not_allowed("GET")
        facts = await (self._all() if self._is_logged_in(exchange) else self._public())
        body = json.dumps(judge(facts).value()).encode()
        return Response(200, (("Content-Type", JSON), ("Cache-Control", "no-store")), body)

    def _is_logged_in(self, exchange: Exchange) -> bool:
        token = exchange.head.headers.get("authorization")
        if token is None:
            return not self._node.auth.enabled
        try:
            self._access.require_user(_Caller({"token": token}, exchange.peer), "doctor")
        except RpcError:
            return False
        return True

    async def _public(self) -> Facts:
        own = _read(rpc.Member(ID=self._node.member_id), None, await self.report())
        obstacle = "the others take a login"
        return Facts(with_peers([own]), time.time(), listed=False, obstacle=obstacle)

    async def _all(self) -> Facts:
        async with self._collecting:
            if time.monotonic() >= self._fresh_until:
                members = self._node.membership.in_order()
                self._members = await asyncio.gather(*map(self._examine, members))
                self._fresh_until = time.monotonic() + REUSE_S
        config = self._config
        certified = config.client_cert_auth or bool(config.trusted_ca_file)
        urls = [str(url) for url in config.listen_client_urls]
        protected = self._node.auth.enabled or (
            certified and not any(url.startswith("http://") for url in urls)
        )
        return Facts(self._members, time.time(), protected=protected, urls=urls)

    async def _examine(self, member: Member) -> MemberFacts:
        status, report = await asyncio.gather(self._ask(member, STATUS), self._ask(member, EXAMINE))
        if isinstance(status, RpcError):
            return self._without_status(member, status)
        said = pb.MemberStatus.FromString(status)
        if isinstance(report, bytes):
            return _read(message_of(member), said.status, report)
        return MemberFacts(message_of(member), said.status, _release(said.version))

    def _without_status(self, member: Member, error: RpcError) -> MemberFacts:
        if error.code == Code.UNIMPLEMENTED:
            # Release 0.1.0 lacks this call. The peer is connected to us, so assume our leader.
            status = rpc.StatusResponse(leader=self._node.leader)
            return MemberFacts(message_of(member), status, _release("0.1.0"))
        network = self._node.network
        reason = (network.failure(member.id) if network else "") or error.message
        return MemberFacts(message_of(member), error=reason)

    async def _ask(self, member: Member, name: str) -> bytes | RpcError:
        """Return a member's answer, or the reason why there is none."""
        try:
            return await ask_member(self._node, member, name)
        except RpcError as error:
            return error


def _release(version: str) -> Samples:
    """The metrics of a member that is too old to send them."""
    return Samples(f'pykvd_version{{version="{version}"}} 1')


def _read(member: rpc.Member, status: rpc.StatusResponse | None, report: bytes) -> MemberFacts:
    said = json.loads(report)
    return MemberFacts(member, status, Samples(said["metrics"]), said["health"])

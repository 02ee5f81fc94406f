"""`/v2/stats`: a member's counters, and its round trips to the others."""

from __future__ import annotations

import asyncio
import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from pykvd.api.v2.answers import PageError, json_response, refusal, wrong_method
from pykvd.cluster.maintenance.prober import PING
from pykvd.cluster.peer import PeerNetwork
from pykvd.common import clocks
from pykvd.common.etcd.errors import RpcError
from pykvd.common.gotext.durations import format_duration
from pykvd.net.http.tasks import async_handler

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.api.v2.store import V2Store
    from pykvd.net.http import Exchange, Handler, Response

#: Seconds that a member may take to respond to a ping before the ping counts as failed.
MEMBER_TIMEOUT_S: Final = 1.0
_ROLES: Final = {"LEADER": "StateLeader", "FOLLOWER": "StateFollower"}
#: Maps the counter names of `/v2/stats/store` to v2 actions; each name gets a `Success` and a
#: `Fail` counter.
_COUNTED: Final = {
    "gets": "get",
    "sets": "set",
    "delete": "delete",
    "update": "update",
    "create": "create",
    "compareAndSwap": "compareAndSwap",
    "compareAndDelete": "compareAndDelete",
}


@dataclass(slots=True)
class Latency:
    """Round trips to one member, in milliseconds (Welford's running variance)."""

    current: float = 0.0
    average: float = 0.0
    squares: float = 0.0
    minimum: float = math.inf
    maximum: float = 0.0
    success: int = 0
    fail: int = 0

    def observe(self, value: float) -> None:
        """Count one round trip."""
        self.success += 1
        self.current = value
        distance = value - self.average
        self.average += distance / self.success
        self.squares += distance * (value - self.average)
        self.minimum, self.maximum = min(self.minimum, value), max(self.maximum, value)

    def describe(self) -> dict[str, object]:
        """Return this follower's latencies and counts as JSON for `/v2/stats/leader`."""
        deviation = math.sqrt(self.squares / self.success) if self.success else 0.0
        return {
            "latency": {
                "current": self.current,
                "average": self.average,
                "standardDeviation": deviation,
                "minimum": self.minimum if self.success else 0.0,
                "maximum": self.maximum,
            },
            "counts": {"fail": self.fail, "success": self.success},
        }


class Statistics:
    """Serves the `/v2/stats` pages of this member, its store and its followers."""

    def __init__(self, store: V2Store) -> None:
        self._store = store
        self._latencies: dict[int, Latency] = {}

    def routes(self) -> dict[str, Handler]:
        """Return the handlers by path."""
        return {
            "/v2/stats/self": self._page(self._self),
            "/v2/stats/store": self._page(self._counts),
            "/v2/stats/leader": async_handler(self._leader),
        }

    def _page(self, content: Callable[[], object]) -> Handler:
        def handle(exchange: Exchange) -> None:
            read = exchange.head.method == "GET"
            exchange.respond(json_response(content(), end="") if read else wrong_method("GET"))

        return handle

    def _self(self) -> object:
        local = self._store.local
        links = self._store.peers.network
        role = _ROLES.get(self._store.raft.status().role.name, "StateCandidate")
        network = links.statistics() if isinstance(links, PeerNetwork) else None
        sent = sum(each.messages_sent for each in network.peers.values()) if network else 0
        received = network.messages_received if network else 0
        since = max(0, local.machine.time_ns() - local.leader_since)
        return {
            "name": local.config.name,
            "id": f"{local.member_id:x}",
            "state": role,
            "startTime": self._store.started,
            "leaderInfo": {
                "leader": f"{local.leader:x}",
                "uptime": format_duration(since),
                "startTime": self._store.stamp_of(local.leader_since),
            },
            "recvAppendRequestCnt": 0 if local.is_leader else received,
            "sendAppendRequestCnt": sent if local.is_leader else 0,
        }

    def _counts(self) -> object:
        state = self._store.state
        counts: dict[str, int] = {}
        for name, action in _COUNTED.items():
            counts[name + "Success"] = state.counts[action]
            counts[name + "Fail"] = state.counts["failed " + action]
        return counts | {"expireCount": state.counts["expire"], "watchers": state.watches.count}

    async def _leader(self, exchange: Exchange) -> Response:
        if exchange.head.method != "GET":
            return wrong_method("GET")
        local = self._store.local
        if not local.is_leader:
            return refusal(PageError(403, "not current leader"))
        others = [each for each in local.membership.members if each != local.member_id]
        await asyncio.gather(*map(self._probe, others))
        followers = {f"{each:x}": self._latencies[each].describe() for each in others}
        return json_response({"leader": f"{local.member_id:x}", "followers": followers}, end="")

    async def _probe(self, member: int) -> None:
        latency = self._latencies.setdefault(member, Latency())
        started = clocks.perf_counter()
        try:
            await self._store.peers.call(member, PING, b"", MEMBER_TIMEOUT_S)
        except RpcError:
            latency.fail += 1
        else:
            latency.observe((clocks.perf_counter() - started) * 1000)

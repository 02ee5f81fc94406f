"""Handles members that restart with their data at peer URLs other than the recorded ones.

Such a member sends its URLs in its handshakes, so that peers can reach it. With --join it also has
them recorded, and while it has no leader it searches the --join addresses for the others, which may
have moved too.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from pykvd.common.errors import Failure, RpcError
from pykvd.common.logs import get_logger
from pykvd.common.logs.repeats import Repeats
from pykvd.config.member import DEFAULT_PEER_URLS
from pykvd.config.urls import URL
from pykvd.server.peer_urls import look_up, same_listeners
from pykvd.store.membership import Action, Member

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from pykvd.cluster.discovery.join_addresses import JoinAddress
    from pykvd.cluster.node.node import Node
    from pykvd.config import Config
    from pykvd.net.tls import TlsClient

#: Seconds between two searches, and between two attempts to have the URLs recorded.
INTERVAL = 1.0
#: Seconds that an address of --join may take to answer.
ASK_TIMEOUT = 2.0

_log = get_logger("server")


class Addresses:
    """Follows changed peer URLs; made before the member connects to the others."""

    def __init__(self, node: Node, config: Config, tls: TlsClient | None) -> None:
        self._node = node
        self._config = config
        self._tls = tls
        self._tasks: list[asyncio.Task[None]] = []
        own = config.initial_advertise_peer_urls
        # The flag may be left out once there is data; its default then says nothing.
        self._urls = () if own == DEFAULT_PEER_URLS else tuple(sorted(map(str, own)))
        if node.network:
            node.network.advertise(self._urls)

    def find_others(self) -> None:
        """Start searching for members that have moved."""
        if self._config.join:
            self._begin(self._search())

    def record_own(self) -> None:
        """Start comparing this member's URLs with the recorded ones; call it after the start."""
        if self._urls and self._node.network and set(self._urls) != set(self._recorded):
            self._begin(self._record())

    def stop(self) -> None:
        """Cancel the search and the URL update."""
        for task in self._tasks:
            task.cancel()

    def _begin(self, work: Coroutine[None, None, None]) -> None:
        self._tasks.append(asyncio.get_running_loop().create_task(work))

    @property
    def _recorded(self) -> tuple[str, ...]:
        own = self._node.membership.members.get(self._node.member_id)
        return own.peer_urls if own else self._urls

    async def _record(self) -> None:
        with suppress(ValueError):  # `member update` accepts invalid URLs
            recorded = [URL.parse(url) for url in self._recorded]
            own = self._config.initial_advertise_peer_urls
            if same_listeners(own, recorded, await asyncio.to_thread(look_up, [*own, *recorded])):
                return
        fields = {"recorded": self._recorded, "advertised": self._urls}
        if not self._config.join:
            update = f"{self._node.member_id:x} --peer-urls={','.join(self._urls)}"
            text = "the cluster has other peer URLs for this member than it advertises"
            _log.warn(text, **fields, way_out=f"pykvctl member update {update}")
            return
        _log.info("this member has moved; updating its peer URLs", **fields)
        repeats = Repeats()
        while self._recorded != self._urls:
            try:
                await self._update()
            except RpcError as error:
                if repeats.wants(error.message):
                    _log.warn("could not update the peer URLs; trying again", error=error.message)
                await asyncio.sleep(INTERVAL)

    async def _update(self) -> None:
        """Record the new URLs. Raises RpcError."""
        node = self._node
        others = [each for each in node.membership.in_order() if each.id != node.member_id]
        if all(set(each.peer_urls).isdisjoint(self._urls) for each in others):
            await node.change_member(Action.UPDATE, Member(node.member_id, "", self._urls))
            return
        # Members that have swapped addresses would wait for each other: release the old URLs.
        nowhere = (f"http://moved-{node.member_id:x}.invalid:2380",)
        if self._recorded != nowhere:
            await node.change_member(Action.UPDATE, Member(node.member_id, "", nowhere))
        raise Failure.PEER_URL_EXISTS.error()

    async def _search(self) -> None:
        from pykvd.cluster.discovery.join_addresses import find_addresses  # noqa: PLC0415 - only for --join

        node, config = self._node, self._config
        while True:
            await asyncio.sleep(INTERVAL)
            if node.leader or not node.network:
                continue
            addresses = await find_addresses(config.join, config.initial_advertise_peer_urls[0], {})
            answers = await asyncio.gather(*map(self._members_at, addresses))
            found: dict[int, set[str]] = {}
            for member in (member for answer in answers for member in answer):
                found.setdefault(member.id, set()).update(member.peer_urls)
            for member_id, urls in found.items():
                node.network.hint(member_id, sorted(urls))

    async def _members_at(self, address: JoinAddress) -> list[Member]:
        """Ask `address` for the members' current URLs; empty on error or from another cluster."""
        from pykvd.cluster.peer import ask, wire  # noqa: PLC0415 - a lone member starts without it

        try:
            answer = await ask(
                *(address.url, wire.MEMBERS, wire.PRESENT_URLS, ASK_TIMEOUT),
                tls=self._tls,
                server_name=address.server_name,
            )
            cluster_id, members = wire.decode_members(answer)
            return list(map(Member.decode, members)) if cluster_id == self._node.cluster_id else []
        except (RpcError, OSError, ValueError, KeyError, TypeError):
            return []

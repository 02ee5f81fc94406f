"""Handles members that restart with their data at peer URLs other than the recorded ones.

Such a member sends its URLs in its handshakes, so that peers can reach it. With --join it also has
them recorded. `peer_poller` finds the others, which may have moved too.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from pykvd.cluster.maintenance.periodic import PeriodicTask
from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.common.logs import get_logger
from pykvd.common.logs.repeats import Repeats
from pykvd.config.member import DEFAULT_PEER_URLS
from pykvd.config.urls import URL
from pykvd.server.forming.peer_urls import look_up, same_listeners
from pykvd.store.membership import Action, Member

if TYPE_CHECKING:
    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.cluster.node.peers import Peers
    from pykvd.cluster.node.reconfigurer import Reconfigurer
    from pykvd.config import Config

#: Seconds between two attempts to record this member's new peer URLs in the cluster.
INTERVAL = 1.0

_log = get_logger("server")


def advertised(config: Config) -> tuple[str, ...]:
    """Return the peer URLs that the member advertises; none if the flag has its default.

    The flag may be left out once there is data.
    """
    own = config.initial_advertise_peer_urls
    return () if own == DEFAULT_PEER_URLS else tuple(sorted(map(str, own)))


class Addresses(PeriodicTask):
    """Updates the cluster's record of this member's peer URLs after a move, or warns of it.

    Create it before the member connects to the others.
    """

    def __init__(
        self, local: LocalMember, peers: Peers, reconfigurer: Reconfigurer, config: Config
    ) -> None:
        super().__init__()
        self._local = local
        self._peers = peers
        self._reconfigurer = reconfigurer
        self._config = config
        self._urls = advertised(config)
        if peers.network:
            peers.network.advertise(self._urls)

    def record_own(self) -> None:
        """Start comparing this member's URLs with the recorded ones; call it after the start."""
        if self._urls and self._peers.network and set(self._urls) != set(self._recorded):
            self._spawn(self._record())

    @property
    def _recorded(self) -> tuple[str, ...]:
        own = self._local.membership.members.get(self._local.member_id)
        return own.peer_urls if own else self._urls

    async def _record(self) -> None:
        # A recorded URL that cannot be parsed counts as different; `member update` accepts such
        # URLs.
        with suppress(ValueError):
            recorded = [URL.parse(url) for url in self._recorded]
            own = self._config.initial_advertise_peer_urls
            if same_listeners(own, recorded, await asyncio.to_thread(look_up, [*own, *recorded])):
                return
        fields = {"recorded": self._recorded, "advertised": self._urls}
        if not self._config.join:
            update = f"{self._local.member_id:x} --peer-urls={','.join(self._urls)}"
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
        """Record this member's new peer URLs in the cluster. Raises RpcError."""
        others = [
            each for each in self._local.membership.in_order() if each.id != self._local.member_id
        ]
        if all(set(each.peer_urls).isdisjoint(self._urls) for each in others):
            await self._reconfigurer.change(
                Action.UPDATE, Member(self._local.member_id, "", self._urls)
            )
            return
        # Another member is still recorded at this member's new peer URLs. If the two have swapped
        # addresses, each would wait for the other to move. So record a placeholder URL for this
        # member, which frees its old URLs.
        nowhere = (f"http://moved-{self._local.member_id:x}.invalid:2380",)
        if self._recorded != nowhere:
            await self._reconfigurer.change(
                Action.UPDATE, Member(self._local.member_id, "", nowhere)
            )
        raise Failure.PEER_URL_EXISTS.error()

"""The peer network of `site`: members are found by URL, and the product checks their greetings."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from pykvd.cluster.peer import wire
from pykvd.cluster.peer.inbound import PeerValidator
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.raft import Link, decode_message, encode_message

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from pykvd.cluster.node.node import Node
    from pykvd.cluster.node.peer_events import PeerEvents
    from pykvd.raft import Message
    from pykvd.store.announcement import Announcement
    from pykvd.store.mvcc.backend.export import Export
    from tests.simulation.simulator.site_machine import Machine

DIAL_SECONDS = 0.8
SNAPSHOT_SECONDS = 3.0


class SiteNetwork:
    """`pykvd.cluster.node.network.Network` of one life of a member."""

    node: Node

    def __init__(self, machine: Machine, handler: PeerEvents) -> None:
        self.removed: set[int] = set()
        self.validator = PeerValidator(
            handler.local.member_id, handler.local.cluster_id, self.removed, handler
        )
        self._machine = machine
        self._loop = machine.loop
        self._recorded: dict[int, Sequence[str]] = {}
        self._greeted: dict[int, Sequence[str]] = {}
        self._hinted: dict[int, Sequence[str]] = {}
        self._advertised: Sequence[str] = ()
        #: The peers that have accepted this member, and since when.
        self._connected: dict[int, tuple[SiteNetwork, float]] = {}
        self._loop.call_soon(self._dial)

    # Addresses

    def set_peer(self, member_id: int, urls: Sequence[str]) -> None:
        self._recorded[member_id] = urls

    def advertise(self, urls: Sequence[str]) -> None:
        self._advertised = urls

    def hint(self, member_id: int, urls: Sequence[str]) -> None:
        self._hinted[member_id] = urls

    def remove_peer(self, member_id: int) -> None:
        for known in (self._recorded, self._greeted, self._connected):
            known.pop(member_id, None)

    # Connections

    def _handshake(self, to: int) -> wire.Handshake:
        node = self.node
        urls = (*self._recorded.get(node.local.member_id, ()), *self._advertised)
        return wire.Handshake(
            node.local.cluster_id,
            node.local.member_id,
            to,
            urls,
            node.peer_events.announcement(to),
            self._machine.options.get("initial_cluster_token", "etcd-cluster"),
        )

    def _dial(self) -> None:
        self._loop.call_later(DIAL_SECONDS, self._dial)
        site = self._machine.site
        for peer in sorted({*self._recorded, *self._greeted} - {self.node.local.member_id}):
            known = (self._recorded, self._greeted, self._hinted)
            found = (site.at(url) for urls in known for url in urls.get(peer, ()))
            reached = (each for each in found if each and site.passes(self._machine, each))
            awake = (each for each in reached if not each.loop.is_frozen)
            target = next(filter(None, (self._greet(peer, each) for each in awake)), None)
            if target is None:
                lost, _ = self._connected.pop(peer, (None, None))
                if lost:
                    link = Link.DOWN if lost._loop.alive else Link.REFUSED
                    self.node.peer_events.link_changed(peer, link)
            elif self._connected.get(peer, (None,))[0] is not target:
                self._connected[peer] = target, self._loop.time()
                self.node.peer_events.link_changed(peer, Link.UP)

    def _greet(self, peer: int, machine: Machine) -> SiteNetwork | None:
        handshake = self._handshake(peer)
        target = machine.network
        if target is None:
            machine.called(handshake, self.node)
            return None
        try:
            target.validator.check(dict(handshake.metadata()))
        except RpcError as error:
            recorded = map(machine.site.at, self._recorded.get(peer, ()))
            if error.code == Code.PERMISSION_DENIED and machine in recorded:
                self._loop.call_soon(self.node.peer_events.removed_from_cluster)
            elif "earlier cluster" in error.message or "cluster ID" in error.message:
                machine.site.counts["old disk refused"] += 1
            return None
        target._greeted[handshake.sender] = handshake.urls
        return target

    def connected_since(self, peer_id: int) -> float | None:
        target, since = self._connected.get(peer_id, (None, None))
        return since if target and target._loop.alive else None

    def failure(self, peer_id: int) -> str:
        return "" if self.connected_since(peer_id) else "not connected"

    def announce(self) -> None:
        """Every message has its own greeting here."""

    def announced(self, peer_id: int) -> Announcement | None:
        if self.connected_since(peer_id) is None:
            return None
        return self._connected[peer_id][0].node.peer_events.announcement(self.node.local.member_id)

    # Messages

    def _deliver(self, peer_id: int, arrive: Callable[[SiteNetwork], object]) -> None:
        if peer_id not in self._connected:
            return
        target, handshake = self._connected[peer_id][0], self._handshake(peer_id)

        def check() -> None:
            try:
                target.validator._check(handshake)
            except RpcError:
                return
            arrive(target)

        self._machine.site.send(self._machine, target._machine, lambda: target._loop.run(check))

    def send(self, messages: Sequence[Message], *, at_once: bool = False, partner: int = 0) -> None:
        for message in messages:
            data = encode_message(message)
            self._deliver(
                message.to,
                lambda to, data=data: to.node.peer_events.receive([decode_message(data)]),
            )

    def flush_now(self, peer_id: int) -> None:
        """Nothing is held back."""

    async def _call(
        self, peer_id: int, serve: Callable[[SiteNetwork], Awaitable[bytes]], seconds: float
    ) -> bytes:
        answer = self._loop.create_future()

        def arrive(target: SiteNetwork) -> None:
            target._machine.reply(serve(target), self._machine, answer)

        self._deliver(peer_id, arrive)
        try:
            async with asyncio.timeout(seconds):
                return await answer
        except TimeoutError:
            raise Failure.TIMEOUT.error() from None

    async def call(self, peer_id: int, kind: str, payload: bytes, timeout: float) -> bytes:  # noqa: ASYNC109
        return await self._call(
            peer_id, lambda to: to.node.peer_events.forwarded(kind, payload), timeout
        )

    async def send_snapshot(self, message: Message, export: Export) -> None:
        content = export.open().read(export.size)

        async def install(target: SiteNetwork) -> bytes:
            file = target._machine.disk.incoming()
            file.write_bytes(content)
            await target.node.peer_events.snapshot_received(message, file)
            return b""

        try:
            await self._call(message.to, install, SNAPSHOT_SECONDS)
        except RpcError:
            self.node.peer_events.snapshot_sent(message.to, False)
        else:
            self.node.peer_events.snapshot_sent(message.to, True)

"""The links between members: `pykvd.cluster.node.network.Network` over the simulated network."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING

from pykvd.cluster.maintenance.prober import PING
from pykvd.cluster.peer import PeerLimits
from pykvd.cluster.peer.batching import Batcher, dispatch
from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.raft import MessageKind, decode_message, encode_message
from pykvd.store.announcement import Announcement, is_foreign, refusal
from tests.simulation.simulator.plan import ENOUGH_LOG_BYTES
from tests.simulation.simulator.raft_checks import Violation
from tests.simulation.simulator.rot import WRONG

if TYPE_CHECKING:
    from collections.abc import Sequence

    from pykvd.raft import Message
    from pykvd.store.mvcc.backend.export import Export
    from tests.simulation.simulator.member import Process

SNAPSHOT_TIMEOUT_SECONDS = 3.0
"""After which a transfer without an answer has failed."""
RESET_SECONDS = 0.05
HELD = MessageKind.APPEND, MessageKind.COMMIT
HANDSHAKE_SECONDS = 1.0
"""Who has heard nothing for so long connects anew, and is told if it was removed meanwhile."""


class SimulatedPeers:
    """The other members as one process reaches them."""

    def __init__(self, process: Process) -> None:
        self.removed: set[int] = set()
        #: The members that have told this process their time.
        self.probed: set[int] = set()
        self._batchers: dict[int, Batcher] = {}
        self._process = process
        self._world = process.world
        self._peers: set[int] = set()
        self._heard = False
        #: Term and beginning of the last snapshot that has not failed, by member.
        self._sent: dict[int, tuple[int, float]] = {}
        self._greet()

    def _greet(self) -> None:
        self._process.loop.call_later(HANDSHAKE_SECONDS, self._greet)
        heard, self._heard = self._heard, False
        if not heard:
            for peer in sorted(self._peers & self._world.members.keys()):
                self._greet_one(self._world.members[peer])

    def _greet_one(self, target: Process) -> None:
        own, announcement = self._process.id, self.announcement(target.id)

        def arrive() -> None:
            if target.running:
                target.peers.accepts(own, announcement)

        self._world.network.send(own, target.id, arrive)

    def announcement(self, to: int) -> Announcement:
        """What the greeting to a member says."""
        return self._process.node.peer_events.announcement(to)

    def accepts(self, sender: int, announcement: Announcement) -> bool:
        """Check a greeting as `pykvd.cluster.peer.inbound` does; a removed member is told so."""
        own = self.announcement(sender)
        if sender in self.removed and not is_foreign(own, announcement):
            self.refuse(sender)
            return False
        if refusal(own, announcement):
            self._world.count("peer refused")
            return False
        return True

    def announce(self) -> None:
        """Every message has its own greeting here."""

    def hint(self, member_id: int, urls: Sequence[str]) -> None:
        """Nobody moves here."""

    def announced(self, peer_id: int) -> Announcement | None:
        """What a connected member announces."""
        if self.connected_since(peer_id) is None:
            return None
        announcement = self._world.members[peer_id].peers.announcement(self._process.id)
        return None if refusal(self.announcement(peer_id), announcement) else announcement

    def set_peer(self, member_id: int, urls: Sequence[str]) -> None:
        """Reach a member from now on; URLs mean nothing here."""
        self._peers.add(member_id)

    def remove_peer(self, member_id: int) -> None:
        """Stop talking to a member."""
        self._peers.discard(member_id)

    def flush_now(self, peer_id: int) -> None:
        """Send what is held back for a member."""
        if peer_id in self._batchers:
            self._batchers[peer_id].flush()

    def send(self, messages: Sequence[Message], *, at_once: bool = False, partner: int = 0) -> None:
        """Send batches as a real member does, or single messages; they overtake each other."""
        known = [each for each in messages if each.to in self._peers & self._world.members.keys()]
        if not self._world.plan.batches:
            for message in known:
                self._send([message])
            return
        for to in {each.to for each in known} - self._batchers.keys():
            self._batchers[to] = Batcher(PeerLimits(), partial(self._send_queued, to))
        dispatch(self._batchers, known, at_once=at_once, partner=partner)
        for message in known:
            if message.kind in HELD and self._batchers[message.to]._delay_timer:
                self._world.count(f"{message.kind.name.lower()} held")

    def _send_queued(self, to: int) -> None:
        while queue := self._batchers[to].queue:
            self._send(queue.take(PeerLimits().max_batch_bytes))

    def _send(self, messages: list[Message]) -> None:
        world, source, loop = self._world, self._process, self._process.loop
        target = world.members[messages[0].to]
        loop.work(source.message_seconds)
        batch, announcement = list(map(encode_message, messages)), self.announcement(target.id)
        for message in messages:
            if target.id in self._sent and message.kind is MessageKind.APPEND:
                last = source.node.raft.status().last_index
                if message.index + len(message.entries) >= last:
                    # It has caught up; who loses messages after that may need a snapshot again.
                    del self._sent[target.id]

        def arrive() -> None:
            if target.running and target.peers.accepts(source.id, announcement):
                target.loop.run(lambda: target.peers.receive(batch))

        def lost() -> None:
            loop.run(lambda: source.node.peer_events.unreachable(target.id))

        # Whether the sender learns of a loss is a matter of luck: connections break late.
        told = lost if world.rng.random() < 0.5 else None
        transfer = world.network.occupy(source.id, target.id, sum(map(len, batch)))
        world.network.send(source.id, target.id, arrive, told, transfer=transfer)

    def receive(self, batch: list[bytes]) -> None:
        """Messages of another member arrive."""
        messages = list(map(decode_message, batch))
        self._process.loop.work(self._process.message_seconds)
        self._heard = True
        # Its greeting says how to reach it, should we not have heard of it yet.
        self._peers.add(messages[0].sender)
        for message in messages:
            self._world.trace_message(message)
        self._process.node.peer_events.receive(messages)

    def refuse(self, sender: int) -> None:
        """Tell a member that it was removed."""
        target = self._world.members[sender]

        def tell() -> None:
            if target.running:
                target.loop.run(target.node.peer_events.removed_from_cluster)

        self._world.network.send(self._process.id, sender, tell)

    async def send_snapshot(self, message: Message, export: Export) -> None:
        """Send a SNAPSHOT message and its state; tells the node how it went."""
        assert message.snapshot
        self._world.count("snapshot sent")
        self._check_need(message)
        world, source, loop = self._world, self._process, self._process.loop
        target = world.members.get(message.to)
        if target is None:
            source.node.peer_events.snapshot_sent(message.to, False)
            return
        outcome: asyncio.Future[bool] = loop.create_future()
        data, announcement = encode_message(message), self.announcement(target.id)
        world.rot.before_copy(source)
        try:
            content = export.open().read(export.size)
        except OSError:
            source.node.peer_events.snapshot_sent(message.to, False)
            raise
        if WRONG in content:
            loop.fail(Violation(f"m{source.id} sends a snapshot with a changed value"))
        # From now on: late acknowledgements may let the follower catch up during the transfer.
        self._sent[message.to] = message.term, world.scheduler.now
        world.note(
            "m%d sends a snapshot at %d to m%d", source.id, message.snapshot.index, target.id
        )

        def answer(ok: bool) -> None:
            loop.run(lambda: None if outcome.done() else outcome.set_result(ok))

        async def take() -> None:
            incoming = target.disk.incoming()
            incoming.write_bytes(content)
            try:
                await target.node.peer_events.snapshot_received(decode_message(data), incoming)
            except RpcError:
                return  # the member stops
            finally:
                incoming.unlink(missing_ok=True)  # as `SnapshotReceiver` does
            world.network.send(target.id, source.id, lambda: answer(True))

        def arrive() -> None:
            if target.running and target.peers.accepts(source.id, announcement):
                target.loop.run(lambda: target.loop.create_task(take()))

        world.network.send(source.id, target.id, arrive, transfer=world.plan.snapshot_seconds)
        target.snapshots_coming += 1
        try:
            async with asyncio.timeout(SNAPSHOT_TIMEOUT_SECONDS):
                ok = await outcome
        except TimeoutError:
            ok = False
        finally:
            target.snapshots_coming -= 1
        if not ok:
            self._sent.pop(message.to, None)
        source.node.peer_events.snapshot_sent(message.to, ok)

    def _check_need(self, message: Message) -> None:
        """One snapshot is enough where the log behind it is kept and nothing goes wrong."""
        term, when = self._sent.get(message.to, (0, 0.0))
        keeps_log = self._world.plan.spare_log_bytes >= ENOUGH_LOG_BYTES
        if term == message.term and keeps_log and when > self._world.faults.over_at:
            what = f"m{self._process.id} sends m{message.to} one snapshot after the other"
            self._process.loop.fail(Violation(what))

    async def call(self, peer_id: int, kind: str, payload: bytes, timeout: float) -> bytes:  # noqa: ASYNC109
        """Ask one member something; raises RpcError."""
        world, source, loop = self._world, self._process, self._process.loop
        target = world.members.get(peer_id)
        if target is None:
            raise Failure.TIMEOUT.error()
        answer: asyncio.Future[bytes] = loop.create_future()

        def reply(result: bytes | RpcError) -> None:
            def settle() -> None:
                if answer.done():
                    return
                if isinstance(result, RpcError):
                    answer.set_exception(result)
                else:
                    answer.set_result(result)
                    if kind == PING:
                        self.probed.add(peer_id)

            world.network.send(target.id, source.id, lambda: loop.run(settle), broken, once=True)

        def broken() -> None:
            # TCP loses nothing in silence: at the latest, a link that is back resets the call.
            if answer.done() or not loop.alive:
                return
            if self.connected_since(peer_id) is None:
                world.scheduler.after(RESET_SECONDS, broken)
            else:
                loop.run(lambda: answer.done() or answer.set_exception(Failure.TIMEOUT.error()))

        async def serve() -> None:
            try:
                result = await target.node.peer_events.forwarded(kind, payload)
            except RpcError as error:
                reply(error)
            else:
                reply(result)

        announcement = self.announcement(peer_id)

        def arrive() -> None:
            if target.running and not refusal(target.peers.announcement(source.id), announcement):
                target.loop.run(lambda: target.loop.create_task(serve()))
            else:
                broken()

        world.network.send(source.id, peer_id, arrive, broken, once=True)
        try:
            async with asyncio.timeout(timeout):
                return await answer
        except TimeoutError:
            raise Failure.TIMEOUT.error() from None

    def failure(self, peer_id: int) -> str:
        """Why the member cannot be reached."""
        return "" if self._world.network.passes(self._process.id, peer_id) else "cut off"

    def connected_since(self, peer_id: int) -> float | None:
        """Since when the member has been reachable: always, or not now."""
        target, own = self._world.members.get(peer_id), self._process.id
        up = target is not None and target.running
        passes = self._world.network.passes
        return 0.0 if up and passes(own, peer_id) and passes(peer_id, own) else None

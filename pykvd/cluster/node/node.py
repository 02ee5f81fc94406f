"""The node: drives Raft, the log, the state machine and the watches of one member.

All of it runs on the event loop; the log and the store each have a thread that does their disk
work and posts completions back. The life of a command:

1. `propose` gathers the commands of one loop iteration (`Proposals`) into a raft entry.
2. The `RaftDriver` gives the entry to the log's thread and to the other members.
3. When a majority has it on disk, Raft commits it.
4. The `ApplyQueue` runs the commands in order, answers their callers and feeds the watches; the
   `Committer` hands the changes to the store's thread now and then.

On a follower the entry travels to the leader and comes back committed: the same steps, and the
member that made it answers.

While entries are being synced, proposals wait and form the next entry: under load the batches grow,
and neither syncs nor entries are made per request.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path

from pykvd.cluster.node.clock import ClusterClock
from pykvd.cluster.node.config import NodeConfig
from pykvd.cluster.node.driver import LogWriter
from pykvd.cluster.node.event_log import LOOK_INTERVAL
from pykvd.cluster.node.feature_level import random_identity
from pykvd.cluster.node.large_writes import LargeWrites
from pykvd.cluster.node.leader_calls import LeaderCalls
from pykvd.cluster.node.leadership import Leadership
from pykvd.cluster.node.leases import EXPIRY_INTERVAL
from pykvd.cluster.node.machine import THIS_MACHINE, Machine
from pykvd.cluster.node.network import Network
from pykvd.cluster.node.parts import NodeParts
from pykvd.cluster.node.reads import run_read
from pykvd.cluster.node.reconfigurer import MembershipFollower
from pykvd.cluster.node.responder import FutureResponder, Responder
from pykvd.common.errors import Code, Failure, RpcError
from pykvd.common.formats import NewerFormatError
from pykvd.common.levels import HIGHEST, Level
from pykvd.common.logs import get_logger
from pykvd.common.logs.repeats import Repeats
from pykvd.common.steps import Work
from pykvd.pb import rpc_pb2 as rpc
from pykvd.raft import (
    ConfChange,
    ConfState,
    Entry,
    EntryKind,
    InvariantError,
    ReadState,
    Role,
    Snapshot,
    SoftState,
)
from pykvd.raft import Message as RaftMessage
from pykvd.store.announcement import Announcement
from pykvd.store.apply.cluster_state import identity_request
from pykvd.store.apply.commands import Command, origin_of
from pykvd.store.auth.tokens import Tokens
from pykvd.store.datadir.disk_errors import explained
from pykvd.store.datadir.storage import CONF_STATE_KEY, Storage
from pykvd.store.membership import Action, Member
from pykvd.store.mvcc.tables import META_TABLE
from pykvd.store.wal import Wal, WalWriter

#: Seconds that a stopping leader waits for another member to take over.
HAND_OVER_S = 0.5

_log = get_logger("node")


class ApplyError(Exception):
    """A committed entry could not be applied; the member stopped before it."""


class Node(NodeParts):
    """One running member.

    `make_network` makes the links to the other members; a cluster of one needs none. `on_failure`
    is called once when the member has failed (such as a failed sync), `on_removed` when it was
    removed from the cluster.
    """

    def __init__(
        self,
        config: NodeConfig,
        storage: Storage,
        *,
        make_network: Callable[["Node"], Network] | None = None,
        on_failure: Callable[[BaseException], None],
        on_removed: Callable[[], None] = lambda: None,
        log_writer: Callable[[Wal, Callable[[BaseException], None]], LogWriter] = WalWriter,
        tokens: Tokens | None = None,
        machine: Machine = THIS_MACHINE,
    ) -> None:
        self.config = config
        self.clock = ClusterClock(machine.time_ns, machine.elapsed_ns)
        self.machine = machine = machine._replace(time_ns=self.clock.time_ns)
        self.member_id = storage.identity.member_id
        self.cluster_id = storage.identity.cluster_id
        self.leader = 0
        self._leads_from = 0
        #: How often a new leader was elected, as seen by this member.
        self.leader_changes = 0
        #: When the current leader was first seen, nanoseconds since the epoch.
        self.leader_since = 0
        #: Heartbeats that this member, as leader, sent an interval late or more.
        self.late_ticks = 0
        self._ticked = math.inf
        #: Ticks after the start in which to campaign at once: the others may start later.
        self._first_campaigns = 0
        #: When the term changed last, on the loop's clock.
        self._term_began = -math.inf
        self._stopping = False
        #: Whether this member knows that it was removed.
        self._left = False
        #: Whether a hand-over of leadership failed while this member was stopping.
        self._deserted = False
        self._timers: list[asyncio.TimerHandle] = []
        #: Handlers of peer calls, by kind.
        self.answers: dict[str, Callable[[bytes], Awaitable[bytes]]] = {}
        self._loop = asyncio.get_running_loop()
        self._on_failure = on_failure
        self._on_removed = on_removed
        self._storage = storage
        #: The member's own directory in --data-dir.
        self.directory = storage.scratch
        storage.backend.on_failure = self.post_failure
        storage.backend.altered = storage.altered
        super().__init__(
            self, config, storage, log_writer=log_writer, tokens=tokens, machine=machine
        )
        # Bound once: every write calls one of them.
        self.propose = self.proposals.propose
        self.execute = self.proposals.execute
        #: Applies the data of an entry; backups and the simulation wrap it.
        self.apply_batch = self.batches.apply
        self._configured(storage.conf_state)
        self.network = make_network(self) if make_network else None
        self.feature_level.network = self.network
        self.follower = MembershipFollower(
            self.member_id, self.membership, self.event_log, self.network, leave=self._leave
        )
        self.leadership = Leadership(self, storage)
        self.leader_calls = LeaderCalls(self)
        self._large_writes = LargeWrites(self)

    # Start and stop

    async def start(self) -> None:
        """Become ready to serve: lead or follow, with everything in the log applied."""
        self.follower.reach_members()
        heartbeat = self.config.heartbeat_interval
        self._every(heartbeat, self._tick)
        self._every(EXPIRY_INTERVAL, self.keeper.expire)
        self._every(self.config.checkpoint_interval, self.keeper.checkpoint)
        self._every(LOOK_INTERVAL, self._look)
        self.sweeper.resume()
        if self._alone:
            self.raft.campaign()
        elif self._campaigns_first():
            self._first_campaigns = round(self.config.election_timeout / heartbeat)
        self.driver.process()
        if not self.identity or self.level < HIGHEST:
            await self._offer_identity()
        await self._publish_name()

    def _campaigns_first(self) -> bool:
        """Whether this member calls the first election of a new cluster.

        The others would only do so after an election timeout.
        """
        voters = self.membership.voters
        return not any(each.started for each in voters) and self.member_id == min(voters).id

    def campaign(self) -> None:
        """Start an election now instead of after a timeout, if no leader is known.

        It does nothing in the first election timeout of a term: it would end that term's election.
        """
        electing = self._loop.time() < self._term_began + self.config.election_timeout
        if not (self.leader or electing or self._stopping or self.leadership.reluctant):
            self.raft.campaign()
            self.driver.process()

    async def _offer_identity(self) -> None:
        """Give a new cluster its identity. Meanwhile a leader raises the level if it can."""
        await self._publish(identity_request(random_identity(self.machine.rng)))
        if not self.feature_level.started:
            # Peers refuse a member that has published its name and lacks the identity.
            await self.committer.flush()

    async def _publish_name(self) -> None:
        """Publish our name and client URLs."""
        self._warn_of_new_name()
        await self._publish(
            rpc.Member(ID=self.member_id, name=self.config.name, clientURLs=self.config.client_urls)
        )
        if not self.identity:
            await self.committer.flush()
        self.feature_level.published()
        _log.info(
            "published local member to cluster through raft",
            local_member_id=f"{self.member_id:x}",
            cluster_id=f"{self.cluster_id:x}",
            cluster_identity=self.identity,
            feature_level=int(self.level),
            publish_timeout=f"{self.config.request_timeout:g}s",
        )

    async def _publish(self, member: rpc.Member) -> None:
        """Replicate a PUBLISH; retries until it is applied."""
        repeats = Repeats()
        while True:
            deadline = self.proposals.deadline()
            try:
                await self.execute(Command.PUBLISH, member)
                return
            except RpcError as error:
                if self._stopping:
                    raise
                # An earlier failure only means that a snapshot or a new leader dropped it: retry.
                if self._loop.time() >= deadline and repeats.wants(error.message):
                    _log.warn("failed to publish local member to cluster", error=error.message)

    def _warn_of_new_name(self) -> None:
        """Warn if the cluster knows this member by another name, which will be replaced."""
        known = self.membership.members.get(self.member_id)
        if known and known.name not in ("", self.config.name):
            _log.warn(
                "the data directory is that of a member with another name; renaming the member",
                local_member_id=f"{self.member_id:x}",
                known_as=known.name,
                name=self.config.name,
            )

    def _every(self, seconds: float, work: Callable[[], None]) -> None:
        def fire() -> None:
            self._timers[slot] = self._loop.call_later(seconds, fire)
            work()

        slot = len(self._timers)
        self._timers.append(self._loop.call_later(seconds, fire))

    async def stop(self) -> None:
        """Finish what was proposed, hand leadership over, write everything, close."""
        if not self._stopping:
            await self.hand_over()
            self._stopping = True
            self.sweeper.stop()
            # What is not applied stays in the log; a large write may wait for a leader for ever.
            self.applying.stop()
            if not self.committer.paused:
                with suppress(RpcError):
                    await self.committer.flush()
        self.close()

    async def hand_over(self) -> None:
        """If this member leads, record the leases and transfer leadership to another voter."""
        self.leadership.stopping = True
        if self._stopping or self.follower.removed or self._deserted or not self.is_leader:
            return
        try:
            async with asyncio.timeout(None if self._alone else HAND_OVER_S):
                # The checkpoint overtakes the backlog, which no other member could take over.
                while self._alone and self.proposals.queued:  # noqa: ASYNC110 - seldom, and short
                    await asyncio.sleep(self.config.heartbeat_interval / 10)
                # Once this is applied, so is everything that was proposed before it.
                with suppress(RpcError):  # the alarm CORRUPT refuses it
                    checkpoint = self.keeper.last_checkpoint()
                    await self.execute(Command.LEASE_CHECKPOINT, checkpoint)
                target = self.leadership.best_successor()
                if target:
                    await self.move_leader(target)
        except (RpcError, TimeoutError) as error:
            self._deserted = True
            reason = error.message if isinstance(error, RpcError) else "no majority answers"
            _log.warn("stopping without a clean hand-over", error=reason)

    def stay(self) -> None:
        """Continue after `hand_over`: this member may lead, and hand over, again."""
        self.leadership.stopping = self._deserted = False

    def close(self) -> None:
        """Stop the threads and close the files. Changes not yet in the store are in the log."""
        self._halt()
        self.log.stop()
        self._storage.backend.close()
        self._storage.lock.release()

    def post_failure(self, error: BaseException) -> None:
        """Report a failure from a disk thread."""
        error = explained(error, self._storage.scratch)
        self._loop.call_soon_threadsafe(self.failed, error)

    def failed(self, error: BaseException) -> None:
        """Stop serving: the disk, or the state in memory, can no longer be trusted."""
        if self._stopping:
            self.committer.halt()  # the stop may be waiting for the commit that has failed
            return
        _log.error("the member has failed and stops", error=str(error))
        self._halt()
        self._on_failure(error)

    @property
    def corruption(self) -> str:
        """Describe known corruption of the data that this member still runs on; else empty."""
        accused = (self.member_id, rpc.CORRUPT) in self.applier.alarms
        return self.store.backend.altered or ("the alarm CORRUPT names this member" * accused)

    def _halt(self) -> None:
        self._stopping = True
        self.driver.stop()
        for timer in self._timers:
            timer.cancel()
        self.leadership.stop()
        self.committer.halt()
        self.applying.stop()
        self._large_writes.stop()
        self.hub.stop()
        self.keeper.stop()
        self.sweeper.stop()
        self.snapshot_transfer.stop()
        self.reads.fail_all(Failure.STOPPED)
        self.proposals.stop()
        self.reconfigurer.stop()

    # Feature level and identity

    @property
    def level(self) -> Level:
        """The feature level that the members have agreed on."""
        return self.applier.cluster.level

    @property
    def identity(self) -> str:
        """The cluster's random identity; a cluster of 0.2.0 has none until its level rises."""
        return self.applier.cluster.identity

    def level_refusal(self, level: Level) -> str | None:
        """Why a request that needs `level` is refused; None if the cluster has that level."""
        return self.feature_level.refusal(level)

    def require_level(self, level: Level) -> None:
        """Raise RpcError, with the members that hold it back, unless the cluster has `level`."""
        if text := self.level_refusal(level):
            raise RpcError(Code.FAILED_PRECONDITION, text)

    def announcement(self, to: int) -> Announcement:
        """Return this member's feature level and identity for a peer (PeerHandler)."""
        return self.feature_level.announcement(to)

    # Reads

    @property
    def is_leader(self) -> bool:
        """Whether this member leads."""
        return self.leader == self.member_id

    @property
    def keeps_leases(self) -> bool:
        """Whether this member leads and has applied what earlier leaders did to leases."""
        return self.leader == self.member_id and self.committer.index >= self._leads_from

    @property
    def can_read(self) -> bool:
        """Whether reads of local state are linearizable: this member is the only voter.

        A cluster of several needs a ReadIndex round instead (thesis 6.4).
        """
        return self._alone and self.leader == self.member_id and not self._stopping

    def read_later(self, responder: Responder, read: Callable[[], bytes | None]) -> None:
        """Answer a linearizable read once local state is recent enough (thesis 6.4)."""
        if self._stopping:
            raise Failure.STOPPED.error()
        self.reads.add(self.proposals.deadline(), responder, read)

    def between_writes(
        self, responder: Responder, read: Callable[[], bytes | None]
    ) -> bytes | None:
        """Run a read that looks at the index or at the keys of leases, which have no past.

        During a long write it returns None, and the responder is answered after that.
        """
        if not self.store.suspended:
            return read()
        if self._stopping:
            raise Failure.STOPPED.error()
        self.applying.after_entry(
            lambda: run_read(responder, lambda: self.between_writes(responder, read))
        )
        return None

    async def read_barrier(self) -> None:
        """Wait until local state is linearizable. Raises RpcError."""
        if not self.can_read:
            responder = FutureResponder()
            self.read_later(responder, lambda: b"")
            await responder.future

    # Proposals

    async def change_member(
        self, action: Action, member: Member, check: Callable[[], object] | None = None
    ) -> None:
        """Change the membership through the log (`Reconfigurer.change`). Raises RpcError."""
        if self._stopping:
            raise Failure.STOPPED.error()
        await self.reconfigurer.change(action, member, check)

    async def move_leader(self, target: int) -> None:
        """Hand leadership to another voter and wait until it leads. Raises RpcError."""
        if not self.is_leader:
            raise Failure.NOT_LEADER.error()
        if target not in self.raft.status().conf_state.voters:
            raise Failure.BAD_TRANSFEREE.error()
        if target == self.member_id:
            return
        self.raft.transfer_leader(target)
        self.driver.process()
        deadline = self.proposals.deadline()
        while self.leader != target:
            if self._loop.time() > deadline:
                raise Failure.TRANSFER_TIMEOUT.error()
            await asyncio.sleep(self.config.heartbeat_interval / 10)

    # The network

    def receive(self, messages: Sequence[RaftMessage]) -> None:
        """Pass another member's messages to Raft; ignored before `start`, when it must not vote."""
        if self._stopping or not self._timers:
            return
        try:
            for message in messages:
                self.raft.step(message)
        except InvariantError as error:
            self.failed(error)
            return
        if messages and messages[-1].commit > self.event_log.heard:
            self.event_log.heard = messages[-1].commit
        self.driver.process()

    def unreachable(self, peer_id: int) -> None:
        """Tell Raft that messages to a member were probably lost."""
        self.raft.report_unreachable(peer_id)

    def snapshot_sent(self, peer_id: int, ok: bool) -> None:
        """Handle the outcome of sending a snapshot."""
        self.snapshot_transfer.ended(peer_id, ok=ok)

    def report_snapshot(self, peer_id: int, ok: bool) -> None:
        """Tell Raft whether a member has installed the snapshot that it was sent."""
        self.raft.report_snapshot(peer_id, ok)
        self.driver.process()

    async def snapshot_received(self, message: RaftMessage, path: Path) -> None:
        """Install a snapshot whose file has arrived; returns once it is installed or ignored."""
        # Raft takes the snapshot's configuration at once: no older entry may be applied after it.
        await self.applying.drained()
        self.snapshot_transfer.received(message, path)
        self.receive([message])
        await self.driver.settled()

    async def forwarded(self, kind: str, payload: bytes) -> bytes:
        """Answer a peer call. Raises RpcError."""
        answer = self.answers.get(kind)
        if answer is None:
            raise RpcError(Code.UNIMPLEMENTED, f"pykvd: unknown peer call {kind}")
        return await answer(payload)

    def name_of(self, member_id: int) -> str:
        """The name of a member in log lines."""
        return self.event_log.name_of(member_id)

    def members(self) -> list[bytes]:
        """Return the encoded members, for a member that wants to join."""
        return [member.encode() for member in self.membership.in_order()]

    def removed_from_cluster(self) -> None:
        """Leave: another member reported that this one was removed."""
        self._leave()

    def _leave(self) -> None:
        if self._left:
            return
        self._left = True
        _log.warn("this member has been removed from the cluster; its data cannot be used again")
        self.reconfigurer.member_removed()
        # Pending proposals can never be committed: fail them after the current entries are applied.
        self._loop.call_soon(self._halt)
        self._on_removed()

    def send(self, messages: Sequence[RaftMessage], *, at_once: bool = False) -> None:
        """Send messages without files (Owner)."""
        if self.network:
            self.network.send(messages, at_once=at_once)

    def send_snapshot(self, message: RaftMessage) -> None:
        """Send the present state (Owner)."""
        if self.network:
            self.snapshot_transfer.send(message, self.network)

    async def install(self, snapshot: Snapshot) -> None:
        """Replace the state with the received one (Owner)."""
        await self.snapshot_transfer.install(snapshot, self._reload)
        self._configured(snapshot.conf_state)
        self.follower.reach_members()

    def _reload(self, seen: int) -> None:
        """Reload everything from the store, which now is a copy of another member's."""
        self.sweeper.resume()
        self.applier.load()
        self.hub.resync(seen)
        if self.lessor.primary:
            self.lessor.demote()
        self.proposals.snapshot_installed()

    # What Raft decides (Owner)

    def _tick(self) -> None:
        now = self._loop.time()
        late = now - self._ticked > 2 * self.config.heartbeat_interval
        self.late_ticks += late and self.is_leader
        self.timings.loop_steps.tick(now, now - self._ticked - self.config.heartbeat_interval)
        self._ticked = now
        self.leadership.tick(now)
        self.raft.tick()
        if self._first_campaigns:
            self._first_campaigns -= 1
            self.campaign()
        self.driver.process()
        self.reads.tick(now)
        self.proposals.tick(now)
        self.quota_keeper.count()

    def _look(self) -> None:
        last = self.raft.status().last_index
        self.event_log.look(self.leader, self.committer.index, last, self.network)
        self.recent.look(self._loop.time())

    def term_changed(self, term: int) -> None:
        """Handle the start of a new term."""
        self._term_began = self._loop.time()
        self.applier.header.set_term(term)

    def role_changed(self, state: SoftState) -> None:
        """Follow a change of leader or role; only the leader runs the clocks of leases."""
        before, self.leader = self.leader, state.leader
        if before != self.leader:
            self.leader_changes += bool(self.leader)
            self.leader_since = self.machine.time_ns()
            term = self.raft.status().term
            self.event_log.leader_changed(before, self.leader, term)
            self.recent.leader_changed(self.leader, term)
            self.proposals.leader_changed()
            self.leader_calls.leader_changed()
        self.follower.role_changed(before, state.role)
        if state.role is Role.LEADER and not self.lessor.primary:
            self._leads_from = self.raft.status().last_index
            self.lessor.promote(self._loop.time(), self.config.election_timeout)
        elif state.role is not Role.LEADER and self.lessor.primary:
            self.lessor.demote()
            self.proposals.drop_leader_proposals()

    def reads_confirmed(self, states: Sequence[ReadState]) -> None:
        """Run these reads once their index is applied."""
        self.reads.confirm(states)

    def iteration_done(self) -> None:
        """After applying: send watch events, run reads that waited, propose the next batch."""
        self.batches.end_slice()
        self.hub.flush()
        self.reads.answer(self.committer.index)
        if self.store.suspended:
            self._large_writes.attend()
        self.proposals.arm()
        if self.leader == self.member_id:
            self.feature_level.check()

    def apply(self, entries: Sequence[Entry]) -> None:
        """Apply committed entries, now or in the next loop iterations (Owner)."""
        self.applying.add(entries)

    def applied(self, entry: Entry) -> None:
        """Handle a fully applied entry (EntryOwner)."""
        self.raft.applied_to(entry.index)
        self.committer.applied(entry.index, entry.term)

    def apply_entry(self, entry: Entry) -> Work[None]:
        """Apply one entry (EntryOwner)."""
        if entry.kind is EntryKind.CONF_CHANGE:
            self._apply_change(ConfChange.decode(entry.data))
        elif entry.data:
            if self.network and self.is_leader:
                # First, so that the member whose clients wait applies it at the same time.
                self.network.flush_now(origin_of(entry.data))
            yield from self.apply_batch(entry.index, entry.data)
        else:
            self.proposals.term_begun(entry.term)
            self.reconfigurer.term_begun(entry.term)

    def not_applied(self, entry: Entry, error: Exception) -> None:
        """Stop before the next entry: a member that skipped one would differ from the others."""
        self.committer.paused = False
        if not isinstance(error, NewerFormatError):
            _log.exception("cannot apply an entry of the log", index=entry.index)
            reason = f"{type(error).__name__}: {error}"
            error = ApplyError(f"entry {entry.index} of the log cannot be applied: {reason}")
        self.failed(error)
        # `failed` does nothing during an orderly stop, so halt here too.
        self._halt()

    def _apply_change(self, raft_change: ConfChange) -> None:
        state, change = self.reconfigurer.apply(raft_change)
        self._storage.backend.set(META_TABLE, CONF_STATE_KEY, state.encode())
        self._configured(state)
        if change:
            self.follower.membership_changed(change, self.leader)

    def _configured(self, state: ConfState) -> None:
        #: Whether this member is the whole cluster.
        self._alone = state.members() == (self.member_id,)
        #: Whether this member is a learner, which does not vote.
        self.is_learner = self.member_id in state.learners

"""The node: builds the parts of one member, connects, starts and stops them.

All of them run on the event loop; the log and the store each have a thread that does their disk
work and posts completions back. The life of a command:

1. `Proposals` gathers the commands of one loop iteration into a raft entry.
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
from collections.abc import Callable
from contextlib import suppress

from pykvd.cluster.node.apply_events import ApplyEvents
from pykvd.cluster.node.clock import ClusterClock
from pykvd.cluster.node.config import NodeConfig
from pykvd.cluster.node.driver import LogWriter, RaftDriver
from pykvd.cluster.node.event_log import POLL_INTERVAL, EventLog
from pykvd.cluster.node.feature_level import FeatureLevel
from pykvd.cluster.node.leader.leader import LeaderParts
from pykvd.cluster.node.leader.leadership import Leadership
from pykvd.cluster.node.leader.leases import EXPIRY_INTERVAL
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.machine import THIS_MACHINE, Machine
from pykvd.cluster.node.network import Network
from pykvd.cluster.node.observation.audit import Audit
from pykvd.cluster.node.observation.request_timings import RequestTimings
from pykvd.cluster.node.observation.statistics_history import StatisticsHistory
from pykvd.cluster.node.peer_events import PeerEvents
from pykvd.cluster.node.peers import Peers
from pykvd.cluster.node.publisher import Publisher
from pykvd.cluster.node.raft_core import make_raft
from pykvd.cluster.node.raft_events import NodeInspector, RaftEvents
from pykvd.cluster.node.read.local_reads import LocalReads
from pykvd.cluster.node.reconfigurer import MembershipFollower, Reconfigurer
from pykvd.cluster.node.snapshot_transfer import SnapshotTransfer
from pykvd.cluster.node.ticker import Ticker
from pykvd.cluster.node.write.backlog import Backlog
from pykvd.cluster.node.write.writes import Writes
from pykvd.common import memory
from pykvd.common.corruption import DamagedError
from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.common.formats import NewerFormatError
from pykvd.common.logs import get_logger
from pykvd.common.memory import MemoryWatch
from pykvd.config.sizes import message_bytes
from pykvd.net.transport.scheduler import Scheduler
from pykvd.raft import Entry
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.header import HeaderEncoder
from pykvd.store.auth.tokens import Tokens
from pykvd.store.datadir.committer import Committer
from pykvd.store.datadir.compaction_hashes import CompactionHashes
from pykvd.store.datadir.disk_errors import explained
from pykvd.store.datadir.storage import Storage
from pykvd.store.datadir.sweeper import Sweeper
from pykvd.store.mvcc.backend.spool import Spool
from pykvd.store.mvcc.errors import CorruptStoreError
from pykvd.store.wal import Wal, WalWriter
from pykvd.store.watch.hub import Hub

_log = get_logger("node")


class ApplyError(Exception):
    """Raised when a committed entry could not be applied; the member stops before that entry."""


class Node:
    """One running member: builds Raft, the state machine and their helpers, and runs them.

    Its attributes are its parts; none of them knows the node. `make_network` makes the links to the
    other members; a cluster of one needs none. `on_failure` is called once when the member has
    failed (such as a failed sync), `on_removed` when it was removed from the cluster. A simulation
    passes its own `log_writer`, `machine` and `inspector`. Errors from reading a
    corrupt store propagate.
    """

    def __init__(
        self,
        config: NodeConfig,
        storage: Storage,
        *,
        make_network: Callable[[PeerEvents], Network] | None = None,
        on_failure: Callable[[BaseException], None],
        on_removed: Callable[[], None] = lambda: None,
        tokens: Tokens | None = None,
        log_writer: Callable[[Wal, Callable[[BaseException], None]], LogWriter] = WalWriter,
        machine: Machine = THIS_MACHINE,
        inspector: NodeInspector | None = None,
    ) -> None:
        self._loop = loop = asyncio.get_running_loop()
        self._storage = storage
        self._on_failure = on_failure
        self._on_removed = on_removed
        member_id = storage.identity.member_id
        backend = storage.backend
        self.store = store = storage.store
        self.clock = ClusterClock(machine.time_ns, machine.elapsed_ns)
        machine = machine._replace(time_ns=self.clock.time_ns)

        # Build the parts that schedule clients fairly and measure their requests.
        self.scheduler = scheduler = Scheduler(machine.apply_stopwatch)
        backlog = Backlog(scheduler, config.max_request_bytes)
        self.audit = audit = Audit(loop.time)
        self.timings = timings = RequestTimings(
            apply_limit=config.slow_apply,
            request_limit=config.slow_request,
            clock=loop.time,
            charge=backlog.charge,
        )
        self.statistics_history = StatisticsHistory(timings, lambda: backend.size, machine.time_ns)

        # Build the state machine and Raft, with the parts that write their files.
        self.applier = applier = _make_applier(config, storage, tokens, timings)
        self.event_log = event_log = EventLog(
            member_id, applier.membership, config.expected_names, loop.time, machine.time_ns
        )
        self.raft = raft = make_raft(config, storage, machine.rng, event_log.name)
        self.log = log_writer(storage.wal, self._post_failure)
        self.driver = driver = RaftDriver(raft, self.log, self.failed)
        self.committer = committer = _make_committer(config, storage, driver)
        batch = config.compaction_batch
        pause = config.compaction_pause
        hashes = CompactionHashes(store, committer, batch=batch, pause=pause)
        self.sweeper = Sweeper(store, committer, hashes, batch=batch, pause=pause)
        self.hub = hub = Hub(
            store,
            header=applier.header.at,
            schedule=loop.call_soon,
            fragment_bytes=message_bytes(config.max_request_bytes),
            failed=self.failed,
            stopwatch=machine.apply_stopwatch,
            note_step=lambda seconds: timings.loop_steps.note(seconds, "watch events"),
        )
        applier.listeners.append(hub.notify)

        # Build the parts that track this member's role and its relations to the other members.
        self.local = local = LocalMember(config, machine, storage, applier, committer, raft.nonce)
        self.peers = peers = Peers(local, event_log.name_of)
        self.reconfigurer = Reconfigurer(
            local,
            driver,
            applier,
            peers,
            sequence=local.first_number,
            timeout=config.request_timeout,
            retry=config.heartbeat_interval,
        )
        self.membership_follower = MembershipFollower(
            local, raft, peers, event_log, leave=self.leave
        )
        self.feature_level = FeatureLevel(local, peers, applier, driver, storage.wal)
        spool = Spool(local.directory, storage.backend, config.quota_bytes)
        self.snapshot_transfer = SnapshotTransfer(storage, committer, driver, event_log.name, spool)

        # Build the write path, the read path, and the parts that work only on a leader.
        self.writes = writes = Writes(
            local,
            driver,
            peers,
            applier,
            committer,
            hub=hub,
            backlog=backlog,
            audit=audit,
            timings=timings,
            reconfigurer=self.reconfigurer,
            membership_follower=self.membership_follower,
            on_applied=inspector.applied if inspector else None,
            not_applied=self._not_applied,
        )
        self.reads = LocalReads(
            local, driver, peers, applier, committer, writes.applying, scheduler
        )
        leadership = Leadership(local, driver, peers, storage, self.log, event_log.name)
        self.leader = LeaderParts(local, driver, applier, writes.proposals, leadership)

        self.ticker = Ticker(
            local, driver, leadership, timings.loop_steps, self._tick, self._is_idle
        )
        self.publisher = Publisher(
            local, self.applier, writes.proposals, committer, self.feature_level
        )
        self._connect(make_network, inspector)
        self._memory = MemoryWatch(self.failed, config.election_timeout)

    def _connect(
        self, make_network: Callable[[PeerEvents], Network] | None, inspector: NodeInspector | None
    ) -> None:
        """Wire the node's components together by the callbacks that constructors could not set."""
        applier = self.applier
        self._storage.backend.on_failure = self._post_failure
        self.apply_events = ApplyEvents(
            sweeper=self.sweeper,
            lease_comparison=self.feature_level.comparison,
            large_writes=self.reads.large_writes,
            batches=self.writes.batches,
        )
        applier.attach(self.apply_events)
        applier.cluster.changed = self.feature_level.changed
        applier.lessor.inherits = lambda: not (self.local.keeps_leases or self.local.alone)
        self.driver.owner = RaftEvents(
            local=self.local,
            raft=self.raft,
            peers=self.peers,
            applier=applier,
            committer=self.committer,
            sweeper=self.sweeper,
            hub=self.hub,
            writes=self.writes,
            reads=self.reads,
            leader=self.leader,
            feature_level=self.feature_level,
            membership_follower=self.membership_follower,
            snapshot_transfer=self.snapshot_transfer,
            event_log=self.event_log,
            statistics_history=self.statistics_history,
            inspector=inspector,
        )
        self.peer_events = PeerEvents(
            local=self.local,
            driver=self.driver,
            peers=self.peers,
            applying=self.writes.applying,
            snapshot_transfer=self.snapshot_transfer,
            feature_level=self.feature_level,
            event_log=self.event_log,
            failed=self.failed,
            leave=self.leave,
        )
        self.peers.network = make_network(self.peer_events) if make_network else None

    # The methods below start the node and keep it running.

    async def start(self) -> None:
        """Start the node, and wait until it leads or follows with its whole log applied."""
        self.membership_follower.reach_members()
        self.local.started = True
        self.ticker.start()
        self.ticker.every(EXPIRY_INTERVAL, self.leader.leases.tick)
        checkpoint_interval = self.local.config.checkpoint_interval
        self.ticker.every(checkpoint_interval, self.leader.leases.checkpoint, exact=True)
        self.ticker.every(POLL_INTERVAL, self._poll)
        confirmation_interval = self.leader.confirmation.interval
        if 2 * self.local.config.heartbeat_interval > confirmation_interval:
            # Ticks are too rare: waiting for the next could cost the leader its right to renew.
            self.ticker.every(confirmation_interval, self._confirm_leadership)
        self.sweeper.resume()
        self.ticker.call_first_election()
        await self.publisher.offer_identity()
        await self.publisher.publish_name()

    def removed_by(self) -> str:
        """Return the identity of the cluster that has removed this member, after a removal."""
        return self.event_log.successor or self.local.identity

    async def update_log_format(self) -> None:
        """Switch the log to a newly raised feature level's format now, not at the next write."""
        if not self._storage.wal.has_old_format:
            return
        updated = asyncio.Event()

        def report() -> None:
            self._loop.call_soon_threadsafe(updated.set)

        self.log.submit([], report)
        await updated.wait()

    def _tick(self, now: float) -> None:
        self._memory.tick(now)
        self.reads.queue.tick(now)
        self.writes.proposals.tick(now)
        self.leader.quotas.count()
        if self.leader.confirmation.is_due(now):
            self._confirm_leadership()

    def _confirm_leadership(self) -> None:
        if self.applier.lessor.leases:
            self.leader.confirmation.request(self._loop.time())

    def _is_idle(self) -> bool:
        """Return whether ticks may be rare: the member leads alone, and all is written."""
        is_written = self.committer.settled_index == self.committer.index
        return (
            self.local.alone
            and self.local.is_leader
            and is_written
            and not self.writes.proposals.pending
        )

    def _poll(self) -> None:
        last = self.raft.status().last_index
        self.event_log.poll(self.local.leader, self.committer.index, last, self.peers.network)
        self.statistics_history.sample(self._loop.time())
        for callback in self.local.while_corrupt if self.local.corruption else ():
            callback()

    # The methods below stop the node, gracefully or after a failure.

    async def stop(self) -> None:
        """Stop gracefully: finish proposals, hand leadership over, flush the store, and close."""
        if not self.local.stopping:
            await self.leader.resign()
            self.local.stopping = True
            self.sweeper.stop()
            # Do not wait for entries that are not applied yet: they stay in the log, and a large
            # write could wait for a leader for ever.
            self.writes.applying.stop()
            if self.writes.audit:
                self.writes.audit.finish()
            if not self.committer.paused:
                with suppress(RpcError):
                    await self.committer.flush()
        self.close()

    def close(self) -> None:
        """Stop the threads and close the files. Changes not yet in the store are in the log."""
        self._halt()
        self.log.stop()
        self._storage.backend.close()
        self._storage.lock.release()

    def leave(self) -> None:
        """Stop serving, because this member was removed from the cluster."""
        if self.local.has_left:
            return
        self.local.has_left = True
        _log.warn("this member has been removed from the cluster; its data cannot be used again")
        self.reconfigurer.member_removed()
        # Pending proposals can never be committed: fail them after the current entries are applied.
        self._loop.call_soon(self._halt)
        self._on_removed()

    def failed(self, error: BaseException) -> None:
        """Stop serving after an error that makes the disk or the state in memory unreliable."""
        if self.local.stopping:
            # A graceful stop may be waiting for the very commit that has failed, so end that wait.
            self.committer.halt()
            return
        if isinstance(error, CorruptStoreError):
            error = error.damage
        if (why := memory.reason_to_stop(error)) is Failure.OUT_OF_MEMORY:
            error = MemoryError(memory.ENDED)
        try:
            self._halt(why)
            # Log a corruption error without its generic repair advice, since following that could
            # lose data here. Advice that fits this member is added later.
            text = error.text if isinstance(error, DamagedError) else str(error)
            _log.error("the member has failed and stops", error=text)
        # Halting and logging need memory and may fail too, but the owner must learn of the error.
        finally:
            self._on_failure(error)

    def _post_failure(self, error: BaseException) -> None:
        """Pass an error from the log's or the store's thread to `failed`, on the event loop."""
        error = explained(error, self._storage.scratch)
        self._loop.call_soon_threadsafe(self.failed, error)

    def _not_applied(self, entry: Entry, error: Exception) -> None:
        """Stop the member when an entry fails to apply: skipping it would make members differ."""
        self.committer.paused = False
        is_known = isinstance(error, NewerFormatError | CorruptStoreError)
        if not (is_known or memory.is_shortage(error)):
            _log.exception("cannot apply an entry of the log", index=entry.index)
            reason = f"{type(error).__name__}: {error}"
            error = ApplyError(f"entry {entry.index} of the log cannot be applied: {reason}")
        self.failed(error)
        # Halt explicitly, so that no further entry is applied: `failed` does not halt the node
        # during a graceful stop.
        self._halt()

    def _halt(self, why: Failure = Failure.STOPPED) -> None:
        self.local.stopping = True
        self.driver.stop()
        self._memory.stop()
        self.ticker.stop()
        self.leader.leadership.stop()
        self.feature_level.comparison.stop()
        self.committer.halt()
        self.writes.applying.stop()
        if self.writes.audit:
            self.writes.audit.stop()
        self.reads.large_writes.stop()
        self.hub.stop()
        self.leader.leases.stop()
        self.sweeper.stop()
        self.snapshot_transfer.stop()
        self.reads.queue.fail_all(why)
        self.writes.proposals.stop(why)
        self.reconfigurer.stop(why)


def _make_applier(
    config: NodeConfig, storage: Storage, tokens: Tokens | None, timings: RequestTimings
) -> Applier:
    header = HeaderEncoder(storage.identity.cluster_id, storage.identity.member_id)
    header.set_term(storage.hard_state.term)
    applier = Applier(
        storage.store,
        header,
        min_lease_ttl=config.min_lease_ttl,
        max_learners=config.max_learners,
        clock=asyncio.get_running_loop().time,
        tokens=tokens,
    )
    applier.load()
    applier.wrap(timings.timed)
    return applier


def _make_committer(config: NodeConfig, storage: Storage, driver: RaftDriver) -> Committer:
    def advanced(index: int, term: int) -> None:
        """Truncate the log up to what the store has, keeping a tail for slow followers."""
        alone = driver.raft.status().conf_state.members() == (storage.identity.member_id,)
        driver.release(index, term, 0 if alone else config.snapshot_catchup, config.spare_log_bytes)

    return Committer(
        storage.backend,
        storage.applied,
        interval=config.batch_interval,
        max_interval=config.max_batch_interval,
        limit=config.batch_limit,
        snapshot_count=config.snapshot_count,
        advanced=advanced,
        unreleased=[len(e.data) for e in storage.replay.entries if e.index <= storage.applied[0]],
    )

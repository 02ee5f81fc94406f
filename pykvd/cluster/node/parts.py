"""The parts that a node is made of, built and wired to each other."""

import asyncio
from collections.abc import Callable
from typing import Protocol

from pykvd.cluster.node.admission import UNCOMMITTED_BYTES_SLOW, Admission
from pykvd.cluster.node.applying import ApplyQueue, EntryOwner
from pykvd.cluster.node.audit import Audit
from pykvd.cluster.node.batches import Batches
from pykvd.cluster.node.config import NodeConfig
from pykvd.cluster.node.driver import LogWriter, Owner, RaftDriver
from pykvd.cluster.node.event_log import EventLog
from pykvd.cluster.node.feature_level import FeatureLevel
from pykvd.cluster.node.leases import LeaseKeeper
from pykvd.cluster.node.machine import Machine
from pykvd.cluster.node.proposals import Proposals
from pykvd.cluster.node.quotas import QuotaKeeper
from pykvd.cluster.node.raft_core import make_raft
from pykvd.cluster.node.reads import ReadQueue
from pykvd.cluster.node.reconfigurer import Reconfigurer
from pykvd.cluster.node.request_timings import RequestTimings
from pykvd.cluster.node.snapshot_transfer import SnapshotTransfer
from pykvd.cluster.node.statistics_history import StatisticsHistory
from pykvd.cluster.node.write_audit import WriteAudit
from pykvd.config.sizes import message_bytes
from pykvd.net.transport.scheduler import Scheduler
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.header import HeaderEncoder
from pykvd.store.auth.tokens import Tokens
from pykvd.store.datadir.committer import Committer
from pykvd.store.datadir.compaction_hashes import CompactionHashes
from pykvd.store.datadir.storage import Storage
from pykvd.store.datadir.sweeper import Sweeper
from pykvd.store.wal import Wal
from pykvd.store.watch.hub import Hub


class PartsOwner(Owner, EntryOwner, Protocol):
    """The node, as its parts call it."""

    @property
    def keeps_leases(self) -> bool:
        """Whether this member leads and has applied what earlier leaders did to leases."""

    def post_failure(self, error: BaseException) -> None:
        """Report a failure from a disk thread."""

    def report_snapshot(self, peer_id: int, ok: bool) -> None:
        """Tell Raft whether a member has installed the snapshot that it was sent."""


class NodeParts:
    """The parts of a node, wired together. `Node` derives from it."""

    def __init__(
        self,
        owner: PartsOwner,
        config: NodeConfig,
        storage: Storage,
        *,
        log_writer: Callable[[Wal, Callable[[BaseException], None]], LogWriter],
        tokens: Tokens | None,
        machine: Machine,
    ) -> None:
        """Build the parts of the member in `storage`; the state machine has read its small tables.

        Errors from reading a corrupt store propagate.
        """
        clock = asyncio.get_running_loop().time
        member_id = storage.identity.member_id
        self.audit = audit = Audit(clock)
        self.timings = timings = RequestTimings(
            apply_limit=config.slow_apply, request_limit=config.slow_request, clock=clock
        )
        self.applier = applier = _make_applier(config, storage, tokens, timings)
        self.event_log = event_log = EventLog(
            member_id, applier.membership, config.expected_names, clock, machine.time_ns
        )
        self.raft = raft = make_raft(config, storage, machine.rng, event_log.name)
        self.log = log = log_writer(storage.wal, owner.post_failure)
        self.driver = driver = RaftDriver(raft, log, owner)
        self.committer = committer = _make_committer(config, storage, driver)
        hashes, sweeper = _make_sweeper(config, storage, committer)
        self.scheduler = scheduler = Scheduler(machine.apply_stopwatch)
        self.proposals = proposals = Proposals(
            driver,
            member_id,
            config.request_timeout,
            machine.time_ns,
            hold=scheduler.hold,
            store_lags=lambda: storage.backend.uncommitted_bytes > UNCOMMITTED_BYTES_SLOW,
        )
        timings.charge = proposals.backlog.charge
        self.hub = hub = Hub(
            storage.store,
            header=applier.header.at,
            schedule=asyncio.get_running_loop().call_soon,
            fragment_bytes=message_bytes(config.max_request_bytes),
            failed=owner.failed,
            stopwatch=machine.apply_stopwatch,
            note_step=lambda seconds: timings.loop_steps.note(seconds, "watch events"),
        )
        applier.listeners.append(hub.notify)
        applier.compacted = sweeper.start
        write_audit = WriteAudit(audit, member_id) if config.audit_writes else None
        if write_audit:
            applier.listeners.append(write_audit.changed)
        self.batches = batches = Batches(
            applier,
            proposals,
            timings=timings,
            audit=audit,
            write_audit=write_audit,
            stopwatch=machine.apply_stopwatch,
        )
        self.recent = StatisticsHistory(
            timings, lambda: storage.store.backend.size, machine.time_ns
        )
        self.reads = ReadQueue(raft, driver.process, scheduler)
        self.compaction_hashes = hashes
        self.sweeper = sweeper
        self.applying = ApplyQueue(owner, batches, committer, hub, driver.process)
        self.reconfigurer = Reconfigurer(
            driver,
            applier,
            member_id,
            sequence=machine.time_ns(),
            timeout=config.request_timeout,
            retry=config.heartbeat_interval,
        )
        self.feature_level = FeatureLevel(
            member_id,
            applier,
            driver,
            storage.wal,
            event_log,
            holds=config.hold_level,
            rng=machine.rng,
        )
        self.keeper = LeaseKeeper(
            applier.lessor,
            proposals.propose,
            lambda: owner.keeps_leases,
            checkpoint_interval=config.checkpoint_interval,
            retry_after=config.request_timeout,
        )
        self.quota_keeper = QuotaKeeper(
            applier.quotas, proposals.propose, lambda: owner.keeps_leases
        )
        self.snapshot_transfer = SnapshotTransfer(
            storage, committer, owner.report_snapshot, event_log.name
        )
        self.admission = Admission(config.max_request_bytes, storage.backend)
        self.store = storage.store
        self.header = applier.header.at
        self.auth = applier.auth
        self.lessor = applier.lessor
        self.membership = applier.membership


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
        """Release the log that the store has replaced; other members may still need the end."""
        alone = driver.raft.status().conf_state.members() == (storage.identity.member_id,)
        driver.release(index, term, 0 if alone else config.snapshot_catchup, config.spare_log_bytes)

    return Committer(
        storage.backend,
        storage.applied,
        interval=config.batch_interval,
        limit=config.batch_limit,
        snapshot_count=config.snapshot_count,
        advanced=advanced,
    )


def _make_sweeper(
    config: NodeConfig, storage: Storage, committer: Committer
) -> tuple[CompactionHashes, Sweeper]:
    batch, pause = config.compaction_batch, config.compaction_pause
    hashes = CompactionHashes(storage.store, committer, batch=batch, pause=pause)
    return hashes, Sweeper(storage.store, committer, hashes, batch=batch, pause=pause)

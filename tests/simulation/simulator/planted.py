"""Faults that the product had once, or could have: the simulation must find each of them again.

`plant` breaks one rule in the running code. Seeds are then run as they are drawn, with nothing
arranged for the fault, until one fails. `python -m tests.simulation --planted` tells how many it
took.
"""

from __future__ import annotations

from contextlib import suppress
from math import inf
from time import perf_counter
from typing import TYPE_CHECKING, Any, NamedTuple

import pytest

import pykvd.cluster.autopilot.changes
import pykvd.cluster.maintenance.autopilot
import pykvd.cluster.node.quorum_check
import pykvd.store.mvcc.index
from pykvd.api.v3 import long_reads
from pykvd.api.v3.long_reads import LongReads
from pykvd.api.v3.read_scheduler import ResponseBuilder
from pykvd.api.v3.watch import _WatchStream
from pykvd.cluster.autopilot.changes import ChangeKind, MembershipPlanner, PlannedChange, to_replace
from pykvd.cluster.autopilot.leadership import TransferPolicy
from pykvd.cluster.maintenance.autopilot import Autopilot
from pykvd.cluster.node.clock import ClusterClock
from pykvd.cluster.node.driver import RaftDriver
from pykvd.cluster.node.feature_level import FeatureLevel
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.node import Node
from pykvd.cluster.node.read.local_reads import LocalReads
from pykvd.cluster.node.responder import refuse
from pykvd.cluster.node.write.batches import Batches
from pykvd.cluster.node.write.proposals import Proposals
from pykvd.cluster.peer import wire
from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.net.transport.request import OVERDUE
from pykvd.raft import RawNode
from pykvd.store.announcement import holds_back
from pykvd.store.apply.quota_check import QuotaCheck
from pykvd.store.apply.quotas import Quotas
from pykvd.store.datadir.committer import Committer
from pykvd.store.datadir.directory import Condition, Directory, State
from pykvd.store.membership import Member
from pykvd.store.mvcc.backend.backend import Backend
from pykvd.store.mvcc.index import Index
from pykvd.store.mvcc.ranges import RangeReader, Totals
from pykvd.store.mvcc.reads import oldest_revision, read_in_steps
from pykvd.store.mvcc.slow_readers import SlowReaders
from pykvd.store.mvcc.store import Store
from pykvd.store.wal import Wal
from tests.simulation.simulator.call import InjectedError
from tests.simulation.simulator.offered import Offered
from tests.simulation.simulator.run import SeedFailed, run_seed

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from pykvd.cluster.autopilot.bootstrap import BootstrapMember
    from pykvd.cluster.autopilot.changes import MemberHealth
    from pykvd.cluster.node.write.proposal import InFlightBatch, Proposal
    from pykvd.common.steps import Work
    from pykvd.net.transport import Call
    from pykvd.raft import Entry

SEEDS_MAX = 1000
"""A fault that so many runs do not show is not found."""

FAULTS: dict[str, tuple[str, Callable[[pytest.MonkeyPatch], None]]] = {}
"""What each fault breaks, and how to plant it, by name."""


class Found(NamedTuple):
    """How a fault was found."""

    seeds: int
    """Runs until then, the failing one included; 0 if it was not found."""
    seconds: float
    failure: str


def find(name: str, *, first: int = 0, most: int = SEEDS_MAX) -> Found:
    """Plant a fault and run seeds from `first` on until one fails."""
    began, plant = perf_counter(), FAULTS[name][1]
    with pytest.MonkeyPatch.context() as patch:
        plant(patch)
        for number in range(most):
            try:
                run_seed(first + number)
            except SeedFailed as failure:
                line = str(failure).split("\n")[0]
                return Found(number + 1, perf_counter() - began, line)
    return Found(0, perf_counter() - began, "")


def fault(name: str, breaks: str) -> Callable[[Any], Any]:
    """Add a function that plants a fault to the table."""

    def add(plant: Callable[[pytest.MonkeyPatch], None]) -> Callable[[pytest.MonkeyPatch], None]:
        FAULTS[name] = breaks, plant
        return plant

    return add


# Answers and commands


@fault("answer ends batch", "an answer that cannot be given skips the commands behind it")
def _answer_while_applying(patch: pytest.MonkeyPatch) -> None:
    def apply_own(self: Batches, flight: InFlightBatch, outcomes: list[Any]) -> Work[int]:
        outcomes += [b""] * len(flight.proposals)
        try:
            for each in flight.proposals:
                try:
                    response = self.run(each.command, each.request, each.caller)
                    if not isinstance(response, bytes):
                        response = yield from response
                except RpcError as error:
                    each.responder.fail(error.code, error.message)
                else:
                    each.responder.reply(response)
        except InjectedError:
            return 1
        return 0

    patch.setattr(Batches, "_apply_own", apply_own)
    patch.setattr(Batches, "_respond", lambda *_: None)


@fault("late is refused", "a proposed write whose time is over is said to have had no effect")
def _call_late_writes_refused(patch: pytest.MonkeyPatch) -> None:
    fail = Proposals._fail

    def fail_late(self: Proposals, proposals: list[Proposal], failure: Failure) -> None:
        if failure is not Failure.TIMEOUT:
            fail(self, proposals, failure)
            return
        for each in proposals:
            refuse(each.responder, *OVERDUE)

    patch.setattr(Proposals, "_fail", fail_late)


@fault("late by our clock", "a write whose deadline the server thinks over is called refused")
def _call_overdue_writes_refused(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Offered, "overdue", lambda *_: OVERDUE)


@fault("error passed over", "a member continues after an entry that it could not apply")
def _skip_what_fails(patch: pytest.MonkeyPatch) -> None:
    def not_applied(self: Node, entry: Entry, _: Exception) -> None:
        self.writes.applying._waiting.popleft()
        self.raft.applied_to(entry.index)
        self.committer.applied(entry.index, entry.term, len(entry.data))

    patch.setattr(Node, "_not_applied", not_applied)


@fault("given up, yet done", "commands are proposed although their callers have gone")
def _propose_abandoned(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("pykvd.cluster.node.write.proposals._drop_abandoned", lambda batch: batch)


# Directories


@fault("end of log cut", "a log that lacks its end is taken for whole although the store is ahead")
def _trust_any_log(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("pykvd.store.datadir.storage.check_together", lambda *_: None)


@fault("store without log", "a store whose log is missing passes for a new member")
def _bootstrap_on_a_store(patch: pytest.MonkeyPatch) -> None:
    examine = Directory.examine

    def examine_log(self: Directory) -> Condition:
        has_log = Wal.exists(self.wal, self.log_files)
        return examine(self) if has_log else Condition(State.EMPTY)

    patch.setattr(Directory, "examine", examine_log)


@fault("emptied member votes", "a member that lost all its data begins anew under its old id")
def _let_anybody_begin(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Member, "started", False)


@fault("snapshots again", "a leader lets go of the log behind a snapshot that it is sending")
def _compact_beside_snapshots(patch: pytest.MonkeyPatch) -> None:
    compact = RawNode.compact
    patch.setattr(RawNode, "compact", lambda self, index, _: compact(self, index, 0))


@fault("snapshot removed early", "a snapshot's file is removed while its Ready is deferred")
def _settle_before_the_ready(patch: pytest.MonkeyPatch) -> None:
    settled = RaftDriver.settled

    async def settled_if_begun(self: RaftDriver) -> None:
        if self.installing:
            await settled(self)

    patch.setattr(RaftDriver, "settled", settled_if_begun)


# Deposed leaders


@fault("renewals unconfirmed", "a leader renews leases though no majority has confirmed it lately")
def _renew_while_leading(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LocalMember, "renews_leases", lambda self, _: self.keeps_leases)


@fault("reads by the clock", "a leader that was confirmed lately reads without asking")
def _read_while_confirmed(patch: pytest.MonkeyPatch) -> None:
    confirmed = property(lambda self: self._local.renews_leases(self._now()))
    patch.setattr(LocalReads, "can_read", confirmed)


# Releases


@fault("new command too early", "a new command is sent before the level is agreed")
def _ignore_the_level(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(FeatureLevel, "require", lambda *_: None)


@fault("level of those present", "the level rises although a member is not connected")
def _ask_only_connected_members(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(
        "pykvd.cluster.node.feature_level.holds_back",
        lambda each, level: each and holds_back(each, level),
    )


# Members that change the membership themselves


@fault("vote at once", "a learner gets its vote whether or not it has caught up")
def _promote_at_once(patch: pytest.MonkeyPatch) -> None:
    def promotion(
        _self: MembershipPlanner, members: Sequence[MemberHealth], _now: float
    ) -> PlannedChange | None:
        learners = [each.id for each in members if not each.voter]
        return PlannedChange(ChangeKind.PROMOTE, learners[0]) if learners else None

    patch.setattr(MembershipPlanner, "_promotion", promotion)


@fault("majority ignored", "members are removed though no majority of the others is healthy")
def _remove_anybody(patch: pytest.MonkeyPatch) -> None:
    for module in (pykvd.cluster.autopilot.changes, pykvd.cluster.node.quorum_check):
        patch.setattr(module, "judge", lambda *_: None)


@fault("old id given again", "a member that lost its data joins under the id that it had")
def _give_old_ids(patch: pytest.MonkeyPatch) -> None:
    add = Autopilot._add

    async def add_or_find(self: Autopilot, newcomer: BootstrapMember, nonce: str) -> bytes:
        local = self._local
        for member in local.membership.in_order():
            if member.peer_urls == newcomer.urls:
                members = wire.encode_members(local.cluster_id, local.membership.encoded())
                return wire.encode_admission(member.id, members)
        return await add(self, newcomer, nonce)

    patch.setattr(Autopilot, "_add", add_or_find)


@fault("dead learner stays", "a dead learner keeps a member with a lost disk from being replaced")
def _replace_without_a_plan(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(
        MembershipPlanner,
        "plan_removals",
        lambda _, members, new, _now, **_kinds: to_replace(members, new),
    )


# Disks


@fault("hung leader stays", "a leader whose log does not sync keeps leading")
def _never_transfer(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(TransferPolicy, "next_move", lambda *_: None)


@fault("failed sync ignored", "a sync of the log that returns an error counts as done")
def _ignore_failed_syncs(patch: pytest.MonkeyPatch) -> None:
    sync = Wal._fdatasync

    def sync_or_not(self: Wal) -> None:
        with suppress(OSError):
            sync(self)

    patch.setattr(Wal, "_fdatasync", sync_or_not)


@fault("corruption spreads", "a snapshot is sent of a store in which a value has changed")
def _send_unchecked(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("pykvd.store.mvcc.backend.copying.checked", lambda _, batches, *_a, **_k: batches)
    patch.setattr(Backend, "_refuse_if_altered", lambda _: None)


# Commands in steps


@fault("half a write read", "a read during a long write sees its first changes")
def _read_the_newest_state(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Store, "_read_at", lambda self, revision: max(revision, 0) or self.newest)


@fault("half an entry stored", "the store is committed while an entry has paused")
def _commit_during_pauses(patch: pytest.MonkeyPatch) -> None:
    never = property(lambda _: False, lambda *_: None)
    patch.setattr(Committer, "paused", never, raising=False)


# Reads


@fault("swept keys twice", "a page of an old revision beside a sweep is taken for the last")
def _keep_swept_keys_in_order(patch: pytest.MonkeyPatch) -> None:
    compact = Index.compact_key

    def compact_key(self: Index, key: bytes, revision: int) -> list[int]:
        was_deleted = key in self._deleted
        dropped = compact(self, key, revision)
        if was_deleted and key not in self._deleted:
            self._deleted.add(key)
        return dropped

    def sort_once(names: list[bytes], *, reverse: bool = False) -> list[bytes]:
        return sorted(set(names), reverse=reverse)

    patch.setattr(Index, "compact_key", compact_key)
    patch.setattr(pykvd.store.mvcc.index, "sorted", sort_once, raising=False)


@fault("sweep beside reads", "a sweep does not wait for the long reads that began before it")
def _sweep_beside_reads(patch: pytest.MonkeyPatch) -> None:
    release_before = SlowReaders.release_before

    async def only_for_a_new_store(self: SlowReaders, revision: float) -> None:
        if revision == inf:
            await release_before(self, revision)

    patch.setattr(SlowReaders, "release_before", only_for_a_new_store)
    patch.setattr(Store, "pinned_before", lambda *_: False)


@fault("own clocks", "members date revisions by their own clocks, though others disagree")
def _believe_own_clocks(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ClusterClock, "compare", lambda *_: None)


@fault("empty page ends stream", "RangeStream ends where a page has no keys of the old revision")
def _end_streams_early(patch: pytest.MonkeyPatch) -> None:
    def until_empty(steps: Any) -> Any:
        has_ended = False
        while True:
            try:
                records = next(steps)
            except StopIteration as end:
                return end.value
            has_ended = has_ended or not records
            yield [] if has_ended else records

    messages = long_reads._messages
    patch.setattr(long_reads, "_messages", lambda steps, *rest: messages(until_empty(steps), *rest))


@fault("more of today", "`more` counts keys that did not exist at the old revision")
def _tell_more_of_today(patch: pytest.MonkeyPatch) -> None:
    def totals(self: RangeReader, *, more: bool) -> Totals:
        request = self._request
        today = self._store.index.count(request.key, request.range_end)
        total = self._counted if self._total is None else self._total
        return Totals(more or 0 < self._limit < today, total)

    patch.setattr(RangeReader, "_totals", totals)


@fault("older header", "the header of a long read-only transaction is older than its contents")
def _write_header_first(patch: pytest.MonkeyPatch) -> None:
    async def txn(self: LongReads, call: Call, request: Any) -> None:
        answer = ResponseBuilder(call)
        answer.add([self._applier.present_header()])
        await self._reads.read_barrier()
        self._access.permit(call, "txn", self._permissions.check_txn, request)
        with self._store.pinning(oldest_revision(self._store, request)):
            steps = read_in_steps(self._store, request)
            await self._scheduler.run(steps, answer.add, lambda: None)
        answer.reply()

    patch.setattr(LongReads, "txn", txn)


@fault("progress before start", "a watch gets a progress report before the revision it starts at")
def _notify_before_start(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(_WatchStream, "_is_current", lambda _, watcher: watcher.synced)


@fault("quota counts twice", "a key that is written while its quota is counted counts twice")
def _count_twice(patch: pytest.MonkeyPatch) -> None:
    change = Quotas._change

    def change_all(self: Quotas, keys: Sequence[bytes], value: bytes | None, at: int) -> None:
        cursors = [(quota, quota.uncounted) for quota in self.counting]
        for quota, _ in cursors:
            quota.uncounted = b"\xff"
        change(self, keys, value, at)
        for quota, cursor in cursors:
            quota.uncounted = cursor
            self._save_use(quota)

    patch.setattr(Quotas, "_change", change_all)


@fault("quota ignores deletions", "a quota refuses a transaction although its deletion makes room")
def _ignore_deletions(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(QuotaCheck, "_keys_in", lambda *_: iter(()))


@fault("quota's use not stored", "the use of a quota is lost in a restart or a snapshot")
def _store_use_once(patch: pytest.MonkeyPatch) -> None:
    load = Quotas._load_use
    patch.setattr(Quotas, "_load_use", lambda self, quota, _: load(self, quota, bytes(16)))

"""A write that is applied in slices: what goes on meanwhile, and what must not be seen."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from pykvd.api.metrics import storage as storage_metrics
from pykvd.api.metrics.storage import quota_use
from pykvd.cluster.node.node import ApplyError
from pykvd.cluster.node.read.large_writes import LargeWrites
from pykvd.common.etcd.methods import QUOTA_LIST
from pykvd.common.exposition import render
from pykvd.common.version import build
from pykvd.doctor.samples import Samples
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.pykvd_pb2 import RevisionAtRequest, TimesRequest
from pykvd.pb.quota_pb2 import QuotaListResponse, QuotaSetRequest
from tests.simulation.simulator.call import ClientCall
from tests.simulation.simulator.disaster import lose_all_but
from tests.simulation.simulator.operation import Method, Outcome
from tests.simulation.simulator.planted import FAULTS
from tests.simulation.simulator.raft_checks import Violation
from tests.simulation.simulator.script import Script

if TYPE_CHECKING:
    from tests.simulation.simulator.member import Process
    from tests.simulation.simulator.operation import Operation

KEYS = 40
ALL = {"key": b"k", "range_end": b"l"}


def cluster() -> Script:
    """Deleting the keys takes about a second: there is a pause after every one."""
    return Script(page=1, large_changes=1, step_seconds=0.03, keys=KEYS, patience=(20.0,))


def begin_deleting(script: Script, through: Process) -> Operation:
    for number in range(KEYS):
        script.put(through, b"k%d" % number)
    script.run(0.5)
    script.world.plan.pauses = 1.0
    deletion = script.ask(through, Method.DELETE_RANGE, rpc.DeleteRangeRequest(**ALL))
    script.until(lambda: all(each.node.store.changes > 1 for each in script.members))
    return deletion


def count(script: Script, process: Process) -> int:
    return script.do(process, Method.RANGE, rpc.RangeRequest(**ALL)).count


def has_first_key(script: Script, process: Process) -> bool:
    request = rpc.RangeRequest(key=b"k0", serializable=True)
    return script.do(process, Method.RANGE, request).count == 1


def shown_use(script: Script, process: Process) -> set[int]:
    """The number of keys, by the list of quotas and by the metrics."""
    answers: list[bytes] = []
    call = ClientCall(lambda _code, _text, message: answers.append(message))
    process.loop.run(lambda: process.offered.call(QUOTA_LIST.path, b"", call))
    script.until(lambda: answers)
    node = process.node
    quotas = quota_use(node.applier)
    metrics = Samples(
        render([*quotas, *storage_metrics._keys(node.applier, node.timings)]).decode()
    ).sums()
    return {
        QuotaListResponse.FromString(answers[0]).quotas[0].used_keys,
        metrics["pykvd_prefix_quota_used_keys"],
        metrics["etcd_debugging_mvcc_keys_total"],
    }


def test_prefix_quota_usage_never_reflects_a_half_applied_large_delete() -> None:
    with cluster() as script:
        script.do(script.leader, Method.QUOTA_SET, QuotaSetRequest(prefix=b"k", max_keys=99))
        deletion = begin_deleting(script, script.leader)
        script.until(lambda: script.leader.node.store.changes > 5)
        assert shown_use(script, script.leader) == {KEYS}
        script.until(lambda: deletion.outcome is Outcome.ANSWERED)
        assert shown_use(script, script.leader) == {0}


@pytest.mark.parametrize("method", [Method.REVISION_AT, Method.TIMES])
def test_revision_time_queries_during_a_half_applied_entry_return_correct_results(
    method: Method,
) -> None:
    """Its first revisions show before the timeline has their time (seed 7500494)."""
    with Script(size=1, step_seconds=0.03, keys=KEYS, patience=(20.0,)) as script:
        member = script.leader
        revision = script.put(member, b"k")
        script.run(3.0)
        before = member.time_of_day()
        script.run(3.0)
        script.world.plan.pauses = 1.0
        # Behind entries that wait for the disk, the Puts share one.
        member.disk.hung.add("log")
        for _ in range(3):
            script.ask(member, Method.DELETE_RANGE, rpc.DeleteRangeRequest(key=b"k1"))
            script.run(0.1)
        for _ in range(KEYS):
            script.ask(member, Method.PUT, rpc.PutRequest(key=b"k", value=b"%d" % script.number))
        script.run(0.3)
        member.disk.hung.clear()
        script.until_exactly(lambda: member.node.store.revision > revision)
        assert member.node.committer.paused
        if method is Method.TIMES:
            times = script.do(member, method, TimesRequest(revisions=[revision + 1]))
            assert times.times_ns[0] > before
        else:
            assert script.do(member, method, RevisionAtRequest(time_ns=before)).revision == revision


def hurry(process: Process) -> None:
    """Let one member apply without pauses."""
    process.node.writes.batches._stopwatch = lambda: 0.0


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_linearizable_reads_are_answered_during_a_large_write(role: str) -> None:
    with cluster() as script:
        term = script.leader.node.raft.term
        process = script.leader if role == "leader" else script.followers[0]
        deletion = begin_deleting(script, script.leader)
        assert script.get(process, b"k0").count == 1
        assert process.node.store.suspended
        script.until(lambda: deletion.outcome is Outcome.ANSWERED)
        assert deletion.response.deleted == KEYS
        assert count(script, process) == 0
        assert script.leader.node.raft.term == term


def _count_in_the_middle(script: Script) -> None:
    begin_deleting(script, script.leader)
    request = rpc.RangeRequest(**ALL, count_only=True, serializable=True)
    assert script.do(script.leader, Method.RANGE, request).count in (0, KEYS), "half a write"


def test_a_range_during_a_large_delete_sees_either_all_or_none_of_the_keys() -> None:
    with cluster() as script:
        _count_in_the_middle(script)


@pytest.mark.skipif(build() == "compiled", reason="changes a compiled class")
def test_the_simulation_detects_a_read_of_half_a_write(monkeypatch: pytest.MonkeyPatch) -> None:
    FAULTS["half a write read"][1](monkeypatch)
    with pytest.raises(ApplyError, match="half a write"), cluster() as script:
        _count_in_the_middle(script)


@pytest.mark.skipif(build() == "compiled", reason="changes a compiled class")
def test_the_client_side_check_alone_detects_a_read_of_half_a_write(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    FAULTS["half a write read"][1](monkeypatch)
    monkeypatch.setattr("tests.simulation.simulator.command_check._check_pause", lambda *_: None)
    with pytest.raises(AssertionError, match="half a write"), cluster() as script:
        _count_in_the_middle(script)


def _read_after_a_fast_follower(script: Script) -> None:
    leader, fast = script.leader, script.followers[0]
    deletion = begin_deleting(script, fast)
    hurry(fast)
    script.until(lambda: deletion.outcome is Outcome.ANSWERED)
    assert script.get(leader, b"k9").count == 0


def test_a_large_delete_acknowledged_by_a_faster_follower_is_already_visible_at_the_leader() -> (
    None
):
    with cluster() as script:
        _read_after_a_fast_follower(script)


def test_the_simulation_detects_a_large_write_visible_on_a_follower_before_the_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(LargeWrites, "may_show", lambda _: True)
    with pytest.raises(AssertionError, match="1 == 0"), cluster() as script:
        _read_after_a_fast_follower(script)


class NeverUnblocked:
    """Wraps an ApplyQueue, whose methods cannot be replaced in the compiled build."""

    def __init__(self, queue):
        self._queue = queue

    def __getattr__(self, name):
        return getattr(self._queue, name)

    def unblock(self):
        pass


def test_a_new_leader_serves_a_large_write_while_the_isolated_old_leader_serves_no_read() -> None:
    with cluster() as script:
        old = script.leader
        begin_deleting(script, old)
        old.node.writes.applying.block()
        old.node.reads.large_writes._applying = NeverUnblocked(old.node.writes.applying)
        script.isolate(old)
        others = [each for each in script.members if each is not old]
        script.until(lambda: not any(each.node.store.suspended for each in others))
        assert count(script, others[0]) == 0
        stale = script.ask(old, Method.RANGE, rpc.RangeRequest(key=b"k9"))
        script.run(1.0)
        assert stale.outcome is not Outcome.ANSWERED
        assert has_first_key(script, old)
        old.node.reads.large_writes._applying = old.node.writes.applying


def _crash_in_the_middle(script: Script) -> None:
    begin_deleting(script, script.leader)
    victim = script.followers[0]
    flushing = victim.loop.create_task
    victim.loop.run(lambda: flushing(victim.node.committer.flush()))
    script.run(0.3)
    assert victim.node.store.suspended
    victim.crash()
    victim.start()
    script.until(lambda: victim.serving)
    assert count(script, victim) == 0


def test_a_large_write_interrupted_by_a_crash_is_replayed_completely() -> None:
    with cluster() as script:
        _crash_in_the_middle(script)


@pytest.mark.skipif(build() == "compiled", reason="changes a compiled class")
def test_the_simulation_detects_a_commit_in_the_middle_of_a_large_write(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    FAULTS["half an entry stored"][1](monkeypatch)
    with pytest.raises(Violation), cluster() as script:
        _crash_in_the_middle(script)


def test_a_partitioned_follower_with_a_large_delete_still_hidden_from_reads_can_shut_down() -> None:
    with cluster() as script:
        begin_deleting(script, script.leader)
        lone = script.followers[0]
        script.isolate(lone)
        script.until(lambda: lone.node.store.changes == KEYS)
        script.run(3.0)
        assert has_first_key(script, lone)
        lone.stop()
        script.until(lambda: not lone.running)


def test_force_new_cluster_succeeds_with_a_large_write_still_unapplied() -> None:
    """Raft lets no member campaign before it has applied the change."""
    with cluster() as script:
        begin_deleting(script, script.leader)
        left = script.followers[0]
        lose_all_but(left)
        left.forced = True
        left.start()
        script.until(lambda: left.serving)
        assert count(script, left) == 0

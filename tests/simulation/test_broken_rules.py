"""The simulation can fail: each test breaks one rule on purpose and sees it caught.

The plans are those of `draw_plan`, but for what makes the broken rule matter.
"""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING

import pytest

from pykvd.cluster.node.read.reads import ReadQueue
from pykvd.pb import rpc_pb2 as rpc
from pykvd.raft.core import Raft
from pykvd.raft.forwarding import ProposalInbox
from pykvd.raft.leader import Leader
from pykvd.raft.log import RaftLog
from pykvd.store.datadir.committer import Committer
from pykvd.store.watch.hub import Hub
from tests.simulation.first_failure import first_failure
from tests.simulation.simulator.disk import DiskSpeed, SimulatedWalWriter
from tests.simulation.simulator.network import NetworkConditions
from tests.simulation.simulator.operation import Method, Outcome
from tests.simulation.simulator.raft_checks import Violation
from tests.simulation.simulator.script import Script

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.raft import Entry, Message
    from tests.simulation.simulator.member import Process

PLAIN = {"users": (), "quota_bytes": 0, "weights": {"put": 3.0, "get": 3.0}, "think_seconds": 0.1}
"""Many reads and writes, and nothing that refuses them."""


def test_the_simulation_detects_entries_lost_by_acknowledging_before_the_sync(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(SimulatedWalWriter, "honest", False)
    failure = first_failure(("crash", "crash all"))
    # The product notices it, too, where its store has what the log lacks.
    assert "lost" in failure or "WAL damaged" in failure


class Unlucky(Random):
    """Chance by which a crash loses all that it may lose."""

    def random(self) -> float:
        """Always the lowest."""
        return 0.0

    def getrandbits(self, _count: int) -> int:
        """Always the first choice."""
        return 0


def lose_power_after_a_write() -> None:
    """All members crash as soon as a client knows of its write, before any store has it.

    A store that had it would be ahead of its log, which the product refuses.
    """
    slow = DiskSpeed(sync=(0.1, 0.1), commit=(1.0, 1.0))
    with Script(disk=slow) as script:
        request = rpc.PutRequest(key=b"k1", value=b"%d" % script.number)
        write = script.ask(script.leader, Method.PUT, request)
        script.until_exactly(lambda: write.outcome is Outcome.ANSWERED)
        assert write.outcome is Outcome.ANSWERED, write.error
        for process in script.members:
            process.disk.rng = Unlucky()
            process.crash()
        for process in script.members:
            process.start()


def test_acknowledging_before_fsync_is_detected_even_with_the_per_disk_log_check_disabled(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The same without the check of each disk: those of the cluster tell."""
    monkeypatch.setattr("tests.simulation.simulator.raft_checks.LogChecks.opened", lambda *_: None)
    lose_power_after_a_write()
    monkeypatch.setattr(SimulatedWalWriter, "honest", False)
    with pytest.raises(Violation, match="lacks committed entry"):
        lose_power_after_a_write()


@pytest.mark.long  # it takes many seeds
def test_the_simulation_detects_members_that_vote_twice_in_a_term(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    handle = Raft._handle_vote_request

    def forget_vote(self: Raft, message: Message) -> None:
        self.vote = 0
        handle(self, message)

    monkeypatch.setattr(Raft, "_handle_vote_request", forget_vote)
    faults = ("crash all", "isolate leader", "flapping")
    often = {"fault_interval": 1.0, "seconds": 12.0, "size": 5}
    # The check of each disk may see the changed vote first, depending on the seed.
    monkeypatch.setattr("tests.simulation.simulator.raft_checks.LogChecks.opened", lambda *_: None)
    failure = first_failure(faults, pre_vote=False, **often)
    assert "two leaders" in failure or "logs differ" in failure


def play_figure_8(script: Script) -> None:
    """Figure 8 of the Raft paper, (a) to (d); chance alone hardly ever gets there."""
    first = script.leader
    second, *others = script.followers
    # (a) An entry of the first leader reaches only one other member.
    script.cut([first, second], others)
    script.ask(first, Method.PUT, rpc.PutRequest(key=b"k1", value=b"%d" % script.number))
    old = last_index(first) + 1
    script.until(lambda: last_index(second) == old)
    first.crash()
    # (b) Another leads; its first entry, at the same index, stays with it.
    script.until_exactly(lambda: script.world.leader() in others)
    third = script.leader
    others.remove(third)
    script.cut([third], others)
    script.run(0.5)
    assert last_index(third) == old
    third.crash()
    # (c) A leader of a third term brings the old entry to a majority, but not yet its own.
    script.reconnect()
    first.start()
    script.until_exactly(lambda: any(last_index(each) == old for each in others))
    script.until_exactly(lambda: script.world.checks.raft.commit >= old, seconds=0.02)
    script.cut([first, second], others)
    first.crash()
    second.crash()
    # (d) The leader of the second term may still be elected, if the others have no newer entry.
    third.start()
    script.until(lambda: script.world.leader() is not None)


def last_index(process: Process) -> int:
    return process.node.raft.status().last_index


def one_entry_an_append(monkeypatch: pytest.MonkeyPatch) -> None:
    """So that the old entry and the leader's first one travel apart, as in the figure."""
    cut = RaftLog.slice

    def slice_one(self: RaftLog, low: int, high: int, limit: int | None = None) -> list[Entry]:
        return cut(self, low, high, None if limit is None else 1)

    monkeypatch.setattr(RaftLog, "slice", slice_one)


def test_the_simulation_detects_committing_old_term_entries_by_counting_replicas(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    one_entry_an_append(monkeypatch)
    with monkeypatch.context() as patch:
        patch.setattr(Leader, "_may_commit", lambda *_: True)
        # Who wins the elections is left to chance, and not every winner leads to the figure.
        seed = next(each for each in range(20) if "lacks committed entry" in figure_8(each))
    assert figure_8(seed) == ""


def figure_8(seed: int) -> str:
    """What goes wrong in the figure; empty if nothing does."""
    try:
        with Script(seed=seed, size=5, pre_vote=False) as script:
            play_figure_8(script)
    except AssertionError as error:
        return repr(error)
    return ""


@pytest.mark.long  # it takes many seeds
def test_the_simulation_detects_stale_reads_if_the_leader_skips_the_quorum_check(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A leader that answers on its own, cut off or paused, does not know that it was replaced."""

    def answer_at_once(self: Leader) -> None:
        reads = self.raft.reads
        number = reads.start_round(self.raft.log.commit)
        for voter in self.raft.conf.voters:
            reads.acknowledge(voter, number)
        self._confirm_reads()

    monkeypatch.setattr(Leader, "_start_reads", answer_at_once)
    busy = PLAIN | {"clients": 5, "think_seconds": 0.02, "seconds": 12.0, "fault_interval": 1.0}
    failure = first_failure(("isolate leader", "pause leader"), **busy)
    assert "answered before it began" in failure


def test_the_simulation_detects_stale_reads_if_reads_do_not_wait_for_apply(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    answer = ReadQueue.run_confirmed
    monkeypatch.setattr(ReadQueue, "run_confirmed", lambda self, _applied: answer(self, 1 << 62))
    # Where messages are lost, followers learn late what is committed.
    network = NetworkConditions(loss=0.1)
    assert "answered before it began" in first_failure((), **PLAIN, network=network)


def test_the_simulation_detects_an_applied_index_committed_later_than_its_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The index reaches the store's file one commit after the changes that it speaks of."""
    commit = Committer._commit

    def commit_and_mark_later(self: Committer) -> None:
        backend = self._backend
        marked: Callable[..., None] = backend.set
        late: list[tuple[str, bytes, bytes | None]] = getattr(self, "late", [])

        def hold_back(table: str, key: bytes, value: bytes | None) -> None:
            late.append((table, key, value))

        backend.set = hold_back  # type: ignore[method-assign]
        try:
            if len(late) > 0 and backend.idle:
                marked(*late.pop(0))
            commit(self)
        finally:
            del backend.set
            self.late = late  # type: ignore[attr-defined]

    monkeypatch.setattr(Committer, "_commit", commit_and_mark_later)
    assert "Violation" in first_failure(("crash", "crash all"))


@pytest.mark.long
def test_the_simulation_detects_a_duplicated_proposal_that_is_applied_twice(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Proposals that the network doubles become entries of their own."""
    monkeypatch.setattr(ProposalInbox, "admit", lambda _, message: bool(message.entries))
    failure = first_failure(("bad network",))
    assert "took effect twice" in failure or "nobody asked for" in failure


@pytest.mark.long  # it takes many seeds
def test_the_simulation_detects_watches_that_miss_events_after_a_snapshot_install(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Hub, "resync", lambda *_: None)
    failure = first_failure(
        ("pause", "partition", "crash"), snapshot_count=5, snapshot_catchup=0, watchers=4
    )
    assert "events" in failure or "never saw" in failure or "progress" in failure

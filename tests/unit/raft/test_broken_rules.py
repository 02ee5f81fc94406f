"""The checks can fail: each test breaks one rule on purpose and sees it caught."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from pykvd.raft import (
    ConfChange,
    EntryKind,
    InvariantError,
    Message,
    RaftError,
    ReadState,
    confchange,
)
from pykvd.raft.core import Raft
from pykvd.raft.leader import Leader
from pykvd.raft.log import RaftLog
from pykvd.raft.replication import Replication
from tests.unit.raft.checker import SafetyViolation
from tests.unit.raft.stories import parse, play
from tests.unit.raft.world import World, run

if TYPE_CHECKING:
    from collections.abc import Iterator

DATA = Path(__file__).parent / "testdata"
SEEDS = 500


def worlds(first: int = 0, **options: bool) -> Iterator[World]:
    return (World(seed, **options) for seed in range(first, first + SEEDS))


def assert_caught(found: Iterator[World], *, message: str) -> None:
    """Some run ends with a violation whose text begins with `message`."""
    for world in found:
        try:
            run(world)
        except (SafetyViolation, RaftError) as error:
            if str(error).startswith(message):
                return
    raise AssertionError(f"not noticed in {SEEDS} runs")


def play_file(name: str) -> None:
    play(parse((DATA / name).read_text()))


@pytest.mark.slow
def test_the_checks_catch_votes_and_acknowledgements_sent_before_the_sync() -> None:
    """Votes and acknowledgements that leave before `persisted`."""
    assert_caught(worlds(promises_wait=False), message="")


@pytest.mark.slow
def test_the_safety_checker_catches_two_leaders_if_nodes_vote_twice_in_a_term(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """5.2: at most one vote a term."""
    handle = Raft._handle_vote_request

    def forget_vote(self: Raft, message: Message) -> None:
        self.vote = 0
        handle(self, message)

    monkeypatch.setattr(Raft, "_handle_vote_request", forget_vote)
    assert_caught(worlds(), message="two leaders")


@pytest.mark.slow
def test_the_safety_checker_catches_votes_for_candidates_with_outdated_logs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """5.4.1: the election restriction."""
    monkeypatch.setattr(RaftLog, "is_up_to_date", lambda *_: True)
    assert_caught(worlds(), message="leader of term")


@pytest.mark.slow
def test_the_checks_catch_two_membership_changes_in_flight(monkeypatch: pytest.MonkeyPatch) -> None:
    """Thesis 4.1: one membership change at a time."""

    def check(self: Leader, data: bytes) -> None:
        confchange.apply_change(self.raft.conf, ConfChange.decode(data))

    monkeypatch.setattr(Leader, "_check_conf_change", check)
    assert_caught(worlds(first=100), message="two membership changes")  # 107 is the first


def test_the_safety_checker_catches_committing_old_term_entries_by_counting_replicas(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """5.4.2, figure 8: the term check on commit."""
    monkeypatch.setattr(Leader, "_may_commit", lambda *_: True)
    with pytest.raises((SafetyViolation, InvariantError)):
        play_file("paper_5_4_2_figure_8_old_terms.txt")


def test_the_safety_checker_catches_a_leader_counting_its_unsynced_entries_for_commit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Thesis 10.2.1: the leader counts itself when its own write is done."""

    def count_memory(self: Replication) -> bool:
        own = self.progress.get(self.raft.id)
        return own is not None and own.maybe_update(self.raft.log.last_index)

    monkeypatch.setattr(Replication, "count_own_log", count_memory)
    append = Leader._append

    def append_and_count(self: Leader, kind: EntryKind, data: bytes) -> None:
        append(self, kind, data)
        self.persisted()

    monkeypatch.setattr(Leader, "_append", append_and_count)
    with pytest.raises((SafetyViolation, InvariantError)):
        play_file("thesis_10_2_1_parallel_disk_write.txt")


def test_the_safety_checker_catches_stale_reads_served_without_a_quorum(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Thesis 6.4: a leader that was replaced must not answer from its own commit index."""

    def answer_at_once(self: Leader) -> None:
        reads = self.raft.reads
        for confirmed in reads.confirm(reads.start_round(self.raft.log.commit)):
            for request in confirmed.requests:
                if request.sender == self.raft.id:
                    self.raft.read_states.append(ReadState(confirmed.index, request.context))

    monkeypatch.setattr(Leader, "_start_reads", answer_at_once)
    with pytest.raises(SafetyViolation, match="stale read"):
        play_file("thesis_6_4_read_only.txt")


def test_the_fault_scenarios_pass_when_no_raft_rule_is_broken() -> None:
    play_file("paper_5_4_2_figure_8_old_terms.txt")
    play_file("thesis_6_4_read_only.txt")
    play_file("thesis_10_2_1_parallel_disk_write.txt")

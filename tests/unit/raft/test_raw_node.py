"""The contract of `RawNode`: what it recovers from, what it refuses, what it never does."""

from __future__ import annotations

import ast
import os
import random
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from pykvd.raft import (
    ConfChange,
    ConfChangeKind,
    ConfChangeSingle,
    ConfigError,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    InvariantError,
    Message,
    MessageKind,
    ProposalDropped,
    RaftConfig,
    RawNode,
    Role,
    Snapshot,
)
from tests.unit.raft.raw_nodes import make
from tests.unit.raft.subject import change, normal, run

if TYPE_CHECKING:
    from collections.abc import Callable

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize(
    "settings",
    [
        {"id": 0},
        {"heartbeat_ticks": 0},
        {"election_ticks": 1},
        {"election_ticks": 5, "heartbeat_ticks": 5},
        {"max_inflight_messages": 0},
        {"max_inflight_bytes": 0},
        {"max_message_bytes": 0},
        {"max_committed_bytes": 0},
        {"max_uncommitted_bytes": -1},
    ],
)
def test_invalid_raft_config_values_raise_config_error(settings: dict[str, int]) -> None:
    with pytest.raises(ConfigError):
        RaftConfig(**{"id": 1, **settings})  # type: ignore[arg-type]


def test_committed_entries_are_handed_out_in_batches_of_bounded_size() -> None:
    sizes = (100, 100, 100 << 10, 200 << 10, 300 << 10, 1)
    entries = [
        Entry(1, index, EntryKind.NORMAL, bytes(size)) for index, size in enumerate(sizes, 1)
    ]
    node = make(*entries, hard_state=HardState(1, 0, len(sizes)), voters=(1, 2, 3))
    slices = []
    while node.has_ready():
        committed = node.ready().committed_entries
        slices.append([entry.index for entry in committed])
        node.applied_to(committed[-1].index)
    assert slices == [[1, 2, 3], [4], [5], [6]]


def test_a_fresh_raw_node_has_an_empty_ready() -> None:
    node = make()
    assert not node.has_ready()
    ready = node.ready()
    assert not any(
        (ready.soft_state, ready.hard_state, ready.entries, ready.snapshot, ready.messages)
    )
    assert not any((ready.persisted_messages, ready.committed_entries, ready.read_states))
    assert not ready.must_sync


def test_proposals_reads_and_leader_transfers_raise_proposal_dropped_without_a_leader() -> None:
    node = make(voters=(1, 2))
    add = ConfChange((ConfChangeSingle(ConfChangeKind.ADD_VOTER, 3),))
    requests: list[Callable[[], None]] = [
        lambda: node.propose(b"x"),
        lambda: node.propose_conf_change(add),
        lambda: node.read_index(b"x"),
        lambda: node.transfer_leader(2),
    ]
    for request in requests:
        with pytest.raises(ProposalDropped, match="no leader"):
            request()
    assert not node.has_ready()


def test_committed_but_unapplied_entries_are_delivered_again_after_a_restart() -> None:
    node = make(normal(1, 1), normal(1, 2), hard_state=HardState(1, 0, 2), applied=1)
    assert [entry.index for entry in node.ready().committed_entries] == [2]
    assert not node.has_ready()


def test_restart_with_entries_newer_than_the_hard_state_adopts_their_term_without_a_vote() -> None:
    """The entries of term 3 were written, the hard state that came with them was not."""
    node = make(normal(1, 1), normal(3, 2), hard_state=HardState(2, 1, 1), voters=(1, 2))
    assert (node.status().term, node.status().vote) == (3, 0)
    assert node.ready().hard_state == HardState(3, 0, 1)


def test_restart_raises_a_stale_commit_index_to_the_applied_index() -> None:
    node = make(normal(1, 1), normal(1, 2), hard_state=HardState(1, 0, 0), applied=2)
    assert node.status().commit == 2


def test_on_restart_a_conf_change_followed_by_another_in_the_log_counts_as_committed() -> None:
    """At most one is in flight, so the one before was applied by a leader."""
    entries = (change(1, 1, 2), normal(1, 2), change(1, 3, 3))
    assert make(*entries, hard_state=HardState(1, 0, 0)).status().commit == 1
    assert make(*entries[:2], hard_state=HardState(1, 0, 0)).status().commit == 0


@pytest.mark.parametrize(
    "recover",
    [
        lambda: make(normal(1, 2)),
        lambda: make(normal(1, 1), normal(1, 3)),
        lambda: make(normal(2, 1), normal(1, 2)),
        lambda: make(normal(1, 1), hard_state=HardState(1, 0, 2)),
        lambda: make(normal(1, 1), applied=2),
        lambda: make(normal(1, 6), snapshot_id=(5, 1), applied=4),
    ],
)
def test_recovering_from_an_inconsistent_disk_state_raises(recover: Callable[[], RawNode]) -> None:
    with pytest.raises(InvariantError):
        recover()


def test_persisting_applying_or_compacting_beyond_what_ready_delivered_raises() -> None:
    node = make()
    with pytest.raises(InvariantError):
        node.persisted(1)
    with pytest.raises(InvariantError):
        node.applied_to(1)
    node.campaign()
    run(node)
    with pytest.raises(InvariantError):
        node.compact(2)


def test_log_compaction_keeps_later_entries_and_ignores_an_already_compacted_index() -> None:
    node = make()
    node.campaign()
    for _ in range(3):
        run(node)
        node.propose(b"x")
    run(node)
    node.compact(2)
    node.compact(1)
    assert (node.status().first_index, node.status().last_index) == (3, 4)
    node.propose(b"y")
    run(node)
    assert node.status().applied == 5


def test_a_conf_change_in_a_log_without_an_initial_configuration_raises() -> None:
    node = make(normal(1, 1), change(1, 2, 1), hard_state=HardState(1, 0, 2), voters=())
    with pytest.raises(InvariantError, match="no configuration"):
        run(node)


def test_a_node_can_campaign_after_applying_a_first_conf_change_that_adds_all_voters() -> None:
    singles = tuple(ConfChangeSingle(ConfChangeKind.ADD_VOTER, node) for node in (1, 2))
    first = Entry(1, 1, EntryKind.CONF_CHANGE, ConfChange(singles).encode())
    node = make(first, hard_state=HardState(1, 0, 1), voters=())
    node.campaign()
    assert node.status().role is Role.FOLLOWER
    run(node)
    node.campaign()
    assert node.status().role is Role.PRE_CANDIDATE


def test_the_application_can_veto_a_committed_conf_change_by_applying_an_empty_change() -> None:
    node = make(voters=(1,))
    node.campaign()
    run(node)
    node.propose_conf_change(ConfChange((ConfChangeSingle(ConfChangeKind.ADD_LEARNER, 2),)))
    while node.has_ready():
        ready = node.ready()
        node.persisted(ready.number)
        for entry in ready.committed_entries:
            node.apply_conf_change(ConfChange())
            node.applied_to(entry.index)
    assert node.status().conf_state == ConfState(voters=(1,))


def snapshot_message(index: int, term: int, voters: tuple[int, ...]) -> Message:
    snapshot = Snapshot(index, term, ConfState(voters=voters))
    return Message(MessageKind.SNAPSHOT, to=1, sender=2, term=2, snapshot=snapshot)


def test_a_snapshot_matching_the_local_log_only_advances_the_commit_index() -> None:
    node = make(normal(1, 1), normal(1, 2), hard_state=HardState(1, 0, 1), voters=(1, 2))
    node.step(snapshot_message(2, 1, (1, 2)))
    assert node.ready().snapshot is None
    assert (node.status().commit, node.status().first_index) == (2, 1)


def test_a_received_snapshot_takes_effect_only_after_it_is_persisted() -> None:
    node = make(normal(1, 1), normal(1, 2), hard_state=HardState(1, 0, 1), voters=(1, 2))
    node.step(snapshot_message(7, 2, (1, 2, 3)))
    first = node.ready()
    assert first.snapshot is not None
    assert [m.kind for m in first.persisted_messages] == [MessageKind.APPEND_RESPONSE]
    node.step(
        Message(MessageKind.APPEND, 1, 2, 2, index=7, log_term=2, commit=8, entries=(normal(2, 8),))
    )
    second = node.ready()
    assert second.snapshot is None
    assert [entry.index for entry in second.entries] == [8]
    assert not second.committed_entries
    assert node.status().conf_state.voters == (1, 2)
    node.persisted(first.number)
    assert node.status().conf_state.voters == (1, 2, 3)
    assert (node.status().applied, node.status().persisted) == (7, 7)
    node.persisted(second.number)
    assert [entry.index for entry in node.ready().committed_entries] == [8]


def test_a_snapshot_for_a_cluster_without_this_member_is_ignored() -> None:
    node = make(voters=(1, 2))
    node.step(snapshot_message(7, 2, (2, 3)))
    assert node.ready().snapshot is None


def test_a_leader_message_that_conflicts_with_the_committed_log_raises_an_invariant_error() -> None:
    node = make(normal(1, 1), hard_state=HardState(1, 0, 1), voters=(1, 2))
    with pytest.raises(InvariantError, match="past the last entry"):
        node.step(Message(MessageKind.HEARTBEAT, 1, 2, 2, commit=5))
    entries = (normal(2, 1),)
    with pytest.raises(InvariantError, match="conflicts with committed"):
        make(normal(1, 1), hard_state=HardState(1, 0, 1)).step(
            Message(MessageKind.APPEND, 1, 2, 2, index=1, log_term=1, entries=entries)
        )


def test_a_leader_ignores_a_proposal_addressed_to_an_earlier_term() -> None:
    """Its proposer gives it to the next leader itself."""
    node = make(normal(4, 1), hard_state=HardState(4, 0, 1))
    node.campaign()
    run(node)
    assert (node.role, node.term) == (Role.LEADER, 5)
    entries = (Entry(0, 0, EntryKind.NORMAL, b"x"),)
    for term, last_index in ((4, 2), (0, 2), (5, 3)):
        fields = {"term": term, "index": 1, "log_term": 1, "entries": entries}
        node.step(Message(MessageKind.PROPOSE, to=1, sender=2, **fields))
        assert node.status().last_index == last_index


def test_messages_addressed_to_another_node_or_sent_by_the_node_itself_are_ignored() -> None:
    node = make(voters=(1, 2))
    node.step(Message(MessageKind.HEARTBEAT, to=3, sender=2, term=5))
    node.step(Message(MessageKind.HEARTBEAT, to=1, sender=1, term=5))
    assert node.status().term == 0


def in_role(role: Role) -> RawNode:
    """Member 1 of three, at term 2, in `role`."""
    node = make(normal(1, 1), hard_state=HardState(1, 0, 1), voters=(1, 2, 3))
    run(node)
    if role is Role.FOLLOWER:
        node.step(Message(MessageKind.HEARTBEAT, to=1, sender=2, term=2))
        return node
    node.campaign()
    if role >= Role.CANDIDATE:
        node.step(Message(MessageKind.PRE_VOTE_RESPONSE, to=1, sender=2, term=2))
        run(node)
    if role is Role.LEADER:
        node.step(Message(MessageKind.VOTE_RESPONSE, to=1, sender=2, term=2))
        run(node)
    assert node.status().role is role
    return node


@pytest.mark.parametrize("role", Role)
@pytest.mark.parametrize("kind", MessageKind)
@pytest.mark.parametrize("term", [1, 2, 3])
@pytest.mark.parametrize("reject", [False, True])
def test_no_message_in_any_role_lowers_term_or_commit_or_changes_the_vote(
    role: Role, kind: MessageKind, term: int, reject: bool
) -> None:
    node = in_role(role)
    before = node.status()
    message = Message(
        kind,
        to=1,
        sender=3,
        term=term,
        index=1,
        log_term=1,
        entries=(normal(term, 2),) if kind in (MessageKind.APPEND, MessageKind.PROPOSE) else (),
        snapshot=Snapshot(1, 1, ConfState(voters=(1, 2, 3)))
        if kind is MessageKind.SNAPSHOT
        else None,
        reject=reject,
    )
    node.step(message)
    run(node)
    after = node.status()
    assert after.term >= before.term
    assert after.commit >= before.commit
    if after.term == before.term and before.vote:
        assert after.vote == before.vote
    if role is Role.LEADER and after.term == before.term:
        assert after.role is Role.LEADER


def test_the_raft_core_imports_no_io_modules() -> None:
    allowed = {
        *("__future__", "collections", "collections.abc", "dataclasses", "enum"),
        *("random", "struct", "typing", "pykvd.common.lazy"),
    }
    for path in sorted((ROOT / "pykvd" / "raft").glob("*.py")):
        for node in ast.walk(ast.parse(path.read_text())):
            names: list[str] = []
            if isinstance(node, ast.Import):
                names = [alias.name for alias in node.names]
            elif isinstance(node, ast.ImportFrom):
                names = [node.module or ""]
            for name in names:
                assert name in allowed or name.startswith("pykvd.raft"), f"{path.name}: {name}"


def test_the_raft_simulation_is_deterministic_regardless_of_pythonhashseed() -> None:
    code = (
        "from tests.unit.raft.world import World, run\n"
        "world = run(World(7))\n"
        "print(world.rng.getrandbits(64), sorted(world.checker.digests.items()))\n"
    )
    outputs = {
        subprocess.run(
            [sys.executable, "-c", code],
            env={**os.environ, "PYTHONHASHSEED": seed},
            cwd=ROOT,
            capture_output=True,
            text=True,
            check=True,
            timeout=60,
        ).stdout
        for seed in ("1", "2")
    }
    assert len(outputs) == 1


@pytest.mark.parametrize("streaming", [True, False])
def test_read_index_heartbeats_trigger_at_most_one_append_probe_per_tick(streaming: bool) -> None:
    """An append in flight is no sign of a loss, however many heartbeats reads need."""
    node = make(voters=(1, 2))
    node.campaign()
    run(node)
    for kind in (MessageKind.PRE_VOTE_RESPONSE, MessageKind.VOTE_RESPONSE):
        node.step(Message(kind, to=1, sender=2, term=1))
        run(node)
    node.step(Message(MessageKind.APPEND_RESPONSE, to=1, sender=2, term=1, index=1))
    if not streaming:
        node.report_unreachable(2)
    node.propose(b"in flight")
    run(node)

    def probes_after_a_read() -> int:
        node.read_index(b"read")
        context = node.ready().messages[-1].context
        node.step(Message(MessageKind.HEARTBEAT_RESPONSE, to=1, sender=2, term=1, context=context))
        ready = node.ready()
        assert len(ready.read_states) == 1
        return sum(each.kind is MessageKind.APPEND for each in ready.messages)

    assert [probes_after_a_read() for _ in range(3)] == [1, 0, 0]
    node.tick()
    assert [probes_after_a_read() for _ in range(2)] == [1, 0]


def test_a_late_acknowledgement_from_before_a_snapshot_causes_no_second_snapshot() -> None:
    """A slow disk acknowledges old entries after the transfer (seeds 7901177 and 7901890)."""
    node = in_role(Role.LEADER)

    def acknowledge(sender: int, index: int) -> list[MessageKind]:
        run(node)
        node.step(Message(MessageKind.APPEND_RESPONSE, to=1, sender=sender, term=2, index=index))
        ready = node.ready()
        node.persisted(ready.number)
        for entry in ready.committed_entries:
            node.applied_to(entry.index)
        return [each.kind for each in ready.messages if each.to == 3]

    node.propose(b"a")
    acknowledge(2, 3)
    node.compact(3)
    assert acknowledge(3, 1) == [MessageKind.SNAPSHOT]
    node.report_snapshot(3, ok=True)
    assert acknowledge(3, 2) == [MessageKind.APPEND]


@pytest.mark.parametrize(
    ("conf", "partners"),
    [
        (ConfState(voters=(1, 2, 3), learners=(4,)), {2, 3}),
        (ConfState(voters=(1,)), set()),
        (ConfState(voters=(1, 2, 3, 4)), set()),
        (ConfState(voters=(1, 2, 4), voters_outgoing=(1, 2, 3)), {2}),
    ],
    ids=str,
)
def test_commits_with_is_true_only_for_followers_that_form_a_quorum_with_the_leader_alone(
    conf: ConfState, partners: set[int]
) -> None:
    node = RawNode(
        RaftConfig(id=1),
        hard_state=HardState(),
        conf_state=conf,
        snapshot_id=(0, 0),
        entries=(),
        applied=0,
        rng=random.Random(1),
    )
    assert not node.commits_with(2)
    node.step(Message(MessageKind.TIMEOUT_NOW, to=1, sender=2))
    run(node)
    for voter in (2, 3):
        node.step(Message(MessageKind.VOTE_RESPONSE, to=1, sender=voter, term=1))
    assert node.role is Role.LEADER
    assert {peer for peer in range(6) if node.commits_with(peer)} == partners

"""A leader whose followers answer late, in part or never."""

import pytest

from pykvd.raft import ConfChangeKind, ProgressState, ProposalDropped, Role
from pykvd.raft import MessageKind as Kind
from pykvd.raft.leader import MAX_EARLY_CHANGES
from pykvd.raft.read_only import MAX_ROUNDS
from tests.unit.raft.subject import change, change_of, leading, normal, receivers


@pytest.mark.parametrize(
    ("check_quorum", "answering", "stays"),
    [(True, [2], True), (True, [], False), (False, [], True)],
)
def test_a_leader_counts_itself_when_it_checks_for_a_majority(check_quorum, answering, stays):
    leader = leading(check_quorum=check_quorum)
    for _ in range(3):
        for peer in answering:
            leader.hears(Kind.HEARTBEAT_RESPONSE, peer)
        leader.ticks(10)
    assert (leader.node.role is Role.LEADER) is stays


# Proposals


def test_proposals_over_the_uncommitted_size_limit_are_dropped_except_a_single_large_entry():
    leader = leading(max_uncommitted_bytes=1000)
    leader.proposes(5000)
    leader.acknowledged(4, by=[2])
    leader.proposes(400, 400)
    leader.acknowledged(5, by=[2])
    leader.proposes(400)
    with pytest.raises(ProposalDropped, match="too much uncommitted"):
        leader.proposes(400)


def test_a_leader_confirms_to_an_asking_follower_that_all_its_forwarded_proposals_arrived():
    leader = leading()
    leader.hears(Kind.PROPOSE, 2, index=1, log_term=1, entries=[normal()])
    (answer,) = leader.hears(Kind.PROPOSE, 2, index=2, log_term=1)
    assert (answer.index, answer.reject) == (2, False)


# Membership


def test_conf_changes_proposed_while_one_is_pending_queue_up_to_a_limit_and_block_no_write():
    leader, learners = leading(), range(4, 40)
    leader.hears(
        Kind.PROPOSE, 2, index=1, log_term=1, entries=[change(0, 0, learners[0]), normal()]
    )
    leader.hears(
        Kind.PROPOSE, 2, index=2, log_term=1, entries=[change(0, 0, each) for each in learners[1:]]
    )
    assert leader.node.status().last_index == 5
    for _ in learners:
        leader.acknowledged(leader.node.status().last_index, by=[2])
    assert leader.node.status().conf_state.learners == tuple(learners[: 1 + MAX_EARLY_CHANGES])


def test_the_leader_appends_exactly_one_entry_to_leave_a_joint_configuration():
    leader = leading()
    leader.node.propose_conf_change(change_of(ConfChangeKind.ADD_VOTER, 4, 5))
    leader.proposes(1)
    for index, is_joint in (5, True), (6, False):
        leader.acknowledged(index, by=[2, 3])
        status = leader.node.status()
        assert status.conf_state.is_joint is status.changing is is_joint
        assert status.last_index == 6


@pytest.mark.parametrize("kind", [ConfChangeKind.REMOVE, ConfChangeKind.ADD_LEARNER])
def test_a_removed_or_demoted_leader_transfers_leadership_to_an_up_to_date_follower(kind):
    leader = leading(voters=(1, 2, 3, 4))
    leader.node.propose_conf_change(change_of(kind, 1))
    leader.proposes(1)
    leader.acknowledged(4, by=[3, 4])
    leader.acknowledged(5, by=[3, 4])  # it was sent before the change was committed
    assert leader.node.role is Role.LEADER
    sent = leader.acknowledged(6, by=[3, 4])
    assert (receivers(Kind.APPEND, sent), receivers(Kind.TIMEOUT_NOW, sent)) == ([2, 3, 4], [3])


def test_a_leadership_transfer_continues_across_a_conf_change_for_another_member():
    leader = leading()
    leader.node.propose_conf_change(change_of(ConfChangeKind.ADD_LEARNER, 4))
    leader.node.transfer_leader(3)
    leader.acknowledged(4, by=[2])
    assert receivers(Kind.TIMEOUT_NOW, leader.acknowledged(4, by=[3])) == [3]


# Reads


def test_a_leader_given_reordered_read_index_requests_responds_to_the_followers_newest():
    leader = leading()
    leader.step(Kind.READ_INDEX, 3, context=b"2")
    heartbeat, _ = leader.hears(Kind.READ_INDEX, 3, context=b"1")
    (answer,) = leader.hears(Kind.HEARTBEAT_RESPONSE, 2, context=heartbeat.context)
    assert (answer.to, answer.context, answer.index) == (3, b"2", 3)


def test_reads_queued_by_the_in_flight_limit_are_confirmed_after_a_heartbeat_response():
    leader = leading(voters=(1, 2))
    sent = [each for _ in range(MAX_ROUNDS + 5) for each in leader.reads()]
    (last,) = leader.hears(Kind.HEARTBEAT_RESPONSE, 2, context=sent[-1].context)
    leader.step(Kind.HEARTBEAT_RESPONSE, 2, context=last.context)
    assert len(leader.node.ready().read_states) == 5


def test_an_unresponsive_follower_gets_periodic_heartbeats_but_none_for_read_index():
    leader = leading()
    for _ in range(2 * MAX_ROUNDS):
        leader.hears(Kind.HEARTBEAT_RESPONSE, 2, context=leader.reads()[0].context)
    assert receivers(Kind.HEARTBEAT, leader.reads()) == [2]
    assert receivers(Kind.HEARTBEAT, leader.ticks(1)) == [2, 3]


# Replication


def test_a_large_entry_is_withheld_from_a_probed_follower_until_it_acknowledges():
    leader = leading()
    leader.node.report_unreachable(3)
    assert {each.to: len(each.entries) for each in leader.proposes(100_000)} == {2: 1, 3: 0}
    assert [len(each.entries) for each in leader.acknowledged(3, by=[3])] == [1]


def test_a_follower_reported_unreachable_is_probed_and_returns_to_replicate_state_on_its_ack():
    leader = leading()
    leader.node.compact(3)
    leader.node.report_unreachable(3)
    leader.node.report_unreachable(404)
    assert receivers(Kind.APPEND, leader.hears(Kind.HEARTBEAT_RESPONSE, 3)) == [3]
    leader.acknowledged(3, by=[3])
    assert leader.node.status().progress[3].state is ProgressState.REPLICATE


def test_a_follower_whose_in_flight_entries_were_lost_and_compacted_gets_a_snapshot():
    leader = leading(max_inflight_messages=1)
    for index in 4, 5:
        leader.proposes(1)
        leader.acknowledged(index, by=[2])
    leader.node.compact(5)
    (probe,) = leader.hears(Kind.HEARTBEAT_RESPONSE, 3)
    sent = leader.hears(Kind.APPEND_RESPONSE, 3, index=probe.index, reject=True)
    assert receivers(Kind.SNAPSHOT, sent) == [3]


def sending_a_snapshot():
    """A leader that has compacted entry 4, and sends its state at 5 to member 3."""
    leader = leading()
    leader.proposes(1, 1000)
    leader.acknowledged(5, by=[2])
    leader.node.compact(4)
    (sent,) = leader.hears(Kind.APPEND_RESPONSE, 3, index=5, reject=True)
    assert sent.snapshot.index == 5
    return leader


def test_appends_pause_during_a_snapshot_until_the_follower_acks_an_index_still_in_the_log():
    leader = sending_a_snapshot()
    leader.node.report_unreachable(3)
    assert leader.hears(Kind.HEARTBEAT_RESPONSE, 3) == []
    (append,) = leader.acknowledged(4, by=[3])
    assert [each.index for each in append.entries] == [5]


@pytest.mark.parametrize("has_arrived", [False, True])
@pytest.mark.parametrize(("spare_bytes", "first_index"), [(500, 6), (150, 8)])
def test_log_compaction_retains_a_bounded_tail_for_a_follower_receiving_a_snapshot(
    has_arrived, spare_bytes, first_index
):
    leader = sending_a_snapshot()
    if has_arrived:
        leader.node.report_snapshot(3, ok=True)
    leader.proposes(100, 100, 1000)
    leader.acknowledged(8, by=[2])
    leader.node.compact(7, spare_bytes)
    assert leader.node.status().first_index == first_index

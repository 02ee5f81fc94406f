"""Whom a member votes for, and when it campaigns (figure 2; thesis 3.10, 4.2.3 and 9.6)."""

import pytest

from pykvd.raft import HardState, Role
from pykvd.raft import MessageKind as Kind
from tests.unit.raft.subject import Subject, change, following, normal, receivers

UP_TO_DATE = {"index": 2, "log_term": 2}

#: What member 2 has sent in term 3; the request, its sender and its term; whether it is granted.
REQUESTS = {
    "the same candidate asks again": (Kind.VOTE, Kind.VOTE, 2, 3, True),
    "a second candidate": (Kind.VOTE, Kind.VOTE, 3, 3, False),
    "a pre-vote for the term of the vote": (Kind.VOTE, Kind.PRE_VOTE, 3, 3, False),
    "a pre-vote for the next term": (Kind.VOTE, Kind.PRE_VOTE, 3, 4, True),
    "the term has a leader": (Kind.HEARTBEAT, Kind.VOTE, 3, 3, False),
}


@pytest.mark.parametrize("row", REQUESTS.values(), ids=REQUESTS)
def test_a_member_grants_votes_and_pre_votes_to_only_one_candidate_per_term(row):
    before, kind, sender, term, is_granted = row
    voter = Subject()
    voter.hears(before, 2, term=3, **UP_TO_DATE)
    (answer,) = voter.hears(kind, sender, term=term, **UP_TO_DATE)
    assert answer.reject is not is_granted


@pytest.mark.parametrize("voters", [(1, 2, 3), (2, 3)], ids=["voter", "learner"])
def test_pre_votes_are_ignored_for_one_election_timeout_after_hearing_from_the_leader(voters):
    member, ignored = following(voters=voters), []
    for tick in range(25):
        if not member.hears(Kind.PRE_VOTE, 3, term=3, **UP_TO_DATE):
            ignored.append(tick)
        member.ticks(1)
    assert ignored == [*range(10)]


def test_a_vote_in_the_current_term_is_synced_before_the_response_is_sent():
    voter = Subject(term=3)
    voter.step(Kind.VOTE, 2, **UP_TO_DATE)
    ready = voter.node.ready()
    assert (ready.hard_state, ready.must_sync, ready.messages) == (HardState(3, 2, 2), True, [])


def test_a_pre_vote_rejection_with_a_higher_term_advances_the_local_term():
    member = Subject()
    member.step(Kind.PRE_VOTE_RESPONSE, 2, term=7, reject=True)
    assert member.node.has_ready()
    assert member.node.ready().hard_state == HardState(7, commit=2)


@pytest.mark.parametrize(
    ("kind", "check_quorum", "pre_vote", "terms"),
    [
        (Kind.HEARTBEAT, True, False, [2]),
        (Kind.HEARTBEAT, False, True, [2]),
        (Kind.HEARTBEAT, False, False, []),
        (Kind.APPEND_RESPONSE, True, True, []),
    ],
)
def test_a_stale_leader_is_told_the_new_term_only_with_check_quorum_or_pre_vote(
    kind, check_quorum, pre_vote, terms
):
    member = Subject(check_quorum=check_quorum, pre_vote=pre_vote)
    assert [each.term for each in member.hears(kind, 2, term=1)] == terms


def test_a_sole_voter_becomes_leader_only_when_its_latest_self_vote_is_persisted():
    node = Subject(voters=(1,)).node
    node.campaign()
    first = node.ready()
    node.campaign()
    second = node.ready()
    node.persisted(first.number)
    assert node.role is Role.CANDIDATE
    node.persisted(second.number)
    assert node.role is Role.LEADER


@pytest.mark.parametrize(
    ("is_candidate", "kind"), [(True, Kind.VOTE), (False, Kind.PRE_VOTE_RESPONSE)]
)
def test_learning_of_a_higher_term_restarts_the_full_election_timeout(is_candidate, kind):
    member = Subject(delay=0)
    if is_candidate:
        member.node.campaign()
    member.ticks(9)
    member.hears(kind, 2, term=5, reject=not is_candidate)
    assert member.ticks(9) == []
    assert receivers(Kind.PRE_VOTE, member.ticks(1)) == [2, 3]


@pytest.mark.parametrize(
    ("entry", "role"), [(normal(2, 3), Role.PRE_CANDIDATE), (change(2, 3, 4), Role.FOLLOWER)]
)
def test_a_pre_candidate_steps_down_if_a_rejection_reveals_a_committed_conf_change(entry, role):
    candidate, follower = Subject(entry), following(entry)
    candidate.node.campaign()
    for each in candidate, follower:
        each.hears(Kind.PRE_VOTE_RESPONSE, 3, reject=True, commit=3, log_term=2)
        assert each.node.commit == 3
    assert (candidate.node.role, follower.node.leader) == (role, 2)


def test_a_member_barred_from_campaigning_still_accepts_a_leadership_transfer():
    member = following()
    member.node.allow_campaigns(allowed=False)
    assert member.ticks(50) == []
    assert receivers(Kind.VOTE, member.hears(Kind.TIMEOUT_NOW, 2)) == [2, 3]


def test_timeout_now_starts_a_campaign_once_a_pending_committed_conf_change_is_applied():
    member = following(normal(2, 3), change(2, 4, 4))
    member.step(Kind.HEARTBEAT, 2, commit=4)
    assert receivers(Kind.VOTE, member.hears(Kind.TIMEOUT_NOW, 2)) == [2, 3]

"""A follower whose disk lags, or whose requests to the leader go unanswered."""

from pykvd.raft import ConfState, Link, Role, Snapshot
from pykvd.raft import MessageKind as Kind
from pykvd.raft.read_only import MAX_ROUNDS
from tests.unit.raft.subject import change, following, normal, receivers

# The log


def test_an_entry_that_replaces_a_durable_one_is_applied_only_after_its_own_write():
    follower = following(normal(2, 3))
    node = follower.node
    follower.step(Kind.APPEND, 3, term=3, index=2, log_term=2, entries=[normal(3, 3)])
    write = node.ready()
    follower.step(Kind.COMMIT, 3, index=3, log_term=3, commit=3)
    assert node.has_ready()
    assert not node.ready().committed_entries
    assert not node.has_ready()
    node.persisted(write.number)
    assert node.ready().committed_entries == [normal(3, 3)]


def test_a_follower_commits_up_to_the_lower_of_matched_index_and_leader_commit():
    for index, commit in (3, 4), (4, 3):
        follower = following(normal(2, 3), normal(2, 4))
        follower.hears(Kind.COMMIT, 2, index=index, log_term=2, commit=commit)
        assert follower.node.commit == 3


def test_a_follower_persisting_two_snapshots_adopts_only_the_newer_snapshots_membership():
    follower, writes = following(), []
    node = follower.node
    for index, voters in (7, (1, 2)), (9, (1, 2, 4)):
        follower.step(Kind.SNAPSHOT, 2, snapshot=Snapshot(index, 2, ConfState(voters)))
        writes.append(node.ready())
    node.persisted(writes[0].number)
    node.campaign()
    assert (node.role, node.status().conf_state.voters) == (Role.FOLLOWER, (1, 2, 3))
    assert node.log_state() == ((2, 0), (9, 2), False)
    node.persisted(writes[1].number)
    node.campaign()
    assert receivers(Kind.PRE_VOTE, node.ready().messages) == [2, 4]


def test_a_follower_reports_a_pending_membership_change_until_it_is_applied():
    follower = following(normal(2, 3), change(2, 4, 4))
    assert follower.node.log_state() == ((2, 2), (4, 2), True)
    follower.hears(Kind.HEARTBEAT, 2, commit=4)
    assert follower.node.log_state() == ((4, 2), (4, 2), False)


def test_reading_a_log_range_returns_none_if_any_of_its_entries_is_missing():
    node = following(normal(2, 3), normal(2, 4)).node
    node.compact(2, spare_bytes=1000)
    assert node.entries(2, 4) == [normal(2, 3), normal(2, 4)]
    assert (node.entries(1, 4), node.entries(2, 5)) == (None, None)


# Requests to the leader


def test_a_pending_read_index_request_is_resent_to_the_next_leader():
    follower = following()
    follower.reads()
    assert follower.hears(Kind.VOTE_RESPONSE, 3, term=3, reject=True) == []
    assert receivers(Kind.READ_INDEX, follower.hears(Kind.HEARTBEAT, 3)) == [3]


def test_a_follower_limits_the_read_index_requests_it_sends_to_an_unresponsive_leader():
    follower = following()
    assert sum(len(follower.reads()) for _ in range(2 * MAX_ROUNDS)) == MAX_ROUNDS


def test_on_reconnect_a_follower_asks_the_leader_about_a_proposal_not_yet_seen_in_its_log():
    follower = following()
    follower.proposes(1)
    assert follower.link(2, Link.DOWN) == follower.link(3, Link.UP) == []
    assert receivers(Kind.PROPOSE, follower.link(2, Link.UP)) == [2]
    entries = [normal(2, 3)._replace(data=bytes(1))]
    follower.hears(Kind.APPEND, 2, index=2, log_term=2, entries=entries)
    assert follower.link(2, Link.UP) == []


def test_a_follower_resends_a_forwarded_proposal_only_if_the_leader_reports_it_missing():
    follower = following()
    _, second = follower.proposes(1, 2)
    answer = {"index": second.index, "context": second.context}
    assert follower.hears(Kind.PROPOSE_RESPONSE, 2, **answer) == []
    (repeated,) = follower.hears(Kind.PROPOSE_RESPONSE, 2, reject=True, **answer)
    assert repeated.entries == second.entries


def test_a_follower_without_a_leader_sends_no_probe_for_an_overdue_forwarded_proposal():
    follower = following()
    follower.proposes(1)
    follower.node.campaign()
    assert receivers(Kind.PROPOSE, follower.ticks(5)) == []

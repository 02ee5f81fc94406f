"""Members that join, learn, vote, lead and leave, while writes go on."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from pykvd.pb import rpc_pb2
from tests.harness import Client, Failure, WatchStream, free_port, wait_until
from tests.harness.methods import (
    HASH_KV,
    HEALTH,
    MEMBER_LIST,
    MEMBER_UPDATE,
    PUT,
    RANGE,
    STATUS,
    TIME_TO_LIVE,
    TXN,
)
from tests.integration.cluster.cluster import NAMES, QUICK, Cluster, clustered
from tests.integration.cluster.load import Load
from tests.integration.cluster.requests import (
    UNHEALTHY,
    add,
    get,
    move_leader,
    promote,
    put,
    remove,
    when_connected,
)

if TYPE_CHECKING:
    from tests.harness.methods import Method
    from tests.integration.cluster.cluster import Member

#: The log is compacted so soon that a member that was down needs a snapshot.
SHORT_LOG = (*QUICK, "--snapshot-count=100", "--snapshot-catchup-entries=10")
NOT_FOR_LEARNERS = Failure("FAILED_PRECONDITION", "etcdserver: rpc not supported for learner")
NOT_IN_SYNC = "etcdserver: can only promote a learner member which is in sync with leader"


def snapshots_installed(member: Member) -> int:
    """How often the member's log tells of a snapshot since it was started."""
    return member.messages().count("installed a snapshot")


def free_url() -> str:
    """An unused peer URL."""
    return f"http://127.0.0.1:{free_port()}"


def test_a_member_that_was_down_catches_up_by_snapshot() -> None:
    with clustered(flags=SHORT_LOG) as cluster:
        cluster.start()
        leader = cluster.leader()
        follower = cluster.followers()[0]
        with Load(cluster, watch=False) as load:
            load.wait_progress(100)
            follower.kill()
            load.wait_progress(600)
            follower.start()
            wait_until(lambda: snapshots_installed(follower) > 0, "a snapshot to be installed")
            load.wait_progress(100)
        load.check()
        assert cluster.leader() is leader


def test_a_learner_joins_by_snapshot_while_writes_go_on_and_becomes_a_voter() -> None:
    with clustered(flags=SHORT_LOG) as cluster:
        cluster.start()
        leader = cluster.leader()
        follower, other = cluster.followers()
        with Load(cluster, watch=False) as load:
            load.wait_progress(300)
            newcomer = cluster.newcomer("n4")
            added = when_connected(lambda: add(follower, [newcomer.peer_url], learner=True))
            assert isinstance(added, rpc_pb2.Member)
            assert added.isLearner
            assert not added.name
            refusal = Failure("FAILED_PRECONDITION", NOT_IN_SYNC)
            assert promote(leader, added.ID) == promote(other, added.ID) == refusal
            too_many = "etcdserver: too many learner members in cluster"
            assert when_connected(lambda: add(leader, [free_url()], learner=True)) == Failure(
                "FAILED_PRECONDITION", too_many
            )
            newcomer.start()
            assert snapshots_installed(newcomer) == 1
            assert "failed to publish" not in newcomer.messages()
            load.wait_progress(100)
            check_learner(newcomer)
            promote_when_ready(follower, added.ID)
            load.wait_progress(100)
        load.check()
        put(newcomer, b"voter", b"v")
        assert get(newcomer, b"voter") == b"v"
        assert move_leader(leader, added.ID) is None
        assert cluster.leader() is newcomer


def promote_when_ready(through: Member, member_id: int) -> None:
    """Promote a learner; until it is in sync that is all the refusal may say."""

    def promoted() -> bool:
        refusal = promote(through, member_id)
        assert refusal is None or refusal.text == NOT_IN_SYNC
        return refusal is None

    wait_until(promoted, "the learner to be in sync")


def check_learner(learner: Member) -> None:
    """What a learner serves, and how it refuses the rest."""
    assert learner.call(STATUS).isLearner
    assert get(learner, b"p/left", serializable=True) is not None
    with Client(learner.endpoint) as client:
        assert sum(len(part.blob) for part in client.snapshot()) > 0
        requests: list[tuple[Method[Any, Any], Any]] = [
            (RANGE, rpc_pb2.RangeRequest(key=b"x")),
            (PUT, rpc_pb2.PutRequest(key=b"x")),
            (TXN, rpc_pb2.TxnRequest()),
            (MEMBER_LIST, rpc_pb2.MemberListRequest()),
            (HASH_KV, rpc_pb2.HashKVRequest()),
            (TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=1)),
            (HEALTH, HEALTH.request()),
        ]
        for method, request in requests:
            assert client.attempt(method, request) == NOT_FOR_LEARNERS, method.path
        with WatchStream(client) as stream:
            stream.wait(lambda: stream.failure is not None, "the watch to be refused")
            assert stream.failure == NOT_FOR_LEARNERS


@pytest.mark.long
def test_an_added_voter_serves_writes_and_exits_cleanly_when_it_is_removed(three: Cluster) -> None:
    follower = three.followers()[0]
    newcomer = three.newcomer("n4")
    try:
        added = when_connected(lambda: add(follower, [newcomer.peer_url]))
        assert isinstance(added, rpc_pb2.Member), added
        newcomer.start()
        assert three.member_list(newcomer)[added.ID].name == "n4"
        put(newcomer, b"four", b"v")
        three.wait_equal()
        assert when_connected(lambda: remove(follower, added.ID)) is None
        assert newcomer.wait_exit() == 0
        told = newcomer.messages()
        assert told.count("this member has been removed") == 1
        assert "this member was removed from its cluster and ends" in told
        assert "fatal" not in {line["level"] for line in newcomer.log()}
    finally:
        del three.by_name["n4"]
        newcomer.kill()
    assert get(follower, b"four") == b"v"


def test_adding_a_member_with_invalid_or_taken_peer_urls_is_refused(three: Cluster) -> None:
    leader, follower = three.leader(), three.followers()[0]
    invalid = Failure("INVALID_ARGUMENT", "etcdserver: given member URLs are invalid")
    for urls in ([], ["127.0.0.1:1"], ["ftp://127.0.0.1:1"], ["http://127.0.0.1"]):
        assert add(follower, urls, learner=True) == invalid
    taken = Failure("FAILED_PRECONDITION", "etcdserver: Peer URLs already exists")
    assert when_connected(lambda: add(follower, [leader.peer_url], learner=True)) == taken


def test_while_a_member_is_down_adding_a_learner_works_but_adding_a_voter_is_refused(
    three: Cluster,
) -> None:
    three.followers()[0].kill()
    leader = three.leader()
    assert add(leader, [free_url()]) == UNHEALTHY
    assert remove(leader, add(leader, [free_url()], learner=True).ID) is None


def test_removing_promoting_or_updating_an_unknown_member_fails_as_not_found(
    three: Cluster,
) -> None:
    for member in three:
        missing = Failure("NOT_FOUND", "etcdserver: member not found")
        assert remove(member, 1234) == missing
        assert promote(member, 1234) == missing
        update = rpc_pb2.MemberUpdateRequest(ID=1234, peerURLs=[free_url()])
        assert member.ask(MEMBER_UPDATE, update) == missing


def test_member_update_changes_peer_urls_and_refuses_a_url_of_another_member(
    three: Cluster,
) -> None:
    leader, follower = three.leader(), three.followers()[0]
    taken = rpc_pb2.MemberUpdateRequest(ID=follower.id, peerURLs=[leader.peer_url])
    assert leader.ask(MEMBER_UPDATE, taken) == Failure(
        "FAILED_PRECONDITION", "etcdserver: Peer URLs already exists"
    )
    both = sorted([follower.peer_url, free_url()])
    leader.call(MEMBER_UPDATE, rpc_pb2.MemberUpdateRequest(ID=follower.id, peerURLs=both))
    assert list(three.member_list(follower)[follower.id].peerURLs) == both
    one = rpc_pb2.MemberUpdateRequest(ID=follower.id, peerURLs=[follower.peer_url])
    follower.call(MEMBER_UPDATE, one)
    assert list(three.member_list(leader)[follower.id].peerURLs) == [follower.peer_url]


def test_a_member_keeps_serving_after_its_peer_url_is_changed_to_an_unused_address(
    three: Cluster,
) -> None:
    for member in (three.followers()[0], three.leader()):
        moved = rpc_pb2.MemberUpdateRequest(ID=member.id, peerURLs=[free_url()])
        assert not isinstance(member.ask(MEMBER_UPDATE, moved), Failure)
        for each in three:
            put(each, b"moved", each.name.encode())
        back = rpc_pb2.MemberUpdateRequest(ID=member.id, peerURLs=[member.peer_url])
        member.call(MEMBER_UPDATE, back)


def test_a_voter_cannot_be_promoted(three: Cluster) -> None:
    refusal = Failure("FAILED_PRECONDITION", "etcdserver: can only promote a learner member")
    for member in three:
        assert promote(member, three.leader().id) == refusal


@pytest.mark.in_ci("n1")
@pytest.mark.parametrize("name", NAMES)
def test_move_leader_under_load_transfers_leadership_to_any_member_without_losing_writes(
    three: Cluster, name: str
) -> None:
    leader, target = three.leader(), three[name]
    with Load(three, writers=2, watch=False) as load:
        load.wait_progress(20)
        assert move_leader(leader, target.id) is None
        assert three.leader() is target
        load.wait_progress(20)
    load.check()


def test_move_leader_is_refused_at_a_follower_and_to_an_unknown_member_or_learner(
    three: Cluster,
) -> None:
    leader, follower = three.leader(), three.followers()[0]
    assert move_leader(follower, follower.id) == Failure(
        "FAILED_PRECONDITION", "etcdserver: not leader"
    )
    bad = Failure("FAILED_PRECONDITION", "etcdserver: bad leader transferee")
    assert move_leader(leader, 1234) == bad
    learner = when_connected(lambda: add(leader, [free_url()], learner=True))
    assert isinstance(learner, rpc_pb2.Member)
    assert move_leader(leader, learner.ID) == bad
    assert remove(follower, learner.ID) is None
    assert three.leader() is leader


def test_a_removed_members_address_can_be_added_again_with_a_new_id(three: Cluster) -> None:
    """The ids of removed members are never used again, so each addition needs a new one."""
    leader, url = three.leader(), free_url()
    seen = set()
    for _ in range(3):
        learner = when_connected(lambda: add(leader, [url], learner=True))
        assert not isinstance(learner, Failure)
        assert remove(leader, learner.ID) is None
        seen.add(learner.ID)
    assert len(seen) == 3

"""Every method at a follower while its leader fails: the usual answer, and each effect once."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from pykvd.common.etcd.methods import HEALTH_WATCH, REFLECTION, REFLECTION_V1ALPHA
from pykvd.pb import quota_pb2, reflection_pb2, v3election_pb2, v3lock_pb2
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import Client, free_port
from tests.harness import methods as m
from tests.integration.auth import accounts
from tests.integration.auth.rpc_table import BEGIN, ROWS, VOTE, identified, made, streamed, unary
from tests.integration.auth.served import served_paths
from tests.integration.cluster.cluster import QUICK, clustered
from tests.integration.cluster.requests import add, grant, promote

FLAGS = (*QUICK, *accounts.FLAGS, "--strict-reconfig-check=false", "--max-learners=3")
KEPT, REVOKED, REVOKED_ONCE = 1, 2, 3
RENEWAL = rpc.LeaseKeepAliveRequest(ID=KEPT)
FAULTS = ("kill", "kill in flight", "stop", "freeze")
#: The requests of these methods in `ROWS` need no preparation, and change nothing.
READS = """
    KV/Range KV/RangeStream Watch/Watch Lease/LeaseTimeToLive Lease/LeaseLeases Election/Observe
    Maintenance/Status Maintenance/Defragment Maintenance/Hash Maintenance/HashKV
    Maintenance/Snapshot Auth/AuthDisable Auth/AuthStatus Auth/UserList Auth/RoleList
    Timeline/RevisionAt Timeline/Times Timeline/History Timeline/Deleted Tree/Names Quotas/List
    Overview/Members Overview/Log Overview/Recent Overview/Top Overview/Slow Overview/Codes
"""
#: These would disturb the others, so their requests in `ROWS` are refused, as without a fault.
REFUSED = {
    "Auth/AuthEnable": "root user does not exist",
    "Auth/Authenticate": "authentication is not enabled",
    "Cluster/MemberPromote": "member not found",
    "Maintenance/Downgrade": "wrong downgrade target version format",
    "Maintenance/MoveLeader": "not leader|bad leader transferee",
    "Migration/Fill": "not a copy any more",
    "Overview/MoveLeader": "bad leader transferee",
}


def name_of(row):
    return row.path.rpartition(".")[2]


def new_url():
    return [f"http://127.0.0.1:{free_port()}"]


def first_message(path, request=b""):
    def start(client, _who):
        return client.channel.stream_stream(path)(iter([request]), timeout=60)

    return streamed(path, start)


def quota(verb, **fields):
    request, reply = (getattr(quota_pb2, f"Quota{verb}{kind}") for kind in ("Request", "Response"))
    return made(f"/pykvdpb.Quotas/{verb}", request(**fields), reply)


def prepare(client):
    """Make what the calls need, and return them. None of them depends on another."""
    for lease in (KEPT, REVOKED, REVOKED_ONCE):
        client.call(m.GRANT, rpc.LeaseGrantRequest(ID=lease, TTL=600))
    for key in (b"deleted", b"deleted once", b"unlocked", VOTE + b"/1"):
        client.call(m.PUT, rpc.PutRequest(key=key))
    for name in ("kept", "deleted", "granted"):
        accounts.add_user(client, name, "secret")
        client.call(m.ROLE_ADD, rpc.AuthRoleAddRequest(name=name))
    accounts.grant_role(client, "kept", "kept")
    accounts.grant(client, "kept", accounts.READ, b"revoked")
    assert quota("Set", prefix=b"deleted/", max_keys=1).act(client, ()) is None
    proclaims, resigns = (
        client.call(m.CAMPAIGN, v3election_pb2.CampaignRequest(name=name, lease=KEPT)).leader
        for name in (b"proclaims", b"resigns")
    )
    removed, updated = (
        client.call(m.MEMBER_ADD, rpc.MemberAddRequest(peerURLs=new_url(), isLearner=True)).member
        for _ in range(2)
    )
    listing = reflection_pb2.ServerReflectionRequest(list_services="").SerializeToString()
    return [
        # The first writes are in flight when the leader fails, and a second Put would show.
        unary(m.PUT, rpc.PutRequest(key=b"put")),
        unary(m.DELETE, rpc.DeleteRangeRequest(key=b"deleted")),
        unary(m.TXN, rpc.TxnRequest(success=[{"request_put": {"key": b"txn"}}])),
        unary(m.COMPACT, rpc.CompactionRequest(revision=1)),
        unary(m.GRANT, rpc.LeaseGrantRequest(TTL=600)),
        unary(m.REVOKE, rpc.LeaseRevokeRequest(ID=REVOKED)),
        first_message("/etcdserverpb.Lease/LeaseKeepAlive", RENEWAL.SerializeToString()),
        unary(m.MEMBER_ADD, rpc.MemberAddRequest(peerURLs=new_url(), isLearner=True)),
        unary(m.MEMBER_REMOVE, rpc.MemberRemoveRequest(ID=removed.ID)),
        unary(m.MEMBER_UPDATE, rpc.MemberUpdateRequest(ID=updated.ID, peerURLs=new_url())),
        unary(m.MEMBER_LIST, rpc.MemberListRequest(linearizable=True)),
        unary(m.ALARM, rpc.AlarmRequest(action="DEACTIVATE", alarm=rpc.NOSPACE)),
        unary(m.USER_ADD, rpc.AuthUserAddRequest(name="new", password="secret")),
        unary(m.USER_GET, rpc.AuthUserGetRequest(name="kept")),
        unary(m.USER_DELETE, rpc.AuthUserDeleteRequest(name="deleted")),
        unary(m.USER_CHANGE_PASSWORD, rpc.AuthUserChangePasswordRequest(name="kept", password="x")),
        unary(m.USER_GRANT_ROLE, rpc.AuthUserGrantRoleRequest(user="granted", role="granted")),
        unary(m.USER_REVOKE_ROLE, rpc.AuthUserRevokeRoleRequest(name="kept", role="kept")),
        unary(m.ROLE_ADD, rpc.AuthRoleAddRequest(name="new")),
        unary(m.ROLE_GET, rpc.AuthRoleGetRequest(role="kept")),
        unary(m.ROLE_DELETE, rpc.AuthRoleDeleteRequest(role="deleted")),
        unary(m.ROLE_GRANT, rpc.AuthRoleGrantPermissionRequest(name="kept", perm={"key": b"k"})),
        unary(m.ROLE_REVOKE, rpc.AuthRoleRevokePermissionRequest(role="kept", key=b"revoked")),
        unary(m.LOCK, v3lock_pb2.LockRequest(name=b"lock", lease=KEPT)),
        unary(m.UNLOCK, v3lock_pb2.UnlockRequest(key=b"unlocked")),
        unary(m.CAMPAIGN, v3election_pb2.CampaignRequest(name=b"campaign", lease=KEPT)),
        unary(m.PROCLAIM, v3election_pb2.ProclaimRequest(leader=proclaims)),
        unary(m.RESIGN, v3election_pb2.ResignRequest(leader=resigns)),
        unary(m.LEADER, v3election_pb2.LeaderRequest(name=VOTE)),
        quota("Set", prefix=b"new/", max_keys=1),
        quota("Delete", prefix=b"deleted/"),
        unary(BEGIN),
        identified(m.PUT, rpc.PutRequest(key=b"put")),
        identified(m.DELETE, rpc.DeleteRangeRequest(key=b"deleted once")),
        identified(m.TXN, rpc.TxnRequest(success=[{"request_put": {"key": b"txn"}}])),
        identified(m.GRANT, rpc.LeaseGrantRequest(TTL=600)),
        identified(m.REVOKE, rpc.LeaseRevokeRequest(ID=REVOKED_ONCE)),
        unary(m.HEALTH),
        unary(m.HEALTH_LIST),
        first_message(HEALTH_WATCH),
        first_message(REFLECTION, listing),
        first_message(REFLECTION_V1ALPHA, listing),
        *(row for row in ROWS if name_of(row) in (*READS.split(), *REFUSED)),
    ]


def counts(client):
    return (
        client.call(m.RANGE, rpc.RangeRequest(key=b"k")).header.revision,
        client.call(m.AUTH_STATUS).authRevision,
        len(client.call(m.LEASES).leases),
        len(client.call(m.MEMBER_LIST).members),
    )


def across(fault, leader, client, calls):
    """Make the calls at once while the leader fails; returns their results."""
    if fault == "kill":
        leader.kill()
    else:
        leader.pause()
    with ThreadPoolExecutor(len(calls)) as pool:
        results = [pool.submit(call) for call in calls]
        client.call(m.HEALTH)  # behind the calls on their connection
        if fault == "kill in flight":
            leader.kill()
        elif fault == "stop":
            leader.terminate()
            leader.resume()
        return [each.result() for each in results]


@pytest.fixture
def cluster():
    with clustered(flags=FLAGS) as made:
        made.start()
        yield made


@pytest.mark.parametrize("fault", FAULTS)
def test_every_rpc_at_a_follower_takes_effect_once_across_a_leader_failure(cluster, fault):
    with Client(cluster.followers()[0].endpoint) as client:
        rows = prepare(client)
        assert {row.path for row in rows} == served_paths()
        revision, auth_revision, leases, members = counts(client)
        calls = [lambda row=row: row.act(client, ()) for row in rows]
        outcomes = zip(rows, across(fault, cluster.leader(), client, calls), strict=True)
        texts = {name_of(row): failure.text for row, failure in outcomes if failure}
        assert texts.keys() == REFUSED.keys(), texts
        assert all(re.search(REFUSED[name], text) for name, text in texts.items()), texts
        assert counts(client) == (revision + 11, auth_revision + 9, leases, members)


@pytest.mark.parametrize("fault", FAULTS)
def test_a_learner_promotion_succeeds_across_a_leader_failure(cluster, fault):
    follower = cluster.followers()[0]
    learner = cluster.newcomer("n4")
    identity = add(follower, [learner.peer_url], learner=True).ID
    learner.start()
    with Client(follower.endpoint) as client:
        request = rpc.MemberPromoteRequest(ID=identity)
        calls = [lambda: client.call(m.MEMBER_PROMOTE, request)]
        (answer,) = across(fault, cluster.leader(), client, calls)
    assert [each.isLearner for each in answer.members] == [False] * 4
    assert promote(follower, identity).text == "etcdserver: can only promote a learner member"


def test_a_login_and_many_lease_renewals_succeed_while_the_leader_freezes(cluster):
    leader, follower = cluster.leader(), cluster.followers()[0]
    renewals = [rpc.LeaseKeepAliveRequest(ID=grant(leader, 600))] * 3000
    with Client(follower.endpoint) as client:
        accounts.enable_auth(client)
        ann = accounts.as_ann(client)
        calls = [lambda: list(client.keep_alive(renewals, ann)), lambda: accounts.as_ann(client)]
        answers, login = across("freeze", leader, client, calls)
        assert [each.TTL for each in answers] == [600] * len(renewals)
        assert client.call(m.STATUS, None, login).leader

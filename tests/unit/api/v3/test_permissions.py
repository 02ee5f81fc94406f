"""Who may call each method: the permissions in the tables are enough, and each is needed."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from pykvd.api.v3 import auth, lease, passwords
from pykvd.common.etcd.errors import Failure
from pykvd.common.etcd.methods import WATCH
from pykvd.common.status import NOT_A_NUMBER
from pykvd.pb import rpc_pb2 as rpc
from tests.unit.api.v3.secured import (
    DENIED,
    EVERYTHING,
    METHODS,
    NO_LOGIN,
    OK,
    READ,
    WRITE,
    all_but,
    paused_reads,
    secured,
    verdict,
)
from tests.unit.cluster.node.running import turn

KEY = {"key": b"k"}
RANGE = {"key": b"b", "range_end": b"d\0"}
FROM = {"key": b"b", "range_end": b"\0"}
PREFIX = {"key": b"p/", "range_end": b"p0"}
CLAIMS = {"key": b"q/", "range_end": b"q0"}
#: The last key of each of those ranges, or a late one if there is no last.
LAST = {b"d\0": b"d", b"\0": b"\xff\xff", b"p0": b"p/\xff\xff", b"q0": b"q/\xff\xff"}
LEASE, LEASED = 1, (b"l1", b"l2", b"l3")
#: The holder of the lock or election `p`.
LEADER = {"name": b"p", "key": b"p/2", "lease": 2, "rev": 2}
PREVIOUS = {"prev_kv": True}
INVALID = Failure.INVALID_TOKEN.text


def read(key, range_end=b""):
    return READ, key, range_end


def write(key, range_end=b""):
    return WRITE, key, range_end


#: Method, request, and the permissions that it needs.
OPERATIONS = [
    *(("KV.Range", keys, [read(**keys)]) for keys in (KEY, RANGE, FROM)),
    ("KV.Range", RANGE | {"serializable": True, "count_only": True}, [read(**RANGE)]),
    ("KV.Put", KEY, [write(**KEY)]),
    ("KV.Put", KEY | PREVIOUS, [write(**KEY), read(**KEY)]),
    ("KV.Put", KEY | {"lease": LEASE}, [write(**KEY), *map(write, LEASED)]),
    *(("KV.DeleteRange", keys, [write(**keys)]) for keys in (KEY, RANGE, FROM)),
    *(("KV.DeleteRange", keys | PREVIOUS, [write(**keys), read(**keys)]) for keys in (KEY, RANGE)),
    *(("KV.Txn", {"compare": [keys]}, [read(**keys)]) for keys in (KEY, RANGE)),
    ("KV.Txn", {"compare": [KEY, RANGE]}, [read(**KEY), read(**RANGE)]),
]
ON_KEYS = [
    # So many operations are decoded in steps.
    ("KV.Txn", {"compare": [KEY] * 500 + [RANGE]}, [read(**KEY), read(**RANGE)]),
    ("KV.RangeStream", RANGE, [read(**RANGE)]),
    *(("Watch.Watch", {"create_request": keys}, [read(**keys)]) for keys in (KEY, RANGE, FROM)),
    ("Lease.LeaseRevoke", {"ID": LEASE}, [*map(write, LEASED)]),
    ("Lease.LeaseKeepAlive", {"ID": LEASE}, [*map(write, LEASED)]),
    ("Lease.LeaseTimeToLive", {"ID": LEASE, "keys": True}, [*map(read, LEASED)]),
    ("Lease.LeaseLeases", {}, [*map(read, LEASED), read(b"p/2")]),
    ("Lock.Lock", {"name": b"p", "lease": 2}, [write(b"p/2"), read(**PREFIX)]),
    ("Lock.Unlock", KEY, [write(**KEY)]),
    ("Election.Campaign", {"name": b"p", "lease": 2}, [write(b"p/2"), read(**PREFIX)]),
    ("Election.Proclaim", {"leader": LEADER}, [write(b"p/2"), read(b"p/2")]),
    ("Election.Resign", {"leader": LEADER}, [write(b"p/2"), read(b"p/2")]),
    ("Election.Leader", {"name": b"p"}, [read(**PREFIX)]),
    ("Election.Observe", {"name": b"p"}, [read(**PREFIX)]),
    ("Timeline.History", KEY, [read(**KEY)]),
    ("Timeline.Deleted", RANGE, [read(**RANGE)]),
    ("Tree.Names", {"prefix": b"p/"}, [read(**PREFIX)]),
]


def calls(service, names, **fields):
    return [(f"{service}.{name}", fields) for name in names.split()]


FOR_ALL = {"Auth.Authenticate", "Auth.AuthStatus", "ServerReflection.ServerReflectionInfo"}
FOR_ALL |= {"Health.Check", "Health.List", "Health.Watch", "Writes.Begin"}
FOR_USERS = [
    *calls("Lease", "LeaseLeases"),
    *calls("Lease", "LeaseGrant", ID=9, TTL=600),
    *calls("Lease", "LeaseTimeToLive LeaseKeepAlive LeaseRevoke", ID=9),
    *calls("Cluster", "MemberList"),
    *calls("Maintenance", "Status Alarm"),
    *calls("Overview", "Members Log Recent Codes"),
    *calls("Timeline", "Times"),
    *calls("Timeline", "RevisionAt", time_ns=1 << 62),
    *calls("Quotas", "List"),
    *calls("Auth", "UserGet", name="user"),
    *calls("Auth", "RoleGet", role=f"r{READ}"),
]
FOR_ROOT = [
    *calls("KV", "Compact"),
    *calls("Cluster", "MemberAdd MemberUpdate", peerURLs=["unix://nowhere:1"]),
    *calls("Cluster", "MemberRemove MemberPromote"),
    *calls("Maintenance", "Defragment Hash HashKV Snapshot MoveLeader Downgrade"),
    *calls("Maintenance", "Alarm", action="ACTIVATE"),
    *calls("Maintenance", "Alarm", action="DEACTIVATE"),
    *calls("Overview", "Top", milliseconds=1),
    *calls("Overview", "Slow MoveLeader"),
    *calls("Quotas", "Set Delete"),
    *calls("Migration", "Fill", action="FINISH"),
    *calls("Auth", "UserAdd", name="new", options={"no_password": True}),
    *calls("Auth", "UserAdd UserChangePassword", name="user", password="new"),
    *calls("Auth", "UserGet UserChangePassword UserDelete RoleAdd", name="new"),
    *calls("Auth", "UserGrantRole UserRevokeRole RoleGet RoleDelete", role="new"),
    *calls("Auth", "RoleGrantPermission RoleRevokePermission"),
    *calls("Auth", "UserList RoleList AuthEnable AuthDisable"),
]
#: `expect` also makes these calls in an envelope.
ENVELOPED = {f"KV.{name}": f"Writes.{name}" for name in ("Put", "DeleteRange", "Txn")}
ENVELOPED |= {f"Lease.{name}": f"Writes.{name}" for name in ("LeaseGrant", "LeaseRevoke")}


def test_every_rpc_method_is_listed_in_a_permission_table():
    rows = OPERATIONS + ON_KEYS + FOR_USERS + FOR_ROOT
    assert {row[0] for row in rows} | FOR_ALL | set(ENVELOPED.values()) == set(METHODS)


@pytest.fixture
async def empty(tmp_path):
    async with secured(tmp_path, max_txn_ops=1000) as started:
        yield started


@pytest.fixture
async def member(empty, monkeypatch):
    monkeypatch.setattr(lease, "STEP", 2)  # so that leases and their keys take several steps
    for number, keys in {3: [], 2: [b"p/2"], LEASE: LEASED}.items():
        await empty.root("Lease.LeaseGrant", ID=number, TTL=600)
        for key in keys:
            await empty.root("KV.Put", key=key, lease=number)
    await empty.root("KV.Put", key=b"c")
    return empty


async def expect(member, caller, requests, expected):
    for method, fields in requests:
        if method.startswith("Writes."):
            assert verdict(await member.write(caller, method, **fields)) == expected, fields
            continue
        assert verdict(await member.start(caller, method, **fields)) == expected, (method, fields)
        # A lease can be granted or revoked only once.
        works_twice = expected == OK and method.startswith("KV.")
        if method in ENVELOPED and (works_twice or expected in (NO_LOGIN, INVALID, DENIED)):
            request = getattr(rpc, METHODS[method].input_type.name)(**fields)
            answer = await member.write(caller, ENVELOPED[method], request)
            assert verdict(answer) == expected, (ENVELOPED[method], fields)


async def assert_needs(member, requests, needs, then=OK):
    revision = (await member.root("KV.Range", **KEY)).header.revision
    await expect(member, "", requests, NO_LOGIN)
    await expect(member, "forged", requests, INVALID)
    for kind, first, end in needs:
        for key in (first, LAST[end]) if end else (first,):
            await member.grant(all_but(kind, key))
            await expect(member, "user", requests, DENIED)
    assert (await member.root("KV.Range", **KEY)).header.revision == revision
    await member.grant(needs)
    await expect(member, "user", requests, then)


def in_branches(method, fields):
    """Transactions that have the operation alone, and behind another in the other branch."""
    name = "request_" + method.removeprefix("KV.").replace("DeleteR", "delete_r").lower()
    alone = [{name: fields}]
    return [("KV.Txn", {"success": alone}), ("KV.Txn", {"failure": [{"request_txn": {}}, *alone]})]


@pytest.mark.parametrize(("method", "fields", "needs"), OPERATIONS)
async def test_an_operation_needs_the_same_permissions_alone_and_inside_a_transaction(
    member, method, fields, needs
):
    flat = in_branches(method, fields)
    nested = [outer for inner in flat for outer in in_branches(*inner)]
    await assert_needs(member, [(method, fields), *flat, *nested], needs)


@pytest.mark.parametrize(("method", "fields", "needs"), ON_KEYS)
async def test_each_rpc_that_accesses_keys_needs_exactly_the_expected_read_and_write_permissions(
    member, method, fields, needs
):
    await assert_needs(member, [(method, fields)], needs)


@pytest.mark.parametrize(("value", "then"), [(b"1", OK), (b"text", NOT_A_NUMBER)])
async def test_an_increment_needs_read_and_write_permission_whatever_the_value(member, value, then):
    await member.root("KV.Put", value=value, **KEY)
    call = "Writes.Put", {"request": rpc.PutRequest(value=b"1", **KEY), "increment": True}
    await assert_needs(member, [call], [read(**KEY), write(**KEY)], then)


ITEM, CLAIM = {"key": b"p/"}, {"key": b"q/"}
IS_FREE = CLAIM | {"target": "CREATE", "create_revision": 0}


async def test_user_level_calls_are_refused_without_a_valid_token(empty):
    await empty.root("KV.Put", **KEY)
    for call in FOR_USERS:
        for caller, expected in {"": NO_LOGIN, "forged": INVALID, "user": OK}.items():
            await expect(empty, caller, [call], expected)


async def test_alarm_list_is_denied_for_the_token_of_a_deleted_user(empty):
    del empty.node.applier.auth.users["user"]  # which leaves its token valid, as a JWT stays
    await expect(empty, "user", calls("Maintenance", "Alarm"), DENIED)


@pytest.mark.parametrize("names_at_once", [1, 1000])
async def test_administrative_calls_are_refused_for_everyone_but_root(
    empty, monkeypatch, names_at_once
):
    monkeypatch.setattr(auth, "STEP", names_at_once)
    await empty.grant(EVERYTHING)
    refusals = {"": NO_LOGIN, "forged": INVALID, "user": DENIED}
    for caller, expected in refusals.items():
        await expect(empty, caller, FOR_ROOT, expected)
    for method, fields in FOR_ROOT:
        # A second voter would take the quorum away.
        learner = {"isLearner": True} if method == "Cluster.MemberAdd" else {}
        answer = await empty.start("root", method, **fields, **learner)
        assert verdict(answer) not in refusals.values(), method


async def test_looking_up_revision_timestamps_needs_read_permission_on_at_least_one_key(empty):
    for granted, expected in [(write(**FROM), DENIED), (read(b"\0"), OK), (read(b"\xff"), OK)]:
        await empty.grant([granted])
        await expect(empty, "user", calls("Timeline", "Times", revisions=[1]), expected)


async def test_quota_list_shows_usage_only_to_users_who_can_read_the_whole_prefix(empty):
    await empty.root("Quotas.Set", prefix=b"p/", max_keys=5)
    ends = (b"p/", LAST[b"p0"])
    for granted, hidden in [
        ([read(**PREFIX)], [False]),
        *((all_but(READ, key), [True]) for key in ends),
        *(([kind(key)], [True]) for kind in (read, write) for key in ends),
        *(([kind(b"a", b"p/"), kind(b"p0", b"\0")], []) for kind in (read, write)),
    ]:
        await empty.grant(granted)
        listed = await empty.start("user", "Quotas.List")
        assert [each.use_hidden for each in listed.quotas] == hidden, granted


@pytest.mark.parametrize(
    ("method", "fields", "expected"),
    [
        ("KV.Put", KEY, Failure.AUTH_OLD_REVISION.text),
        ("KV.Txn", {"success": [{"request_put": KEY}]}, Failure.AUTH_OLD_REVISION.text),
        ("Quotas.Set", {"prefix": b"p/", "max_keys": 1}, DENIED),
        ("Quotas.Delete", {"prefix": b"p/"}, DENIED),
    ],
)
async def test_a_write_queued_behind_the_revocation_of_its_role_is_refused(
    empty, method, fields, expected
):
    await empty.root("Auth.UserGrantRole", user="user", role="root")
    revoking = empty.start("root", "Auth.UserRevokeRole", name="user", role="root")
    await expect(empty, "user", [(method, fields)], expected)
    assert verdict(await revoking) == OK


@pytest.mark.parametrize("delay", ["read index", "length"])
@pytest.mark.parametrize("call", [("KV.Range", FROM), in_branches("KV.Range", FROM)[0]])
async def test_a_range_read_in_progress_is_denied_if_its_permission_is_revoked_before_it_responds(
    member, delay, call
):
    await member.grant(EVERYTHING)
    if delay == "length":
        member.node.applier.store.step = 1
    else:
        member.node.local.alone = False
    answer = member.start("user", call[0], **call[1])
    assert not answer.done()
    member.node.applier.auth.revoke_permission(f"r{READ}", b"\0", b"\0")
    assert verdict(await answer) == DENIED


async def test_a_watch_stream_with_an_expired_token_accepts_watches_until_a_password_change(empty):
    await empty.grant(EVERYTHING)
    answers = asyncio.Queue()
    stream = empty.services.stream(WATCH.path, empty.metadata["user"], answers.put_nowait)
    request = rpc.WatchRequest(create_request=KEY).SerializeToString()
    empty.node.applier.tokens.forget_user("user")
    for expected in (OK, INVALID):
        empty.services.send(stream, request, last=False)
        assert verdict(rpc.WatchResponse.FromString(await answers.get())) == expected
        if expected == OK:  # a stream with a watch would end with the password
            cancel = rpc.WatchRequest(cancel_request={}).SerializeToString()
            empty.services.send(stream, cancel, last=False)
            await answers.get()
        await empty.root("Auth.UserChangePassword", name="user", password="new")


@pytest.mark.parametrize("method", ["KV.Range", "KV.RangeStream"])
async def test_a_long_range_read_fails_with_old_auth_revision_if_its_permission_is_revoked_midway(
    member, method
):
    await member.grant(EVERYTHING)
    member.node.applier.store.step = 1
    with paused_reads():
        answer = member.start("user", method, **FROM)
        await turn()
        await member.grant([])
    assert verdict(await answer) == Failure.AUTH_OLD_REVISION.text


@pytest.mark.parametrize("leads", [True, False])
@pytest.mark.parametrize(("granted", "expected"), [([], DENIED), ([write(**KEY)], OK)])
async def test_keep_alive_on_a_lagging_member_catches_up_then_requires_write_access_to_leased_keys(
    empty, monkeypatch, leads, granted, expected
):
    async def catch_up():
        empty.node.applier.lessor.grant(LEASE, 600, asyncio.get_running_loop().time())
        empty.node.applier.lessor.attach(LEASE, KEY["key"])

    await empty.grant(granted)
    with monkeypatch.context() as patch:
        patch.setattr(type(empty.node.local), "is_leader", leads)
        patch.setattr(empty.node.reads, "read_barrier", catch_up)
        patch.setattr(empty.node.peers, "retry_at_leader", AsyncMock(return_value=b"600"))
        await expect(empty, "user", calls("Lease", "LeaseKeepAlive", ID=LEASE), expected)


async def test_a_lagging_follower_catches_up_rather_than_deny_a_permitted_renewal(
    member, monkeypatch
):
    async def catch_up():
        for key in LEASED:
            member.node.applier.lessor.detach(LEASE, key)

    with monkeypatch.context() as patch:
        patch.setattr(type(member.node.local), "is_leader", False)
        patch.setattr(member.node.local, "renews_leases", lambda _: False)
        patch.setattr(member.node.reads, "read_barrier", catch_up)
        patch.setattr(member.node.peers, "retry_at_leader", AsyncMock(return_value=b"600"))
        await expect(member, "user", calls("Lease", "LeaseKeepAlive", ID=LEASE), OK)


async def test_user_add_by_a_non_root_user_is_denied_before_the_password_is_hashed(
    empty, monkeypatch
):
    monkeypatch.setattr(passwords.Passwords, "hash", hashing := AsyncMock(return_value=""))
    await expect(empty, "user", calls("Auth", "UserAdd", name="new", password="new"), DENIED)
    hashing.assert_not_called()

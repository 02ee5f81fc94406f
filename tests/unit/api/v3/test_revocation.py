"""The moment at which an open call loses its permission, and what that leaves alone."""

import asyncio

import pytest

from pykvd.api.v3 import maintenance, watch
from pykvd.common.etcd.errors import Code, Failure
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import REQUEST_TYPES, Command
from pykvd.store.auth.identity import ITSELF
from tests.unit.api.v3.open_streams import DOWNLOADS, Stream
from tests.unit.api.v3.secured import (
    DENIED,
    NO_LOGIN,
    OK,
    READ,
    WRITE,
    paused_reads,
    secured,
    verdict,
)
from tests.unit.cluster.node.running import turn

INVALID, OLD = Failure.INVALID_TOKEN.text, Failure.AUTH_OLD_REVISION.text


@pytest.fixture
async def member(tmp_path):
    async with secured(tmp_path) as started:
        await started.grant([(READ, b"lost", b""), (READ, b"kept", b"")])
        yield started


@pytest.mark.parametrize("keys", [[b"lost"], [b"lost", b"kept"]])
async def test_revoking_permission_for_a_go_clients_last_watch_ends_its_stream_as_unavailable(
    member, keys
):
    member.metadata["user"]["user-agent"] = "grpc-go/1.70.0"
    stream = Stream(member)
    for key in keys:
        await stream.watch(key=key)
    await member.root("Auth.RoleRevokePermission", role=f"r{READ}", key=b"lost")
    heard = await stream.read()
    if b"kept" in keys:
        assert verdict(rpc.WatchResponse.FromString(heard)) == DENIED
    else:
        assert (heard.code, heard.message) == (Code.UNAVAILABLE, DENIED)


@pytest.mark.parametrize("state", ["synced", "behind", "future"])
async def test_a_watch_gets_no_event_for_a_put_batched_right_after_its_permission_is_revoked(
    member, state
):
    stream = Stream(member)
    await stream.watch(key=b"kept")
    await stream.watch(key=b"lost", start_revision=3 if state == "future" else 0)
    for _ in range(3 if state == "behind" else 1):
        await member.root(
            "KV.Put", key=b"lost", value=bytes(watch.CONGESTED_BYTES * (state == "behind"))
        )
    await turn()
    assert member.node.hub.slow_watchers == (state == "behind")
    index, proposals = member.node.committer.index, member.node.writes.proposals
    permission = {"permType": READ, "key": b"lost"}
    commands = [
        (Command.ROLE_REVOKE_PERMISSION, {"role": f"r{READ}", "key": b"lost"}),
        (Command.PUT, {"key": b"lost", "value": b"secret"}),
        (Command.ROLE_GRANT_PERMISSION, {"name": f"r{READ}", "perm": permission}),
    ]
    await asyncio.gather(
        *(proposals.execute(kind, REQUEST_TYPES[kind](**each), ITSELF) for kind, each in commands)
    )
    assert member.node.committer.index == index + 1
    await member.root("KV.Put", key=b"kept")
    seen = []
    while (response := await stream.response()).watch_id == 1:
        seen.append(response)
    assert response.events[0].kv.key == b"kept"
    assert b"secret" not in [event.kv.value for each in seen for event in each.events]
    assert (verdict(seen[-1]), seen[-1].header.revision) == (DENIED, 0)
    assert member.node.hub.watchers == 1
    stream.send(rpc.WatchRequest(progress_request={}))
    assert (await stream.response()).watch_id == -1


@pytest.mark.parametrize("end", [b"e", b"\0"])
@pytest.mark.parametrize("lost", [b"b", b"c", b"d"])
async def test_a_watch_is_cancelled_when_any_part_of_its_range_is_revoked(member, lost, end):
    parts = {b"b": b"c", b"c": b"d", b"d": end}
    await member.grant([(READ, *each) for each in parts.items()] + [(WRITE, b"b", end)])
    stream, whole = Stream(member), {"key": b"b", "range_end": end}
    await stream.watch(**whole)
    kept = min(parts.keys() - {lost})
    await stream.watch(key=kept, range_end=parts[kept])
    await member.root("Auth.RoleRevokePermission", role=f"r{READ}", key=lost, range_end=parts[lost])
    for key in (lost, kept):
        await member.root("KV.Put", key=key)
    ended = await stream.response()
    assert (ended.watch_id, verdict(ended), ended.events) == (0, DENIED, [])
    assert [event.kv.key for event in (await stream.response()).events] == [kept]

    # Nor does the login of a stream with an allowed watch open the whole range.
    stream = Stream(member)
    await stream.watch(key=kept)
    stream.send(rpc.WatchRequest(create_request=whole))
    assert verdict(await stream.response()) == DENIED


async def test_a_revoked_watch_from_an_old_revision_gets_none_of_its_history(member):
    await member.root("KV.Put", key=b"lost")
    stream = Stream(member)
    await stream.watch(key=b"lost", start_revision=1)
    member.node.applier.auth.delete_user("user")
    assert verdict(await stream.response()) == DENIED
    await turn()
    assert stream.heard.empty()


async def test_many_revoked_watches_stop_at_once_and_are_cancelled_in_batches(member):
    stream, count = Stream(member), 2 * watch.TOGETHER + 1
    for _ in range(count):
        await stream.watch(key=b"lost")
    member.node.applier.auth.delete_user("user")
    member.node.applier.apply(Command.PUT, rpc.PutRequest(key=b"lost"), ITSELF)
    member.node.hub.flush()
    stream.send(rpc.WatchRequest(progress_request={}))
    assert stream.heard.qsize() == watch.TOGETHER
    assert [verdict(await stream.response()) for _ in range(count)] == [DENIED] * count
    assert member.node.hub.watchers == 0


async def test_a_permitted_watch_survives_token_invalidation_and_unrelated_auth_changes(member):
    stream = Stream(member)
    await stream.watch(key=b"kept")
    member.node.applier.tokens.forget_user("user")
    await member.root("Auth.RoleRevokePermission", role=f"r{READ}", key=b"lost")
    await member.root("Auth.AuthDisable")
    await stream.watch(key=b"lost")
    await member.root("Auth.AuthEnable")
    ended = await stream.response()
    assert (ended.watch_id, verdict(ended)) == (1, DENIED)
    await member.node.writes.proposals.execute(Command.PUT, rpc.PutRequest(key=b"kept"), ITSELF)
    assert (await stream.response()).events


@pytest.mark.parametrize("method", DOWNLOADS)
@pytest.mark.parametrize(
    ("change", "fields", "reason"),
    [
        ("UserDelete", {"name": "user"}, DENIED),
        ("UserRevokeRole", {"name": "user", "role": "root"}, DENIED),
        ("UserChangePassword", {"name": "user", "password": "new"}, INVALID),
        ("AuthEnable", {}, NO_LOGIN),
        ("RoleAdd", {"name": "unrelated"}, OK),
    ],
)
async def test_a_running_snapshot_or_range_stream_fails_when_its_user_loses_permission(
    member, method, change, fields, reason
):
    await member.root("Auth.UserGrantRole", user="user", role="root")
    for key in range(4):
        await member.root("KV.Put", key=b"%d" % key, value=bytes(maintenance.SNAPSHOT_READ))
    if change == "AuthEnable":
        await member.root("Auth.AuthDisable")
    path, request = DOWNLOADS[method]
    with paused_reads():
        stream = Stream(member, path, "" if change == "AuthEnable" else "user")
        stream.send(request)
        await (turn() if method == "KV.RangeStream" else stream.read())
        await member.root(f"Auth.{change}", **fields)
    while isinstance(last := await stream.read(), bytes):
        pass
    assert verdict(last) == (OLD if method == "KV.RangeStream" and reason != OK else reason)


async def test_a_running_load_statistics_rpc_is_denied_if_its_caller_loses_the_root_role(member):
    await member.root("Auth.UserGrantRole", user="user", role="root")
    answer = member.start("user", "Overview.Top", milliseconds=1)
    member.node.applier.auth.revoke_role("user", "root")
    assert verdict(await answer) == DENIED


async def test_a_lease_grant_by_a_new_user_succeeds_on_a_lagging_member_after_it_catches_up(
    member, monkeypatch
):
    auth = member.node.applier.auth

    async def catch_up():
        auth.add_user("user", "", no_password=True)

    auth.delete_user("user")  # its token stays, as a certificate would
    monkeypatch.setattr(member.node.reads, "read_barrier", catch_up)
    assert verdict(await member.start("user", "Lease.LeaseGrant", TTL=60)) == OK


@pytest.mark.parametrize("new", [{"password": "new"}, {"hashedPassword": "aGFzaA=="}])
async def test_setting_a_password_for_a_no_password_user_is_refused(member, new):
    await member.root("Auth.UserAdd", name="app", options={"no_password": True})
    before = await member.root("Auth.AuthStatus")
    for caller, text in {"root": "by certificate only", "user": DENIED}.items():
        answer = await member.start(caller, "Auth.UserChangePassword", name="app", **new)
        assert text in verdict(answer)
    assert await member.root("Auth.AuthStatus") == before

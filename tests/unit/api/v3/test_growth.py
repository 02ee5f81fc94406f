"""Twice the input takes at most about twice the steps, for every method that a member offers."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.pb import health_pb2, quota_pb2, reflection_pb2, v3election_pb2, v3lock_pb2
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.migration_pb2 import FillRequest
from pykvd.pb.writes_pb2 import BeginRequest
from tests.harness.steps import counting
from tests.unit.api.v3.measured import (
    AUTH,
    CLUSTER,
    HELD,
    KV,
    LEASE,
    MAINTENANCE,
    OVERVIEW,
    QUIET,
    SECOND,
    TIMELINE,
    Member,
)
from tests.unit.cluster.node.running import HeldLog, start_node

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from google.protobuf.message import Message


SIZE = 200
SLACK = 10_000
"""Steps that depend on time and files. A step for each pair of things would be many more."""
"""The id of a lease that all keys of a folder hang on."""
FOLDER = {"key": b"a/", "range_end": b"a0"}
ROOT = {"name": "root", "password": "p"}


def puts(size: int) -> list[rpc.RequestOp]:
    return [rpc.RequestOp(request_put={"key": b"txn/%d" % each}) for each in range(size)]


def urls(size: int) -> list[str]:
    return [f"http://127.0.0.1:{1000 + each}" for each in range(size)]


LOCK, ELECTION = "/v3lockpb.Lock/", "/v3electionpb.Election/"
HEALTH, WRITES = "/grpc.health.v1.Health/", "/pykvdpb.Writes/"
REFLECTION = "/grpc.reflection.v1{}.ServerReflection/ServerReflectionInfo"

UNARY: dict[str, Callable[[Member], Message]] = {
    KV + "Range": lambda _: rpc.RangeRequest(**FOLDER, sort_target="VALUE", sort_order="DESCEND"),
    KV + "Put": lambda on: rpc.PutRequest(key=b"put", value=bytes(100 * on.size)),
    KV + "Txn": lambda on: rpc.TxnRequest(success=puts(on.size)),
    WRITES + "Begin": lambda _: BeginRequest(),
    WRITES + "Put": lambda on: on.enveloped(UNARY[KV + "Put"](on)),
    WRITES + "Txn": lambda on: on.enveloped(UNARY[KV + "Txn"](on), on.size),
    WRITES + "DeleteRange": lambda on: on.enveloped(
        rpc.DeleteRangeRequest(key=b"txn/", range_end=b"txn0", prev_kv=True)
    ),
    WRITES + "LeaseGrant": lambda on: on.enveloped(rpc.LeaseGrantRequest(ID=-1, TTL=600)),
    WRITES + "LeaseRevoke": lambda on: on.enveloped(rpc.LeaseRevokeRequest(ID=-1)),
    LEASE + "LeaseGrant": lambda _: rpc.LeaseGrantRequest(TTL=600),
    LEASE + "LeaseTimeToLive": lambda _: rpc.LeaseTimeToLiveRequest(ID=HELD, keys=True),
    LEASE + "LeaseLeases": lambda _: rpc.LeaseLeasesRequest(),
    LEASE + "LeaseRevoke": lambda _: rpc.LeaseRevokeRequest(ID=HELD),
    TIMELINE + "RevisionAt": lambda on: pb.RevisionAtRequest(time_ns=on.size * SECOND),
    TIMELINE + "Times": lambda on: pb.TimesRequest(revisions=range(on.size)),
    TIMELINE + "History": lambda _: pb.HistoryRequest(key=b"changed"),
    TIMELINE + "Deleted": lambda _: pb.DeletedRequest(key=b"deleted/", range_end=b"deleted0"),
    "/pykvdpb.Tree/Names": lambda _: pb.NamesRequest(prefix=b"a/", separator=b"/"),
    LOCK + "Lock": lambda _: v3lock_pb2.LockRequest(name=b"lock", lease=1),
    LOCK + "Unlock": lambda _: v3lock_pb2.UnlockRequest(key=b"lock/1"),
    ELECTION + "Leader": lambda _: v3election_pb2.LeaderRequest(name=b"candidates"),
    ELECTION + "Campaign": lambda on: v3election_pb2.CampaignRequest(
        name=b"vote", lease=2, value=bytes(on.size)
    ),
    ELECTION + "Proclaim": lambda on: v3election_pb2.ProclaimRequest(
        leader=on.candidate(b"vote/2", 2), value=bytes(on.size)
    ),
    ELECTION + "Resign": lambda on: v3election_pb2.ResignRequest(leader=on.candidate(b"vote/2", 2)),
    "/pykvdpb.Quotas/Set": lambda _: quota_pb2.QuotaSetRequest(max_keys=1),
    "/pykvdpb.Quotas/List": lambda _: quota_pb2.QuotaListRequest(),
    KV + "DeleteRange": lambda _: rpc.DeleteRangeRequest(**FOLDER, prev_kv=True),
    "/pykvdpb.Quotas/Delete": lambda _: quota_pb2.QuotaDeleteRequest(),
    KV + "Compact": lambda on: rpc.CompactionRequest(
        revision=on.node.store.revision, physical=True
    ),
    "/pykvdpb.Migration/Fill": lambda on: FillRequest(revision=on.node.store.revision),
    MAINTENANCE + "Alarm": lambda _: rpc.AlarmRequest(),
    MAINTENANCE + "Status": lambda _: rpc.StatusRequest(),
    MAINTENANCE + "Hash": lambda _: rpc.HashRequest(),
    MAINTENANCE + "HashKV": lambda _: rpc.HashKVRequest(),
    MAINTENANCE + "Defragment": lambda _: rpc.DefragmentRequest(),
    MAINTENANCE + "MoveLeader": lambda on: rpc.MoveLeaderRequest(targetID=on.node.local.member_id),
    MAINTENANCE + "Downgrade": lambda _: rpc.DowngradeRequest(action="VALIDATE", version="3.5.0"),
    OVERVIEW + "Members": lambda _: pb.MembersRequest(),
    OVERVIEW + "Codes": lambda _: pb.CodesRequest(),
    OVERVIEW + "Top": lambda _: pb.TopRequest(milliseconds=1),
    OVERVIEW + "Slow": lambda _: pb.SlowRequestsRequest(),
    OVERVIEW + "Recent": lambda _: pb.RecentRequest(),
    OVERVIEW + "Log": lambda _: pb.LogRequest(),
    OVERVIEW + "MoveLeader": lambda on: rpc.MoveLeaderRequest(targetID=on.node.local.member_id),
    HEALTH + "Check": lambda _: health_pb2.HealthCheckRequest(),
    HEALTH + "List": lambda _: health_pb2.HealthListRequest(),
    AUTH + "UserList": lambda _: rpc.AuthUserListRequest(),
    AUTH + "UserGet": lambda _: rpc.AuthUserGetRequest(name="000000"),
    AUTH + "RoleList": lambda _: rpc.AuthRoleListRequest(),
    AUTH + "RoleGet": lambda _: rpc.AuthRoleGetRequest(role="000000"),
    AUTH + "RoleGrantPermission": lambda _: rpc.AuthRoleGrantPermissionRequest(
        name="000000", perm={"key": b"more"}
    ),
    AUTH + "RoleRevokePermission": lambda _: rpc.AuthRoleRevokePermissionRequest(
        role="000000", key=b"more"
    ),
    AUTH + "RoleDelete": lambda _: rpc.AuthRoleDeleteRequest(role="000000"),
    AUTH + "UserChangePassword": lambda _: rpc.AuthUserChangePasswordRequest(
        name="000000", password="p"
    ),
    AUTH + "UserRevokeRole": lambda _: rpc.AuthUserRevokeRoleRequest(name="000000", role="000001"),
    AUTH + "UserDelete": lambda _: rpc.AuthUserDeleteRequest(name="000000"),
    AUTH + "UserAdd": lambda _: rpc.AuthUserAddRequest(**ROOT),
    AUTH + "RoleAdd": lambda _: rpc.AuthRoleAddRequest(name="root"),
    AUTH + "UserGrantRole": lambda _: rpc.AuthUserGrantRoleRequest(user="root", role="root"),
    AUTH + "AuthEnable": lambda _: rpc.AuthEnableRequest(),
    AUTH + "AuthStatus": lambda _: rpc.AuthStatusRequest(),
    AUTH + "Authenticate": lambda _: rpc.AuthenticateRequest(**ROOT),
    AUTH + "AuthDisable": lambda _: rpc.AuthDisableRequest(),
    CLUSTER + "MemberList": lambda _: rpc.MemberListRequest(),
    CLUSTER + "MemberUpdate": lambda on: rpc.MemberUpdateRequest(
        ID=on.node.local.member_id, peerURLs=urls(on.size)
    ),
    CLUSTER + "MemberAdd": lambda on: rpc.MemberAddRequest(peerURLs=urls(on.size)),
    CLUSTER + "MemberPromote": lambda _: rpc.MemberPromoteRequest(ID=2),
    CLUSTER + "MemberRemove": lambda _: rpc.MemberRemoveRequest(ID=2),
}
"""A request for each method, in an order in which they can be asked."""
REFUSED = {CLUSTER + each for each in ("MemberAdd", "MemberPromote", "MemberRemove")}
"""What a single member does not do; it looks at the request nevertheless."""


def listing() -> Message:
    return reflection_pb2.ServerReflectionRequest(list_services="")


STREAMS: dict[str, Callable[[Member], tuple[list[Message], int]]] = {
    KV + "RangeStream": lambda _: ([rpc.RangeRequest(**FOLDER)], 0),
    LEASE + "LeaseKeepAlive": lambda on: (
        [rpc.LeaseKeepAliveRequest(ID=each + 1) for each in range(on.size)],
        on.size,
    ),
    "/etcdserverpb.Watch/Watch": lambda on: (
        [rpc.WatchRequest(create_request={"key": b"a/%d" % each}) for each in range(on.size)],
        on.size,
    ),
    MAINTENANCE + "Snapshot": lambda _: ([rpc.SnapshotRequest()], 0),
    ELECTION + "Observe": lambda _: ([v3election_pb2.LeaderRequest(name=b"candidates")], 1),
    HEALTH + "Watch": lambda _: ([health_pb2.HealthCheckRequest()], 1),
    REFLECTION.format(""): lambda on: ([listing()] * on.size, on.size),
    REFLECTION.format("alpha"): lambda on: ([listing()] * on.size, on.size),
}
"""The messages for each stream, and how many answers there are if it does not end."""


async def steps_of_all(directory: Path, size: int) -> dict[str, int]:
    """The steps that each method takes on a member of its own."""
    node, _ = await start_node(directory, HeldLog, config=QUIET)
    member = Member(node, directory, size)
    assert STREAMS.keys() == member.services.streams.keys()
    assert UNARY.keys() == member.services.unary.keys()
    asked = {path: request(member) for path, request in STREAMS.items()}
    found = {}
    try:
        for path, (requests, answers) in asked.items():
            with counting() as steps:
                call = await member.ask(path, requests, answers)
            assert not call.error, (path, call.error)
            found[path] = steps.count
        for path, request in UNARY.items():
            message = request(member)
            with counting() as steps:
                call = await member.ask(path, [message])
            assert bool(call.error) == (path in REFUSED), (path, call.error)
            if path == AUTH + "Authenticate":
                member.token = rpc.AuthenticateResponse.FromString(call.messages[0]).token
            found[path] = steps.count
    finally:
        member.services.stop()
        await node.stop()
    return found


async def test_doubling_the_input_size_of_any_rpc_at_most_doubles_the_servers_work(
    tmp_path: Path,
) -> None:
    once = await steps_of_all(tmp_path / "once", SIZE)
    twice = await steps_of_all(tmp_path / "twice", 2 * SIZE)
    grown = {path: (once[path], twice[path]) for path in once}
    assert not {path: pair for path, pair in grown.items() if pair[1] > 2.1 * pair[0] + SLACK}

"""Twice the input takes at most about twice the steps, for every method that a member offers."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from pykvd.api.v3.services import make_services
from pykvd.common.etcd.errors import Code
from pykvd.config import Config
from pykvd.pb import auth_pb2, health_pb2, quota_pb2, reflection_pb2, v3election_pb2, v3lock_pb2
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.migration_pb2 import FillRequest
from pykvd.pb.writes_pb2 import BeginRequest, WriteRequest
from pykvd.server.wiring import make_space
from pykvd.store.apply.commands import Command
from tests.harness.steps import counting
from tests.simulation.simulator.call import ClientCall
from tests.unit.cluster.node.running import CONFIG, HeldLog, start_node

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from google.protobuf.message import Message

    from pykvd.cluster.node.node import Node

SIZE = 200
SLACK = 10_000
"""Steps that depend on time and files. A step for each pair of things would be many more."""
QUIET = CONFIG._replace(heartbeat_interval=5.0, election_timeout=50.0)
HELD = 10**6
"""The id of a lease that all keys of a folder hang on."""
SECOND = 10**9
FOLDER = {"key": b"a/", "range_end": b"a0"}
ROOT = {"name": "root", "password": "p"}


class Asked(ClientCall):
    """A call or stream; `ended` when it is over, or has `answers` messages."""

    def __init__(self, token: str, answers: int) -> None:
        super().__init__(self._over, token)
        self.ended = asyncio.Event()
        self.messages: list[bytes] = []
        self.error = ""
        self._answers = answers

    def _over(self, code: int, text: str, message: bytes) -> None:
        self.messages.append(message)
        self.error = text if code != Code.OK else ""
        self.ended.set()

    def send(self, message: bytes) -> None:
        self.messages.append(message)
        if len(self.messages) == self._answers:
            self.ended.set()

    def finish(self, code: int = 0, message: str = "") -> None:
        self._over(code, message, b"")


class Member:
    """A member on which there are `size` of everything."""

    def __init__(self, node: Node, directory: Path, size: int) -> None:
        self.node, self.size, self.token = node, size, ""
        config = Config(max_txn_ops=10_000, bcrypt_cost=4)
        self.services = make_services(node, config, directory, make_space(node, 0))
        apply = node.applier.apply
        for number in range(size):
            lease, name = number + 1, f"{number:06}"
            apply(Command.LEASE_GRANT, rpc.LeaseGrantRequest(ID=lease, TTL=600))
            apply(Command.USER_ADD, rpc.AuthUserAddRequest(name=name, hashedPassword="eA=="))
            apply(Command.ROLE_ADD, rpc.AuthRoleAddRequest(name=name))
            node.applier.auth.grant_permission(
                "000000", auth_pb2.Permission(permType="READ", key=name.encode())
            )
            node.applier.auth.grant_role("000000", name)
        apply(Command.LEASE_GRANT, rpc.LeaseGrantRequest(ID=HELD, TTL=600))
        for folder in (b"a/", b"changed", b"deleted/", b"candidates/", b"held/"):
            for number in range(size):
                key = folder + b"%06d" % number * (folder != b"changed")
                lease = HELD if folder == b"held/" else 0
                apply(Command.PUT, rpc.PutRequest(key=key, value=b"v", lease=lease))
                node.applier.revision_times.note(node.store.revision * SECOND, node.store.revision)
        gone = rpc.DeleteRangeRequest(key=b"deleted/", range_end=b"deleted0")
        apply(Command.DELETE_RANGE, gone)

    async def ask(self, path: str, requests: list[Message], answers: int = 0) -> Asked:
        """Call a method; a stream may answer for ever, hence `answers`."""
        call = Asked(self.token, answers)
        if path in self.services.streams:
            receiver = self.services.streams[path](call)
            for request in requests:
                receiver.message_received(request.SerializeToString())
            if not answers:
                receiver.half_closed()
        else:
            (request,) = requests
            reply = self.services.unary[path](call, request.SerializeToString())
            if reply is not None:
                call.reply(reply)
        async with asyncio.timeout(20):
            await call.ended.wait()
        if path in self.services.streams:
            receiver.closed()
        return call

    def enveloped(self, request: Message, leases: int = 0) -> WriteRequest:
        """A write with an identity, and with so many new leases."""
        return WriteRequest(
            epoch=self.node.applier.cluster.epoch,
            writer=bytes(16),
            sequence=self.node.applier.receipts.count + 1,
            request=request.SerializeToString(),
            leases=[{"ID": -1 - each, "TTL": 600} for each in range(leases)],
        )

    def candidate(self, key: bytes, lease: int) -> dict[str, Any]:
        """The LeaderKey of a campaign that was won."""
        found = self.node.store.index.find(key)
        assert found
        name = key.rpartition(b"/")[0]
        return {"name": name, "key": key, "rev": found[1], "lease": lease}


def puts(size: int) -> list[rpc.RequestOp]:
    return [rpc.RequestOp(request_put={"key": b"txn/%d" % each}) for each in range(size)]


def urls(size: int) -> list[str]:
    return [f"http://127.0.0.1:{1000 + each}" for each in range(size)]


KV, LEASE, CLUSTER = "/etcdserverpb.KV/", "/etcdserverpb.Lease/", "/etcdserverpb.Cluster/"
MAINTENANCE, AUTH = "/etcdserverpb.Maintenance/", "/etcdserverpb.Auth/"
TIMELINE, OVERVIEW = "/pykvdpb.Timeline/", "/pykvdpb.Overview/"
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


async def test_every_request(tmp_path: Path) -> None:
    once = await steps_of_all(tmp_path / "once", SIZE)
    twice = await steps_of_all(tmp_path / "twice", 2 * SIZE)
    grown = {path: (once[path], twice[path]) for path in once}
    assert not {path: pair for path, pair in grown.items() if pair[1] > 2.1 * pair[0] + SLACK}

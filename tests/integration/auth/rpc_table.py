"""Every gRPC method, with a request and the errors that each kind of caller gets."""

import os
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import grpc
from google.protobuf.message import Message

from pykvd.common.etcd.methods import IDENTIFIED, WRITES_BEGIN
from pykvd.pb import migration_pb2, pykvd_pb2, quota_pb2, v3election_pb2, v3lock_pb2
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import BeginRequest, Ticket, WriteRequest
from tests.harness import Client, Failure, WatchStream, free_port, methods, wait_until
from tests.harness.methods import Method
from tests.harness.rpc import Metadata
from tests.integration.auth.accounts import ANN

DENIED = Failure("PERMISSION_DENIED", "etcdserver: permission denied")
USER_EMPTY = Failure("INVALID_ARGUMENT", "etcdserver: user name is empty")
INVALID_TOKEN = Failure("UNAUTHENTICATED", "etcdserver: invalid auth token")
OLD_TOKEN = Failure("INVALID_ARGUMENT", "etcdserver: revision of auth store is old")
KEY, VOTE = b"not-yours", b"not-your-vote"
LEADER = v3election_pb2.LeaderKey(name=KEY, key=KEY + b"/1", rev=1, lease=1)
BEGIN = Method(WRITES_BEGIN, BeginRequest, Ticket)
Outcome = Failure | None
Do = Callable[[Client, Metadata], Outcome]


@dataclass(frozen=True)
class Row:
    """A method; `expected` is what a user gets that has no rights for it (None: it is answered)."""

    path: str
    act: Do
    expected: Outcome = DENIED
    nobody: Outcome = USER_EMPTY
    bad_token: Outcome = INVALID_TOKEN


def unary(method: Method[Any, Any], request: Message | None = None, **rest: Any) -> Row:
    def act(client: Client, who: Metadata) -> Outcome:
        answer = client.attempt(method, request, who)
        return answer if isinstance(answer, Failure) else None

    return Row(method.path, act, **rest)


def identified(method: Method[Any, Any], request: Message, **rest: Any) -> Row:
    """The same write in an envelope."""
    path = IDENTIFIED[method.path]

    def act(client: Client, who: Metadata) -> Outcome:
        if isinstance(refusal := client.attempt(BEGIN), Failure):
            return refusal
        wait_until(lambda: client.call(BEGIN).epoch, "level 4")
        write = WriteRequest(epoch=client.call(BEGIN).epoch, writer=os.urandom(16))
        write.request = request.SerializeToString()
        return made(path, write, rpc.LeaseRevokeResponse).act(client, who)

    return Row(path, act, **rest)


def made(path: str, request: Message, reply: type[Message], **rest: Any) -> Row:
    return unary(Method(path, type(request), reply), request, **rest)


def layered(row: Row) -> Row:
    """Locks and elections tell what their inner calls fail with as Unknown."""

    def unknown(outcome: Outcome) -> Outcome:
        return outcome and Failure("UNKNOWN", outcome.text)

    return Row(row.path, row.act, *map(unknown, (row.expected, row.nobody, row.bad_token)))


def streamed(path: str, start: Callable[[Client, Metadata], Iterator[Message]], **rest: Any) -> Row:
    def act(client: Client, who: Metadata) -> Outcome:
        try:
            next(start(client, who))
        except grpc.RpcError as error:
            return Failure.of(error)
        return None

    return Row(path, act, **rest)


def range_stream(client: Client, who: Metadata) -> Iterator[Message]:
    call = client.channel.unary_stream(
        "/etcdserverpb.KV/RangeStream",
        request_serializer=rpc.RangeRequest.SerializeToString,
        response_deserializer=rpc.RangeStreamResponse.FromString,
    )
    messages: Iterator[Message] = call(rpc.RangeRequest(key=KEY), timeout=20, metadata=who)
    return messages


def observe(client: Client, who: Metadata) -> Iterator[Message]:
    call = client.channel.unary_stream(
        "/v3electionpb.Election/Observe",
        request_serializer=v3election_pb2.LeaderRequest.SerializeToString,
        response_deserializer=v3election_pb2.LeaderResponse.FromString,
    )
    request = v3election_pb2.LeaderRequest(name=VOTE)
    messages: Iterator[Message] = call(request, timeout=20, metadata=who)
    return messages


def watch(client: Client, who: Metadata) -> Outcome:
    """A refused watch has the status in its reason."""
    with WatchStream(client, who) as stream:
        reason = stream.create(rpc.WatchCreateRequest(key=KEY)).cancel_reason
    for failure in (DENIED, USER_EMPTY, INVALID_TOKEN, OLD_TOKEN):
        code = failure.code.title().replace("_", "")
        if reason == f"rpc error: code = {code} desc = {failure.text}":
            return failure
    assert not reason
    return None


TTL = rpc.LeaseTimeToLiveRequest(ID=1)
LOGIN = rpc.AuthenticateRequest(name=ANN, password="wrong")
FAILED = Failure(
    "INVALID_ARGUMENT", "etcdserver: authentication failed, invalid user ID or password"
)
TXN = rpc.TxnRequest(success=[rpc.RequestOp(request_put=rpc.PutRequest(key=KEY))])
NO_LEASE = Failure("NOT_FOUND", "etcdserver: requested lease not found")
ROWS = [
    unary(methods.RANGE, rpc.RangeRequest(key=KEY)),
    unary(methods.PUT, rpc.PutRequest(key=KEY)),
    unary(methods.DELETE, rpc.DeleteRangeRequest(key=KEY)),
    unary(methods.TXN, TXN),
    unary(methods.COMPACT, rpc.CompactionRequest(revision=1)),
    streamed("/etcdserverpb.KV/RangeStream", range_stream),
    Row("/etcdserverpb.Watch/Watch", watch),
    unary(methods.GRANT, rpc.LeaseGrantRequest(TTL=60), expected=None),
    unary(methods.REVOKE, rpc.LeaseRevokeRequest(ID=404), expected=NO_LEASE),
    unary(methods.TIME_TO_LIVE, TTL, expected=None),
    unary(methods.LEASES, expected=None),
    streamed(
        "/etcdserverpb.Lease/LeaseKeepAlive",
        lambda client, who: client.keep_alive([rpc.LeaseKeepAliveRequest(ID=404)], who),
        expected=None,
    ),
    unary(
        methods.MEMBER_ADD,
        rpc.MemberAddRequest(peerURLs=[f"http://127.0.0.1:{free_port()}"], isLearner=True),
    ),
    unary(methods.MEMBER_REMOVE, rpc.MemberRemoveRequest(ID=404)),
    unary(methods.MEMBER_UPDATE, rpc.MemberUpdateRequest(ID=404)),
    unary(methods.MEMBER_PROMOTE, rpc.MemberPromoteRequest(ID=404)),
    unary(methods.MEMBER_LIST, expected=None),
    unary(methods.STATUS, expected=None),
    unary(methods.ALARM, rpc.AlarmRequest(), expected=None),
    unary(methods.ALARM, rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, alarm=rpc.NOSPACE)),
    unary(methods.ALARM, rpc.AlarmRequest(action=rpc.AlarmRequest.DEACTIVATE)),
    unary(methods.DEFRAGMENT),
    unary(methods.HASH),
    unary(methods.HASH_KV),
    streamed("/etcdserverpb.Maintenance/Snapshot", lambda client, who: client.snapshot(who)),
    unary(methods.MOVE_LEADER, rpc.MoveLeaderRequest(targetID=404)),
    unary(methods.DOWNGRADE, rpc.DowngradeRequest()),
    unary(methods.AUTH_ENABLE),
    unary(methods.AUTH_DISABLE),
    unary(methods.AUTH_STATUS, expected=None, nobody=None),
    unary(methods.AUTHENTICATE, LOGIN, expected=FAILED, nobody=FAILED, bad_token=FAILED),
    unary(methods.USER_ADD, rpc.AuthUserAddRequest(name="x", password="p")),
    unary(methods.USER_GET, rpc.AuthUserGetRequest(name="root")),
    unary(methods.USER_LIST),
    unary(methods.USER_DELETE, rpc.AuthUserDeleteRequest(name=ANN)),
    unary(
        methods.USER_CHANGE_PASSWORD,
        rpc.AuthUserChangePasswordRequest(name=ANN, password="own"),
    ),
    unary(methods.USER_GRANT_ROLE, rpc.AuthUserGrantRoleRequest(user=ANN, role="root")),
    unary(methods.USER_REVOKE_ROLE, rpc.AuthUserRevokeRoleRequest(name=ANN, role="app")),
    unary(methods.ROLE_ADD, rpc.AuthRoleAddRequest(name="x")),
    unary(methods.ROLE_GET, rpc.AuthRoleGetRequest(role="root")),
    unary(methods.ROLE_LIST),
    unary(methods.ROLE_DELETE, rpc.AuthRoleDeleteRequest(role="app")),
    unary(methods.ROLE_GRANT, rpc.AuthRoleGrantPermissionRequest(name="app")),
    unary(methods.ROLE_REVOKE, rpc.AuthRoleRevokePermissionRequest(role="app", key=b"shared")),
    layered(unary(methods.LOCK, v3lock_pb2.LockRequest(name=KEY))),
    layered(unary(methods.UNLOCK, v3lock_pb2.UnlockRequest(key=KEY))),
    layered(unary(methods.CAMPAIGN, v3election_pb2.CampaignRequest(name=KEY))),
    layered(unary(methods.PROCLAIM, v3election_pb2.ProclaimRequest(leader=LEADER))),
    layered(unary(methods.RESIGN, v3election_pb2.ResignRequest(leader=LEADER))),
    layered(unary(methods.LEADER, v3election_pb2.LeaderRequest(name=KEY))),
    layered(streamed("/v3electionpb.Election/Observe", observe)),
    made(
        "/pykvdpb.Timeline/RevisionAt",
        pykvd_pb2.RevisionAtRequest(time_ns=time.time_ns() * 2),
        pykvd_pb2.RevisionAtResponse,
        expected=None,
    ),
    made(
        "/pykvdpb.Timeline/Times", pykvd_pb2.TimesRequest(), pykvd_pb2.TimesResponse, expected=None
    ),
    made(
        "/pykvdpb.Overview/Members",
        pykvd_pb2.MembersRequest(),
        pykvd_pb2.MembersResponse,
        expected=None,
    ),
    made(
        "/pykvdpb.Overview/Codes", pykvd_pb2.CodesRequest(), pykvd_pb2.CodesResponse, expected=None
    ),
    made("/pykvdpb.Overview/Log", pykvd_pb2.LogRequest(), pykvd_pb2.LogResponse, expected=None),
    made(
        "/pykvdpb.Overview/Recent",
        pykvd_pb2.RecentRequest(),
        pykvd_pb2.RecentResponse,
        expected=None,
    ),
    made("/pykvdpb.Overview/Top", pykvd_pb2.TopRequest(milliseconds=1), pykvd_pb2.TopResponse),
    made("/pykvdpb.Overview/Slow", pykvd_pb2.SlowRequestsRequest(), pykvd_pb2.SlowRequestsResponse),
    made(
        "/pykvdpb.Overview/MoveLeader", rpc.MoveLeaderRequest(targetID=404), rpc.MoveLeaderResponse
    ),
    made("/pykvdpb.Migration/Fill", migration_pb2.FillRequest(), migration_pb2.FillResponse),
    made(
        "/pykvdpb.Quotas/Set", quota_pb2.QuotaSetRequest(max_keys=1000), quota_pb2.QuotaSetResponse
    ),
    made("/pykvdpb.Quotas/Delete", quota_pb2.QuotaDeleteRequest(), quota_pb2.QuotaDeleteResponse),
    made(
        "/pykvdpb.Quotas/List",
        quota_pb2.QuotaListRequest(),
        quota_pb2.QuotaListResponse,
        expected=None,
    ),
    identified(methods.PUT, rpc.PutRequest(key=KEY)),
    identified(methods.DELETE, rpc.DeleteRangeRequest(key=KEY)),
    identified(methods.TXN, TXN),
    identified(methods.GRANT, rpc.LeaseGrantRequest(TTL=60), expected=None),
    identified(methods.REVOKE, rpc.LeaseRevokeRequest(ID=404), expected=NO_LEASE),
    made("/pykvdpb.Tree/Names", pykvd_pb2.NamesRequest(prefix=KEY), pykvd_pb2.NamesResponse),
    made("/pykvdpb.Timeline/History", pykvd_pb2.HistoryRequest(key=KEY), pykvd_pb2.HistoryResponse),
    made("/pykvdpb.Timeline/Deleted", pykvd_pb2.DeletedRequest(key=KEY), pykvd_pb2.DeletedResponse),
]
#: About the server itself, before any rights.
OPEN = {
    WRITES_BEGIN,
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/Watch",
    "/grpc.health.v1.Health/List",
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
}

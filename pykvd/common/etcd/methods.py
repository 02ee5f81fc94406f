"""The methods of the etcd v3 API: path, messages, and whether a call may be retried.

A *repeatable* method may be retried if it is unknown whether the call was carried out: it changes
nothing, and gives the same response the second time. Clients may retry other calls if they know
that it is safe (`Method.repeated`).
"""

from __future__ import annotations

from typing import Generic, NamedTuple, TypeVar

from google.protobuf.message import Message

from pykvd.pb import quota_pb2
from pykvd.pb import rpc_pb2 as rpc

#: pykvd extension: a compare target for the revision of the whole store, given as `mod_revision`.
#: It lets a transaction require that nothing has changed. etcd treats EQUAL as always true.
STORE_REVISION = 100

Req = TypeVar("Req", bound=Message)
Resp = TypeVar("Resp", bound=Message)


class Method(NamedTuple, Generic[Req, Resp]):
    """A gRPC method: its path, its message types, and whether it is safe to retry."""

    path: str
    request: type[Req]
    response: type[Resp]
    repeatable: bool = False
    changes: bool = False
    """Whether a repeatable call may still change something."""

    def repeated(self, *, changes: bool = True) -> Method[Req, Resp]:
        """Return a copy of this method that is marked as safe to retry."""
        return self._replace(repeatable=True, changes=changes)


def _kv(name: str) -> str:
    return f"/etcdserverpb.KV/{name}"


RANGE = Method(_kv("Range"), rpc.RangeRequest, rpc.RangeResponse, repeatable=True)
RANGE_STREAM = Method(
    _kv("RangeStream"), rpc.RangeRequest, rpc.RangeStreamResponse, repeatable=True
)
PUT = Method(_kv("Put"), rpc.PutRequest, rpc.PutResponse)
DELETE_RANGE = Method(_kv("DeleteRange"), rpc.DeleteRangeRequest, rpc.DeleteRangeResponse)
TXN = Method(_kv("Txn"), rpc.TxnRequest, rpc.TxnResponse)
COMPACT = Method(_kv("Compact"), rpc.CompactionRequest, rpc.CompactionResponse)

WATCH = Method("/etcdserverpb.Watch/Watch", rpc.WatchRequest, rpc.WatchResponse)


def _lease(name: str) -> str:
    return f"/etcdserverpb.Lease/{name}"


LEASE_GRANT = Method(_lease("LeaseGrant"), rpc.LeaseGrantRequest, rpc.LeaseGrantResponse)
LEASE_REVOKE = Method(_lease("LeaseRevoke"), rpc.LeaseRevokeRequest, rpc.LeaseRevokeResponse)
LEASE_TIME_TO_LIVE = Method(
    _lease("LeaseTimeToLive"),
    rpc.LeaseTimeToLiveRequest,
    rpc.LeaseTimeToLiveResponse,
    repeatable=True,
)
LEASE_LEASES = Method(
    _lease("LeaseLeases"), rpc.LeaseLeasesRequest, rpc.LeaseLeasesResponse, repeatable=True
)
LEASE_KEEP_ALIVE = Method(
    _lease("LeaseKeepAlive"), rpc.LeaseKeepAliveRequest, rpc.LeaseKeepAliveResponse
)


def _cluster(name: str) -> str:
    return f"/etcdserverpb.Cluster/{name}"


MEMBER_LIST = Method(
    _cluster("MemberList"), rpc.MemberListRequest, rpc.MemberListResponse, repeatable=True
)
MEMBER_ADD = Method(_cluster("MemberAdd"), rpc.MemberAddRequest, rpc.MemberAddResponse)
MEMBER_REMOVE = Method(_cluster("MemberRemove"), rpc.MemberRemoveRequest, rpc.MemberRemoveResponse)
MEMBER_UPDATE = Method(_cluster("MemberUpdate"), rpc.MemberUpdateRequest, rpc.MemberUpdateResponse)
MEMBER_PROMOTE = Method(
    _cluster("MemberPromote"), rpc.MemberPromoteRequest, rpc.MemberPromoteResponse
)


def _maintenance(name: str) -> str:
    return f"/etcdserverpb.Maintenance/{name}"


ALARM = Method(_maintenance("Alarm"), rpc.AlarmRequest, rpc.AlarmResponse)
STATUS = Method(_maintenance("Status"), rpc.StatusRequest, rpc.StatusResponse, repeatable=True)
DEFRAGMENT = Method(_maintenance("Defragment"), rpc.DefragmentRequest, rpc.DefragmentResponse)
HASH = Method(_maintenance("Hash"), rpc.HashRequest, rpc.HashResponse, repeatable=True)
HASH_KV = Method(_maintenance("HashKV"), rpc.HashKVRequest, rpc.HashKVResponse, repeatable=True)
SNAPSHOT = Method(_maintenance("Snapshot"), rpc.SnapshotRequest, rpc.SnapshotResponse)
#: The name of the metadata by which a client asks SNAPSHOT for larger messages than etcd's.
LARGE_MESSAGES = "pykvd-large-messages"
MOVE_LEADER = Method(_maintenance("MoveLeader"), rpc.MoveLeaderRequest, rpc.MoveLeaderResponse)
DOWNGRADE = Method(_maintenance("Downgrade"), rpc.DowngradeRequest, rpc.DowngradeResponse)


def _auth(name: str) -> str:
    return f"/etcdserverpb.Auth/{name}"


AUTHENTICATE = Method(
    _auth("Authenticate"), rpc.AuthenticateRequest, rpc.AuthenticateResponse, repeatable=True
)
AUTH_ENABLE = Method(_auth("AuthEnable"), rpc.AuthEnableRequest, rpc.AuthEnableResponse)
AUTH_DISABLE = Method(_auth("AuthDisable"), rpc.AuthDisableRequest, rpc.AuthDisableResponse)
AUTH_STATUS = Method(
    _auth("AuthStatus"), rpc.AuthStatusRequest, rpc.AuthStatusResponse, repeatable=True
)
USER_ADD = Method(_auth("UserAdd"), rpc.AuthUserAddRequest, rpc.AuthUserAddResponse)
USER_GET = Method(
    _auth("UserGet"), rpc.AuthUserGetRequest, rpc.AuthUserGetResponse, repeatable=True
)
USER_LIST = Method(
    _auth("UserList"), rpc.AuthUserListRequest, rpc.AuthUserListResponse, repeatable=True
)
USER_DELETE = Method(_auth("UserDelete"), rpc.AuthUserDeleteRequest, rpc.AuthUserDeleteResponse)
USER_CHANGE_PASSWORD = Method(
    _auth("UserChangePassword"),
    rpc.AuthUserChangePasswordRequest,
    rpc.AuthUserChangePasswordResponse,
)
USER_GRANT_ROLE = Method(
    _auth("UserGrantRole"), rpc.AuthUserGrantRoleRequest, rpc.AuthUserGrantRoleResponse
)
USER_REVOKE_ROLE = Method(
    _auth("UserRevokeRole"), rpc.AuthUserRevokeRoleRequest, rpc.AuthUserRevokeRoleResponse
)
ROLE_ADD = Method(_auth("RoleAdd"), rpc.AuthRoleAddRequest, rpc.AuthRoleAddResponse)
ROLE_GET = Method(
    _auth("RoleGet"), rpc.AuthRoleGetRequest, rpc.AuthRoleGetResponse, repeatable=True
)
ROLE_LIST = Method(
    _auth("RoleList"), rpc.AuthRoleListRequest, rpc.AuthRoleListResponse, repeatable=True
)
ROLE_DELETE = Method(_auth("RoleDelete"), rpc.AuthRoleDeleteRequest, rpc.AuthRoleDeleteResponse)
ROLE_GRANT_PERMISSION = Method(
    _auth("RoleGrantPermission"),
    rpc.AuthRoleGrantPermissionRequest,
    rpc.AuthRoleGrantPermissionResponse,
)
ROLE_REVOKE_PERMISSION = Method(
    _auth("RoleRevokePermission"),
    rpc.AuthRoleRevokePermissionRequest,
    rpc.AuthRoleRevokePermissionResponse,
)


def _quotas(name: str) -> str:
    """Return the path of a method of pykvd's own Quotas service."""
    return f"/pykvdpb.Quotas/{name}"


QUOTA_SET = Method(_quotas("Set"), quota_pb2.QuotaSetRequest, quota_pb2.QuotaSetResponse)
QUOTA_DELETE = Method(
    _quotas("Delete"), quota_pb2.QuotaDeleteRequest, quota_pb2.QuotaDeleteResponse
)
QUOTA_LIST = Method(
    _quotas("List"), quota_pb2.QuotaListRequest, quota_pb2.QuotaListResponse, repeatable=True
)

# The remaining gRPC methods are listed by path only, so that their protobuf modules need not be
# imported before the first call.
ELECTION_CAMPAIGN = "/v3electionpb.Election/Campaign"
ELECTION_LEADER = "/v3electionpb.Election/Leader"
ELECTION_OBSERVE = "/v3electionpb.Election/Observe"
ELECTION_PROCLAIM = "/v3electionpb.Election/Proclaim"
ELECTION_RESIGN = "/v3electionpb.Election/Resign"
HEALTH_CHECK = "/grpc.health.v1.Health/Check"
HEALTH_LIST = "/grpc.health.v1.Health/List"
HEALTH_WATCH = "/grpc.health.v1.Health/Watch"
LOCK = "/v3lockpb.Lock/Lock"
LOCK_UNLOCK = "/v3lockpb.Lock/Unlock"
MIGRATION_FILL = "/pykvdpb.Migration/Fill"
OVERVIEW_LOG = "/pykvdpb.Overview/Log"
OVERVIEW_MEMBERS = "/pykvdpb.Overview/Members"
OVERVIEW_MOVE_LEADER = "/pykvdpb.Overview/MoveLeader"
OVERVIEW_RECENT = "/pykvdpb.Overview/Recent"
OVERVIEW_CODES = "/pykvdpb.Overview/Codes"
OVERVIEW_SLOW = "/pykvdpb.Overview/Slow"
OVERVIEW_TOP = "/pykvdpb.Overview/Top"
REFLECTION = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
REFLECTION_V1ALPHA = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"
TIMELINE_DELETED = "/pykvdpb.Timeline/Deleted"
TIMELINE_HISTORY = "/pykvdpb.Timeline/History"
TIMELINE_REVISION_AT = "/pykvdpb.Timeline/RevisionAt"
TIMELINE_TIMES = "/pykvdpb.Timeline/Times"
TREE_NAMES = "/pykvdpb.Tree/Names"
WRITES_BEGIN = "/pykvdpb.Writes/Begin"

#: IDENTIFIED maps the gRPC path of an etcd write to its counterpart in pykvd's Writes service,
#: which adds an identity to the request so that it is safe to retry (ADR 20). PLAIN maps it back.
IDENTIFIED = {
    each.path: f"/pykvdpb.Writes/{each.path.rpartition('/')[2]}"
    for each in (PUT, DELETE_RANGE, TXN, LEASE_GRANT, LEASE_REVOKE)
}
PLAIN = {identified: plain for plain, identified in IDENTIFIED.items()}

#: The paths of the streams that deliver one response in parts, and so end by themselves.
FINITE_STREAMS = frozenset({RANGE_STREAM.path, SNAPSHOT.path})

#: Paths of the methods that change nothing.
REPEATABLE = frozenset(
    each.path for each in list(globals().values()) if isinstance(each, Method) and each.repeatable
)

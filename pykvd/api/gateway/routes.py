"""Maps paths to RPCs: etcd's table, and pykvd's own services."""

from typing import Final

from google.protobuf.descriptor import MethodDescriptor, ServiceDescriptor

from pykvd.pb import pykvd_pb2, quota_pb2, rpc_pb2, v3election_pb2, v3lock_pb2

PREFIX: Final = "/v3/"
OLD_PREFIXES: Final = ("/v3beta/", "/v3alpha/")
"""The path prefixes that etcd 3.3 and earlier used for the same gateway methods."""

_SERVICES: Final = {
    "etcdserverpb.KV": {
        "kv/range": "Range",
        "kv/put": "Put",
        "kv/deleterange": "DeleteRange",
        "kv/txn": "Txn",
        "kv/compaction": "Compact",
    },
    "etcdserverpb.Watch": {"watch": "Watch"},
    "etcdserverpb.Lease": {
        "lease/grant": "LeaseGrant",
        "lease/revoke": "LeaseRevoke",
        "kv/lease/revoke": "LeaseRevoke",
        "lease/keepalive": "LeaseKeepAlive",
        "lease/timetolive": "LeaseTimeToLive",
        "kv/lease/timetolive": "LeaseTimeToLive",
        "lease/leases": "LeaseLeases",
        "kv/lease/leases": "LeaseLeases",
    },
    "etcdserverpb.Cluster": {
        "cluster/member/add": "MemberAdd",
        "cluster/member/remove": "MemberRemove",
        "cluster/member/update": "MemberUpdate",
        "cluster/member/list": "MemberList",
        "cluster/member/promote": "MemberPromote",
    },
    "etcdserverpb.Maintenance": {
        "maintenance/alarm": "Alarm",
        "maintenance/status": "Status",
        "maintenance/defragment": "Defragment",
        "maintenance/hash": "Hash",
        "maintenance/hashkv": "HashKV",
        "maintenance/snapshot": "Snapshot",
        "maintenance/transfer-leadership": "MoveLeader",
        "maintenance/downgrade": "Downgrade",
    },
    "etcdserverpb.Auth": {
        "auth/enable": "AuthEnable",
        "auth/disable": "AuthDisable",
        "auth/status": "AuthStatus",
        "auth/authenticate": "Authenticate",
        "auth/user/add": "UserAdd",
        "auth/user/get": "UserGet",
        "auth/user/list": "UserList",
        "auth/user/delete": "UserDelete",
        "auth/user/changepw": "UserChangePassword",
        "auth/user/grant": "UserGrantRole",
        "auth/user/revoke": "UserRevokeRole",
        "auth/role/add": "RoleAdd",
        "auth/role/get": "RoleGet",
        "auth/role/list": "RoleList",
        "auth/role/delete": "RoleDelete",
        "auth/role/grant": "RoleGrantPermission",
        "auth/role/revoke": "RoleRevokePermission",
    },
    "v3lockpb.Lock": {"lock/lock": "Lock", "lock/unlock": "Unlock"},
    "v3electionpb.Election": {
        "election/campaign": "Campaign",
        "election/proclaim": "Proclaim",
        "election/leader": "Leader",
        "election/observe": "Observe",
        "election/resign": "Resign",
    },
    "pykvdpb.Timeline": {
        "timeline/revision-at": "RevisionAt",
        "timeline/times": "Times",
        "timeline/history": "History",
        "timeline/deleted": "Deleted",
    },
    "pykvdpb.Overview": {
        "overview/members": "Members",
        "overview/recent": "Recent",
        "overview/log": "Log",
        "overview/codes": "Codes",
        "overview/top": "Top",
        "overview/slow": "Slow",
        "overview/transfer-leadership": "MoveLeader",
    },
    "pykvdpb.Quotas": {"quota/set": "Set", "quota/delete": "Delete", "quota/list": "List"},
    "pykvdpb.Tree": {"tree/names": "Names"},
}

ROUTES: Final = {
    PREFIX + path: (service, method)
    for service, paths in _SERVICES.items()
    for path, method in paths.items()
}
"""The gRPC service and method behind each path of the gateway."""

_DESCRIPTORS: Final[dict[str, ServiceDescriptor]] = {
    service.full_name: service
    for module in (rpc_pb2, v3election_pb2, v3lock_pb2, pykvd_pb2, quota_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
}


def find_method(service: str, name: str) -> MethodDescriptor:
    """The descriptor of one RPC; KeyError when there is none."""
    method: MethodDescriptor = _DESCRIPTORS[service].methods_by_name[name]
    return method

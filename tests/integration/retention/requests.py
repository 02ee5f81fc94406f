"""A request for every method, in an order in which they succeed."""

import os

from google.protobuf.message_factory import GetMessageClass

from pykvd.pb import rpc_pb2 as rpc
from tests.integration.retention.callers import Request
from tests.integration.retention.heap import mark
from tests.unit.api.v3.secured import METHODS

STORED = {"key": b"stored/", "range_end": b"stored0"}
ONE = {"key": b"stored/0"}
LEASE, RIVAL = 1, 2
"""Leases that last; the second has the lock and the election `taken`."""
NEVER_OK = {
    "Cluster.MemberPromote",
    "Cluster.MemberRemove",
    "Cluster.MemberUpdate",
    "Cluster.MemberAdd",
    "Maintenance.MoveLeader",
    "Maintenance.Downgrade",
    "Overview.MoveLeader",
    "Migration.Fill",
}
"""Their success would change the cluster for the calls that follow."""


def _each(service, names, **fields):
    return [(f"{service}.{name}", fields) for name in names.split()]


def _writes(value, *, reads):
    txn = {
        "success": [
            {"request_put": {"key": b"t", "value": value}},
            *[{"request_range": ONE}] * reads,
        ]
    }
    return [
        ("Put", rpc.PutRequest(key=b"put", value=value, prev_kv=reads)),
        ("DeleteRange", rpc.DeleteRangeRequest(key=b"put", range_end=b"puu", prev_kv=reads)),
        ("Txn", rpc.TxnRequest(**txn)),
        ("LeaseGrant", rpc.LeaseGrantRequest(ID=9, TTL=600)),
        ("LeaseRevoke", rpc.LeaseRevokeRequest(ID=9)),
    ]


def succeeding(value, epoch, revision):
    """Methods and their fields; `value` is for what is stored."""
    leader = {"name": b"election", "key": b"election/1", "lease": LEASE}
    lists = [{"request_range": STORED | {"limit": 1200}}, {"request_range": ONE}]
    envelope = {"epoch": epoch, "sequence": 1}
    permission = {"key": b"a", "permType": "READ"}
    return [
        ("KV.Compact", {"revision": revision, "physical": True}),
        *_each("KV", "Range", **ONE),
        *_each("KV", "Range RangeStream", **STORED),
        *_each("KV", "Range", **STORED, sort_target="MOD", sort_order="DESCEND", limit=100),
        *_each("KV", "Txn", success=lists),
        *_each("KV", "Txn", success=[*lists, {"request_put": {"key": b"t", "value": value}}]),
        *(
            (f"{'Lease' if 'Lease' in name else 'KV'}.{name}", it)
            for name, it in _writes(value, reads=True)
        ),
        *(
            (
                f"Writes.{name}",
                envelope | {"writer": os.urandom(16), "request": it.SerializeToString()},
            )
            for name, it in _writes(value, reads=False)  # a receipt must keep what was read
        ),
        (
            "Watch.Watch",
            {
                "create_request": {
                    "key": b"\0",
                    "range_end": b"\0",
                    "start_revision": revision,
                    "prev_kv": True,
                }
            },
        ),
        *_each("Lease", "LeaseKeepAlive LeaseLeases"),
        *_each("Lease", "LeaseTimeToLive", ID=LEASE, keys=True),
        ("Lock.Lock", {"name": b"lock", "lease": LEASE}),
        ("Lock.Unlock", {"key": b"lock/1"}),
        *_each("Election", "Leader Observe", name=b"taken"),
        ("Election.Campaign", {"name": b"election", "lease": LEASE, "value": value}),
        ("Election.Resign", {"leader": leader}),
        ("KV.DeleteRange", {"key": b"election/1"}),
        (
            "Election.Proclaim",
            {
                "leader": {"name": b"taken", "key": b"taken/2", "lease": RIVAL, "rev": 2},
                "value": value,
            },
        ),
        *_each("Health", "Check List Watch"),
        *_each("Timeline", "Times"),
        *_each("Timeline", "RevisionAt", time_ns=1 << 62),
        *_each("Timeline", "History", **ONE),
        *_each("Timeline", "Deleted", key=b"p", range_end=b"q"),
        *_each("Tree", "Names", prefix=b"stored/"),
        *_each("Overview", "Members Recent Log Slow"),
        *_each("Overview", "Codes"),
        *_each("Overview", "Top", milliseconds=1),
        *_each("Quotas", "Set", prefix=b"q/", max_keys=1),
        *_each("Quotas", "List"),
        *_each("Quotas", "Delete", prefix=b"q/"),
        *_each("Cluster", "MemberList", linearizable=True),
        *_each("Maintenance", "Alarm Status Hash HashKV Snapshot Defragment"),
        *_each("ServerReflection", "ServerReflectionInfo", list_services="*"),
        *_each("Writes", "Begin"),
        *_each("Auth", "UserAdd UserChangePassword Authenticate", name="new", password="secret"),
        *_each("Auth", "RoleAdd UserGet", name="new"),
        ("Auth.UserGrantRole", {"user": "new", "role": "new"}),
        ("Auth.RoleGrantPermission", {"name": "new", "perm": permission}),
        ("Auth.RoleRevokePermission", {"role": "new", "key": b"a"}),
        ("Auth.UserRevokeRole", {"name": "new", "role": "new"}),
        *_each("Auth", "RoleGet RoleDelete", role="new"),
        *_each("Auth", "UserDelete", name="new"),
        *_each("Auth", "UserList RoleList AuthStatus AuthDisable AuthEnable"),
    ]


def failing(value):
    """Requests that root may make, and that are refused."""
    put = {"key": b"put", "value": value, "lease": 5}
    return [
        ("KV.Put", put),
        ("KV.Put", {"key": b"full/a", "value": value}),
        ("KV.Txn", {"success": [{"request_range": STORED}, {"request_put": put}]}),
        *_each("KV", "Range RangeStream", **STORED, revision=1 << 40),
        ("KV.Compact", {"revision": 1 << 40}),
        ("Lease.LeaseRevoke", {"ID": 5}),
        ("Lock.Lock", {"name": b"lock", "lease": 5}),
        ("Election.Campaign", {"name": b"election", "lease": 5, "value": value}),
        ("Election.Proclaim", {"leader": {"key": b"none", "rev": 2}, "value": value}),
        ("Auth.Authenticate", {"name": "root", "password": value.decode()[:60]}),
        *_each("Cluster", "MemberPromote MemberRemove", ID=5),
        *_each("Cluster", "MemberUpdate", ID=5, peerURLs=["http://127.0.0.1:1"]),
        *_each("Cluster", "MemberAdd", peerURLs=["no URL"]),
        *_each("Maintenance", "MoveLeader", targetID=5),
        *_each("Overview", "MoveLeader", targetID=5),
        *_each("Maintenance", "Downgrade", version="no version"),
        *_each("Migration", "Fill", action="REPEAT", data=value),
    ]


def waiting(value):
    """Requests that wait although the cluster is sound."""
    return [
        ("Lock.Lock", {"name": b"taken", "lease": LEASE}),
        ("Election.Campaign", {"name": b"taken", "lease": LEASE, "value": value}),
    ]


def requests(table, ending, **options):
    """The rows of a table as `Request`s, whose marks name their method and `ending`."""
    for name, fields in table:
        method = METHODS[name]
        message = (
            GetMessageClass(method.input_type)(**fields) if isinstance(fields, dict) else fields
        )
        path = f"/{method.containing_service.full_name}/{method.name}"
        yield Request(path, message, mark(f"{name} {ending}"), method.server_streaming, **options)


def v2_requests(ending, tables, **options):
    """The v2 API's counterparts of some tables. Its history must keep the values that it stores."""
    refused = "value=" + mark(f"a value {ending}").decode()
    lines = {
        succeeding: [
            *((line, "value=1") for line in ("PUT /v2/keys/folder/a", "POST /v2/keys/folder")),
            ("GET /v2/keys/folder/a?quorum=true", ""),
            *((f"{verb} /v2/keys/folder?recursive=true", "") for verb in ("GET", "DELETE")),
            *((f"GET /v2/{page}", "") for page in ("members", "stats/self", "stats/store")),
            *((f"GET /v2/auth/{page}", "") for page in ("enable", "users", "roles")),
        ],
        failing: [
            ("PUT /v2/keys/folder/a?prevValue=other", refused),
            ("POST /v2/members", refused),
            ("PUT /v2/auth/users/new", refused),
        ],
        waiting: [("GET /v2/keys/quiet?wait=true", ""), ("PUT /v2/keys/a?prevValue=b", refused)],
    }
    rows = [row for table in tables for row in lines[table]]
    return [Request(line, form, mark(f"{line} {ending}"), False, **options) for line, form in rows]

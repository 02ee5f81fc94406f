"""Finds out whether members can serve: which calls ask for a leader, and the probes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.client.core import methods, retry
from pykvd.client.core.pool import PROBE_TIMEOUT
from pykvd.client.core.steps import REQUIRE_LEADER, Send
from pykvd.client.transport import CallError
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable

    from google.protobuf.message import Message

    from pykvd.client.core.pool import Pool
    from pykvd.client.core.steps import Plan
    from pykvd.client.transport import Metadata

_LED: Final = (
    "/etcdserverpb.KV/",
    "/etcdserverpb.Lease/",
    "/etcdserverpb.Auth/",
    "/pykvdpb.Quotas/",
    "/pykvdpb.Timeline/",
    "/pykvdpb.Tree/",
    methods.ALARM.path,
    methods.MEMBER_ADD.path,
    methods.MEMBER_REMOVE.path,
    methods.MEMBER_UPDATE.path,
)
"""Paths that need a leader, and have had no effect if they fail with "no leader".

MemberPromote is left out, because it may have had an effect.
"""


def needs_leader(path: str, request: Message) -> bool:
    """Whether a member needs the leader to respond to this call."""
    if isinstance(request, rpc.RangeRequest):
        return not request.serializable
    if isinstance(request, rpc.TxnRequest):
        branches = request.success, request.failure
        return not all(op.request_range.serializable for ops in branches for op in ops)
    if isinstance(request, rpc.MemberListRequest):
        return request.linearizable
    return path.startswith(_LED) and path != methods.LEASES.path


def probe(pool: Pool, endpoint: str, clock: Callable[[], float], token: Metadata) -> Plan[None]:
    """Check a member's health with a request, and record the outcome in the endpoint pool.

    The probe is a linearizable MemberList: that needs the way to the leader and back, and every
    user may list the members.
    """
    request = rpc.MemberListRequest(linearizable=True).SerializeToString()
    began = clock()
    try:
        path = methods.MEMBER_LIST.path
        yield Send(endpoint, path, request, began + PROBE_TIMEOUT, token + REQUIRE_LEADER)
    except CallError as failure:
        if retry.blames_member(failure):
            pool.failed(endpoint, clock(), absent=failure.absent, cause=failure)
            pool.probe_failed(endpoint, clock() - began)
            return
    # End the probe quietly if the client is closed or the endpoint is invalid: callers get these
    # errors from their own calls.
    except Exception:  # noqa: BLE001
        return
    pool.responded(endpoint)

"""Writes that grant their own leases: one call where servers allow it (ADR 20), else several."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from pykvd.client import errors
from pykvd.client.core import methods
from pykvd.client.core.identity import Extension
from pykvd.client.inputs.requests import applied_puts, puts_of, ttl_of
from pykvd.client.services import leases
from pykvd.client.services.cancellation import bounded, undo
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import WriteRequest

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.identity import WriteIdentity
    from pykvd.client.core.methods import Method, Req, Resp
    from pykvd.client.core.steps import Plan
    from pykvd.common.clocks import Duration

    #: A function that takes a timeout, and returns a plan (see `core.steps`) that revokes a lease.
    Revocation = Callable[[float | None], Plan[None]]


def write(
    engine: Engine,
    method: Method[Req, Resp],
    request: Req,
    timeout: Duration | None,
    *,
    one_lease: bool = False,
    spare_room: bool = False,
    on_granted: Callable[[int], object] = lambda _: None,
    in_doubt: Callable[[], None] | None = None,
) -> Plan[Resp]:
    """Send a Put or a Txn, replacing each `ttl` in the request with a new lease.

    With `one_lease` all `ttl`s are equal, and share one lease. For `spare_room` see `WriteRequest`.
    `on_granted` gets each lease that needed a separate LeaseGrant call, as at etcd; such a lease
    outlives its keys. For `in_doubt` see `Engine.call`.
    """
    deadline = engine.deadline(timeout)
    fields = WriteRequest(spare_room=spare_room)
    groups = [([put], ttl) for put in puts_of(request) if (ttl := ttl_of(put))]
    if one_lease and groups:
        groups = [([puts[0] for puts, _ in groups], groups[0][1])]
    for puts, ttl in groups:
        _attach(puts, fields.leases.add(ID=leases.new_id(), TTL=ttl).ID)
    try:
        return (yield from engine.call(method, request, timeout, None, in_doubt, Extension(fields)))
    except errors.Unimplemented:
        pass
    granted = []
    is_sent = False
    try:
        for puts, ttl in groups:
            lease_id, _ = yield from leases.grant(engine, ttl, 0, engine.left(deadline))
            granted.append(lease_id)
            _attach(puts, lease_id)
        is_sent = True
        response = yield from engine.call(method, request, engine.left(deadline), None, in_doubt)
    except errors.EtcdError as error:
        # If the write may have been applied, keep the leases: revoking would delete the key, whose
        # earlier value is gone.
        if not (is_sent and error.maybe_applied):
            yield from _revoke(engine, granted, error)
        raise
    used = {put.lease for put in applied_puts(request, response)}
    for lease_id in used.intersection(granted):
        on_granted(lease_id)
    yield from _revoke(engine, set(granted) - used, None)
    return response


def _attach(puts: list[rpc.PutRequest], lease_id: int) -> None:
    for put in puts:
        put.lease = lease_id
        put.ignore_lease = False


def _revoke(engine: Engine, lease_ids: Iterable[int], error: Exception | None) -> Plan[None]:
    for lease_id in lease_ids:
        yield from undo(engine, partial(leases.revoke_once, engine, lease_id), error)


def write_with_leases(
    engine: Engine,
    request: rpc.TxnRequest,
    fields: WriteRequest,
    deadline: float | None,
    owe: Callable[[Revocation | None], None],
) -> Plan[rpc.TxnResponse]:
    """Send a Txn that also grants the lease in `fields`; raises Unimplemented at etcd.

    Before the Txn is sent, `owe` is called with a function that revokes the lease, and again
    whenever that function changes. So the caller can undo the write after an error, or after Ctrl-C
    at any line. While the Txn's outcome is unknown, the revocation is sent under the Txn's writer
    id (see `core.identity`) with a later sequence number. The servers then refuse the Txn if it
    arrives after the revocation.
    """
    lease_id = fields.leases[0].ID
    writers = engine.writers
    writer = writers.take()
    doubts = list[bool]()
    tell = partial(doubts.append, True)
    extension = Extension(fields, writer)
    owe(partial(_revoke_as, engine, writer, lease_id))
    try:
        timeout = bounded(engine, deadline)
        response = yield from engine.call(methods.TXN, request, timeout, None, tell, extension)
    except errors.EtcdError:
        if not doubts:
            owe(None)
            writers.idle.append(writer)
        raise
    owe(partial(leases.revoke_once, engine, lease_id))
    if not doubts:
        writers.idle.append(writer)
    return response


def _revoke_as(
    engine: Engine, writer: WriteIdentity, lease_id: int, timeout: float | None
) -> Plan[None]:
    writer.doubted = True
    request = rpc.LeaseRevokeRequest(ID=lease_id)
    extension = Extension(WriteRequest(), writer)
    yield from engine.call(methods.REVOKE, request, timeout, extension=extension)

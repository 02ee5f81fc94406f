"""Adds to a counter: in one write where servers allow it (ADR 20), else by compare and put."""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING, NamedTuple

from pykvd.client import errors
from pykvd.client.core import methods, retry
from pykvd.client.core.identity import Extension
from pykvd.client.core.steps import Pause
from pykvd.client.inputs import arguments
from pykvd.client.services import expiring, leases
from pykvd.client.txn import Draft, mod_revision, put
from pykvd.common.etcd.counters import added
from pykvd.common.status import RpcError
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import WriteRequest

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.common.clocks import Duration


class Count(NamedTuple):
    """A counter after an increment."""

    value: int
    header: rpc.ResponseHeader


def increment(
    engine: Engine, key: arguments.Data, by: int, ttl: Duration | None, timeout: Duration | None
) -> Plan[Count]:
    """Add `by` to a key's number; a key that it creates gets the `ttl`."""
    deadline = engine.deadline(timeout)
    amount = b"%d" % arguments.integer("by", by, -arguments.INT64_MAX - 1)
    request = rpc.PutRequest(key=arguments.key("key", key), value=amount)
    fields = WriteRequest(increment=True)
    if ttl is not None:
        request.lease = leases.new_id()
        fields.leases.add(ID=request.lease, TTL=arguments.ttl(ttl))
    try:
        done = yield from engine.call(methods.PUT, request, timeout, extension=Extension(fields))
        return Count(_added(done.prev_kv.value or b"0", amount), done.header)
    except errors.Unimplemented:
        pass
    return (yield from _compare_and_put(engine, request.key, amount, ttl, deadline))


def _compare_and_put(
    engine: Engine, key: bytes, amount: bytes, ttl: Duration | None, deadline: float
) -> Plan[Count]:
    for conflicts in count(1):
        began = engine.clock()
        read = rpc.RangeRequest(key=key)
        found = (yield from engine.call(methods.RANGE, read, engine.left(deadline))).kvs
        value = _added(found[0].value if found else b"0", amount)
        draft = Draft().when(mod_revision(key) == (found[0].mod_revision if found else 0))
        draft.then(put(key, b"%d" % value, ttl=None if found else ttl, ignore_lease=bool(found)))
        done = yield from expiring.write(engine, methods.TXN, draft.request, engine.left(deadline))
        if done.succeeded:
            return Count(value, done.header)
        seconds = retry.after_conflict(conflicts, engine.clock() - began)
        if engine.clock() + seconds >= deadline:
            break
        yield Pause(seconds)
    raise errors.DeadlineExceeded("others were always faster")


def _added(value: bytes, amount: bytes) -> int:
    try:
        return added(value, amount)
    except RpcError as error:
        raise errors.from_status(error.code, error.message) from None

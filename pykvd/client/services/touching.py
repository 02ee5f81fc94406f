"""Gives a key a new expiry.

Other keys may share the key's old lease, so the key gets its own. pykvd ends that lease when the
key leaves it. etcd does not, and revoking it could delete a key that has just joined it. So with
etcd's calls the client alternates between two leases, and renews none that another key has. Each
`touch` then still changes the key's lease, which is how `undo` recognizes a touch.
"""

from __future__ import annotations

import contextlib
import math
from typing import TYPE_CHECKING

from pykvd.client import errors, txn
from pykvd.client.core import methods
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.view import outside_namespace
from pykvd.client.inputs import arguments
from pykvd.client.services import expiring, leases

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.inputs.arguments import Data
    from pykvd.common.clocks import Duration
    from pykvd.pb import rpc_pb2 as rpc


def touch(engine: Engine, key: Data, ttl: Duration, timeout: Duration | None) -> Plan[bool]:
    """Let a key expire after `ttl`, or never with infinity; return whether the key exists."""
    if ttl == math.inf:
        return bool((yield from txn.commit(engine, _request(key), timeout)))
    seconds = arguments.ttl(ttl)
    whole_key = prefix_of(engine) + arguments.key("key", key)
    slot = whole_key, seconds
    deadline = engine.deadline(timeout)
    spare, latest = engine.touch_leases.get(slot) or (0, 0)

    def remember(lease_id: int) -> None:
        engine.touch_leases.swap(slot, (latest, lease_id))

    if spare:
        with contextlib.suppress(errors.LeaseNotFound, errors.PermissionDenied):
            if (yield from _serves_only(engine, spare, whole_key, deadline)):
                yield from leases.renew_once(engine, spare, engine.left(deadline), seconds)
                remember(spare)
                request = _request(key, lease=spare)
                return bool((yield from txn.commit(engine, request, engine.left(deadline))))
        engine.touch_leases.pop(slot)
    request = _request(key, ttl=seconds)
    write = expiring.write(engine, methods.TXN, request, engine.left(deadline), on_granted=remember)
    return bool(txn.txn_result(request, (yield from write)))


def _serves_only(engine: Engine, lease_id: int, whole_key: bytes, deadline: float) -> Plan[bool]:
    """Whether a lease lives, and has no key but this one in any namespace."""
    whole = outside_namespace(engine)
    info = yield from leases.time_to_live(whole, lease_id, engine.left(deadline), keys=True)
    return info.ttl >= 0 and set(info.keys) <= {whole_key}


def _request(key: Data, *, lease: int | None = None, ttl: int | None = None) -> rpc.TxnRequest:
    put = txn.put(key, b"", lease=lease, ttl=ttl, ignore_value=True)
    return txn.Draft().when(txn.create_revision(key) > 0).then(put).request

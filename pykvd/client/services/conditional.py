"""Writes of one key that depend on its state, each as one transaction; and a key's time to live."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from pykvd.client import txn
from pykvd.client.core.steps import mapped
from pykvd.client.inputs import arguments, requests
from pykvd.client.services import calls, leases
from pykvd.client.values import KeyValue

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.inputs.arguments import Data, HasId
    from pykvd.common.clocks import Duration


def swap(
    engine: Engine,
    key: Data,
    expected: Data | KeyValue | None,
    value: Data,
    lease: HasId | int | None,
    ttl: Duration | None,
    timeout: Duration | None,
) -> Plan[bool]:
    """Write a key if it is as `expected` (None: absent); return whether it was written."""
    if expected is None:
        condition = txn.create_revision(key) == 0
    elif not isinstance(expected, KeyValue):
        condition = txn.value(key) == arguments.data("expected", expected)
    elif expected.key == arguments.key("key", key):
        condition = txn.mod_revision(key) == expected.mod_revision
    else:
        raise ValueError(f"expected: was read from another key, {expected.key!r}")
    keeps_lease = expected is not None and lease is None and ttl is None
    put = txn.put(key, value, lease=lease, ttl=ttl, ignore_lease=keeps_lease)
    request = txn.Draft().when(condition).then(put).request
    return mapped(txn.commit(engine, request, timeout), bool)


def time_left(engine: Engine, key: Data, timeout: Duration | None) -> Plan[float | None]:
    """The seconds until a key expires: infinity without a lease, None without the key."""
    # Read the value too, since etcd 3.7 leaves the lease out of a `keys_only` response.
    request = requests.range_request(key)
    deadline = engine.deadline(timeout)
    ended = 0
    while found := (yield from calls.get(engine, request, engine.left(deadline))):
        if not found.lease:
            return math.inf
        # The key still has the lease that was just found expired, so it is about to be deleted.
        if found.lease == ended:
            return 0
        info = yield from leases.time_to_live(
            engine, found.lease, engine.left(deadline), keys=False
        )
        if info.ttl >= 0:
            return info.ttl
        ended = found.lease  # the key is gone, or has got another lease meanwhile
    return None

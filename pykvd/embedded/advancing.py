"""Fast-forwards time in tests: for a server's leases and keys with a TTL, and for delayed jobs."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from pykvd.client.queues import layout
from pykvd.client.runtime.kept_leases import kept_leases
from pykvd.client.services.recipe_keys import queue_place
from pykvd.client.txn import Draft, delete, mod_revision, nested, put
from pykvd.common.etcd.keyrange import FROM_KEY
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from pykvd.store.auth.identity import ITSELF

if TYPE_CHECKING:
    from pykvd.cluster.node.leader.leases import LeaseKeeper
    from pykvd.cluster.node.write.proposals import Proposals
    from pykvd.pb.kv_pb2 import KeyValue
    from pykvd.store.lessor import Lessor
    from pykvd.store.mvcc.store import Store

POLL_S: Final = 0.001
#: The maximum number of delayed jobs that one transaction reschedules.
MOVES_AT_ONCE: Final = 500


async def advance_leases(lessor: Lessor, keeper: LeaseKeeper, seconds: float) -> None:
    """Take `seconds` off each lease that is not kept alive, and wait until the expired are gone."""
    if not lessor.primary:
        raise RuntimeError("only the leader times leases: call cluster.leader().advance()")
    now = asyncio.get_running_loop().time()
    ended = lessor.advance(seconds, now, spare=kept_leases())
    while any(lessor.leases.get(lease.id) is lease for lease in ended):
        if not lessor.primary:
            raise RuntimeError("the member lost its leadership before the leases had expired")
        await keeper.expire_all()
        await asyncio.sleep(POLL_S)


async def advance_jobs(store: Store, proposals: Proposals, seconds: float) -> None:
    """Make the due times of all queues' delayed jobs `seconds` earlier."""
    everything = rpc.RangeRequest(key=FROM_KEY, range_end=FROM_KEY, keys_only=True)
    moves: dict[tuple[bytes, bytes], Draft] = {}
    for key in [each.key for each in _read(store, everything)]:
        if not (place := queue_place(key)) or place.folder not in {b"due", b"delay"}:
            continue
        (pair,) = _read(store, rpc.RangeRequest(key=key))
        keys = layout.Keys(place.queue)
        time = layout.time_in(key[len(keys.due) :] if place.folder == b"due" else pair.value)
        earlier = max(time - int(seconds * layout.NANOSECONDS), 1)
        move = moves.setdefault((place.queue, place.id), Draft())
        move.when(mod_revision(key) == pair.mod_revision)
        if place.folder == b"delay":
            move.then(put(key, layout.time_text(earlier)))
        elif earlier < time:
            move.then(delete(key), put(keys.due_at(earlier, place.id), pair.value))
    operations = [*map(nested, moves.values())]
    for at in range(0, len(operations), MOVES_AT_ONCE):
        request = Draft().then(*operations[at : at + MOVES_AT_ONCE]).request
        await proposals.execute(Command.TXN, request, ITSELF)


def _read(store: Store, request: rpc.RangeRequest) -> list[KeyValue]:
    return rpc.RangeResponse.FromString(b"".join(store.range(request).kvs)).kvs[:]

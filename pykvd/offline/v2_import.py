"""Writes the v2 store of a stopped etcd into a converted store, as the keys of pykvd's v2 API."""

import json
import math
import time
from collections.abc import Iterator
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from pykvd.api.v2 import records
from pykvd.api.v2.changes import skipped
from pykvd.api.v2.nodes import Expiry, Fields, Node, to_bytes
from pykvd.common.etcd.keyrange import prefix_end
from pykvd.offline.v2_replay import AUTH, KEYS, V2Replay
from pykvd.pb.etcd_files_pb2 import V2Request
from pykvd.store.auth.v2_auth import V2_ENABLED
from pykvd.store.etcdfiles.log import LogError, LogTail
from pykvd.store.etcdfiles.replay import editing
from pykvd.store.etcdfiles.v2_log import read_v2
from pykvd.store.mvcc.tables import LEASE_ID, LEASE_TABLE, LeaseRow


class V2ImportError(Exception):
    """The v2 data cannot be converted; the text says why."""


class V2Counts(NamedTuple):
    """How many keys, users and roles of etcd's v2 store were converted, and whether it had auth."""

    keys: int
    users_and_roles: int
    auth_is_on: bool


def import_v2(snap: Path, wal: Path, tail: LogTail, store: Path, *, alone: bool) -> V2Counts:
    """Add the v2 data in etcd's directories `snap` and `wal` to `store`, in one revision if any.

    Unless the new member is `alone`, all members must get the same TTLs: they are then counted from
    the last time of day in the log instead of from now. Raises V2ImportError.
    """
    try:
        saved, changes = read_v2(snap, wal, tail)
        times = (each.time for each in changes if isinstance(each, V2Request))
        now = time.time() if alone else max(times, default=0) / 1e9
        replay = V2Replay(saved, now)
        for change in changes:
            replay.apply(change)
        auth = dict(_auth(replay))
    except (LogError, FileNotFoundError) as error:
        raise V2ImportError(str(error)) from None
    except (ValueError, KeyError, TypeError) as error:
        raise V2ImportError(f"the v2 store cannot be parsed: {error!r}") from None
    nodes = [node for node in replay.tree.find(KEYS).below() if node.path != KEYS]
    if replay.tree.leased and not alone and not replay.has_time:
        raise V2ImportError(
            "the log does not say how much of their TTLs is left, on which the new members must "
            "agree: let etcd run for a second more"
        )
    if nodes or auth:
        _write(store, nodes, auth | dict(_events(replay)), now)
    return V2Counts(len(nodes), sum(key != V2_ENABLED for key in auth), V2_ENABLED in auth)


def _write(directory: Path, nodes: list[Node], others: dict[bytes, bytes], now: float) -> None:
    with editing(directory, lambda key: key.startswith(records.PREFIX)) as (store, commit):
        if store.index.count(records.PREFIX, prefix_end(records.PREFIX)):
            raise V2ImportError(f"etcd also has v3 keys below {records.PREFIX.decode()}")
        store.begin()
        for old in nodes:
            node = replace(old, path=old.path.removeprefix(KEYS))
            if node.expiry:
                # An overdue v2 node gets one more second, so that it expires after the start and
                # its watchers see that.
                ttl = max(1, math.ceil(node.expiry.deadline - now))
                node.lease, node.expiry = _lease_for(node), Expiry(now + ttl, node.expiry.stamp)
                store.backend.set(LEASE_TABLE, LEASE_ID.pack(node.lease), LeaseRow(ttl).encode())
                store.put(records.lease_key(node.lease), to_bytes(node.path), node.lease)
            store.put(records.node_key(node.path), records.encode_node(node, now), 0)
        for key, value in others.items():
            store.put(key, value, 0)
        store.end()
        commit()


def _lease_for(node: Node) -> int:
    """The ID of the lease for a v2 node with a TTL; every restored member derives the same ID."""
    return (int.from_bytes(sha256(records.node_key(node.path)).digest()[:8]) >> 2) + 1


def _auth(replay: V2Replay) -> Iterator[tuple[bytes, bytes]]:
    """Yield the records of v2 users and roles, and `enabled` if v2 authentication is on.

    etcd and pykvd store the same JSON for them.
    """
    root = replay.tree.get(AUTH)
    for node in root.below() if root else ():
        if not node.is_dir and (value := json.loads(node.value)):
            yield records.AUTH + node.path.removeprefix(f"{AUTH}/").encode(), records.encode(value)


def _events(replay: V2Replay) -> Iterator[tuple[bytes, bytes]]:
    """Yield the records of the v2 event history; the last event gives the v2 store its index."""
    for old in replay.history:
        if old.key.startswith(f"{KEYS}/"):
            previous = old.previous and _as_clients_see(old.previous)
            event = replace(old, node=_as_clients_see(old.node), previous=previous)
        else:
            # In etcd's v2 store, changes of members or users take an event index too.
            event = skipped(old.index)
        yield records.event_key(event.index), records.encode_event(event)


def _as_clients_see(node: Fields) -> Fields:
    return node | {"key": node["key"].removeprefix(KEYS)}

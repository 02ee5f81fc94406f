"""A store as applications leave it, drawn from a seed.

Keys are paths of mixed lengths in random order, and values have 20 B to 20 kB (median 300 B). Of
the writes, 60 % create a key, 33 % replace a value and 7 % delete; every tenth Put has a lease.
"""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial
from random import Random

from pykvd.pb import rpc_pb2 as rpc
from tests.harness import Client, methods

PREFIX, END = b"/app/", b"/app0"
_SEED = 1
_KINDS = (b"pods", b"configmaps", b"events", b"leases")
_TEAMS = 200
_LEASES = 1000
_LEASE_SECONDS = 9000
_TXN_WRITES_MAX = 60
_CREATING, _DELETING, _LEASED = 0.6, 0.07, 0.1


def draw_value(draw: Random) -> bytes:
    """Text of a log-normal length."""
    return draw.randbytes(min(10_000, max(10, int(draw.lognormvariate(5, 1))))).hex().encode()


def _draw_key(draw: Random) -> bytes:
    folder = b"%b%b/team-%d/" % (PREFIX, draw.choice(_KINDS), draw.randrange(_TEAMS))
    return folder + draw.randbytes(draw.randint(4, 16)).hex().encode()


def _draw_write(draw: Random, keys: list[bytes]) -> tuple[bytes, rpc.RequestOp]:
    """A key and its operation; a new key is added to `keys`."""
    kind = draw.random()
    if kind < _CREATING or not keys:
        keys.append(key := _draw_key(draw))
    else:
        key = draw.choice(keys)
    value = draw_value(draw)
    lease = draw.randint(1, _LEASES) if draw.random() < _LEASED else 0
    if kind > 1 - _DELETING:
        return key, rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key))
    return key, rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=value, lease=lease))


@cache
def transactions(writes: int) -> Sequence[rpc.TxnRequest]:
    """Requests with at least so many writes; drawn once for all servers and rounds."""
    draw, requests = Random(_SEED), []
    keys: list[bytes] = []
    while writes > 0:
        by_key = dict(_draw_write(draw, keys) for _ in range(draw.randint(1, _TXN_WRITES_MAX)))
        requests.append(rpc.TxnRequest(success=by_key.values()))
        writes -= len(by_key)
    return requests


def grant_leases(client: Client, requests: Sequence[rpc.TxnRequest]) -> None:
    """Grant the leases that the requests name."""
    for lease in {each.request_put.lease for txn in requests for each in txn.success} - {0}:
        client.call(methods.GRANT, rpc.LeaseGrantRequest(ID=lease, TTL=_LEASE_SECONDS))


def fill(client: Client, requests: Sequence[rpc.TxnRequest], callers: int = 1) -> int:
    """Send the requests, and return the revision. Several callers may swap neighbours."""
    with ThreadPoolExecutor(callers) as pool:
        responses = pool.map(partial(client.call, methods.TXN), requests)
        return max(each.header.revision for each in responses)


def outcome(requests: Sequence[rpc.TxnRequest]) -> tuple[list[bytes], int]:
    """The keys that the requests leave, oldest first, and the number of their events."""
    live: dict[bytes, bool] = {}
    events = 0
    for each in (each for txn in requests for each in txn.success):
        if each.HasField("request_put"):
            live[each.request_put.key] = True
            events += 1
        elif live.pop(each.request_delete_range.key, False):
            events += 1
    return list(live), events

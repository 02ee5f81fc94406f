"""Finds the quotas that explain a "database space exceeded".

The error cannot name the prefix: etcd's clients recognise it by its exact text.
"""

from typing import TYPE_CHECKING

from pykvctl.errors import RequestError
from pykvd.client.history.rescue_advice import FULL_PREFIX
from pykvd.client.inputs.requests import puts_of
from pykvd.common.etcd.methods import PUT, QUOTA_LIST, TXN
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.quota_pb2 import Quota, QuotaListRequest

if TYPE_CHECKING:
    from pykvctl.connection.client import Client

_TIMEOUT_S = 2.0


def enforced_quotas(client: "Client") -> list[Quota]:
    """The quotas that can refuse a write of this user; none if the server does not list them."""
    try:
        quotas = client.unary(QUOTA_LIST, QuotaListRequest(), _TIMEOUT_S, quiet=True).quotas
    except RequestError:
        return []
    return [quota for quota in quotas if not (quota.warn or quota.counting)]


def full_prefixes(client: "Client") -> list[Quota]:
    """Return the prefix quotas that have no room for the client's refused puts.

    If none is known to be full, return the matching quotas whose usage the user may not see.
    """
    refused = client.out_of_space
    puts = list(puts_of(rpc.TxnRequest.FromString(refused.get(TXN.path, b""))))
    if PUT.path in refused:
        puts.append(rpc.PutRequest.FromString(refused[PUT.path]))
    full = []
    hidden = []
    for quota in enforced_quotas(client):
        sizes = [len(put.key) + len(put.value) for put in puts if put.key.startswith(quota.prefix)]
        if not sizes:
            continue
        if 0 < quota.max_bytes < quota.used_bytes + sum(
            sizes
        ) or 0 < quota.max_keys < quota.used_keys + len(sizes):
            full.append(quota)
        elif quota.use_hidden:
            hidden.append(quota)
    return full or hidden


def with_advice(client: "Client", error: Exception) -> str:
    """Return an error's text with its advice; omit compacting if a prefix quota is the cause."""
    notes = getattr(error, "__notes__", ())
    if FULL_PREFIX in notes and any(not each.use_hidden for each in full_prefixes(client)):
        notes = [FULL_PREFIX]
    return "\n".join([str(error), *notes])

"""Tells the contenders of a lock or an election from data below its name. Pure.

Every client and service creates a contender's key with a lease, also for a request without one. But
a plain put takes a key off its lease, and its owner goes on holding. So a rewritten key still
counts while the lease in its name lives.
"""

import re
from collections.abc import Generator
from typing import Any

from pykvd.common import methods
from pykvd.pb import kv_pb2 as kvpb
from pykvd.pb import rpc_pb2 as rpc

#: Seconds after which a waiter logs the key that blocks it.
LONG_WAIT_S = 10.0
#: Seconds between looks at a contender's key without a lease, whose end causes no event.
LOOK_S = 1.0
#: Keys that are read at once to get past data.
PAGE = 256

Search = Generator[tuple[methods.Method[Any, Any], Any], Any, rpc.RangeResponse]


def search(name: bytes, before: int = 0) -> Search:
    """Find the oldest contender, or the last one that was created `before` a revision.

    Yields methods with their requests, and is sent the answers. The result has one key or none.
    """
    request = rpc.RangeRequest(
        key=name + b"/",
        range_end=name + b"0",  # "0" is the byte after "/"
        sort_target=rpc.RangeRequest.CREATE,
        sort_order=rpc.RangeRequest.DESCEND if before else rpc.RangeRequest.ASCEND,
        max_create_revision=max(before - 1, 0),
        limit=1,
    )
    while True:
        page = yield methods.RANGE, request
        for pair in page.kvs:
            counts = bool(pair.lease)
            if not counts and (lease := _former_lease(pair)):
                asked = rpc.LeaseTimeToLiveRequest(ID=lease)
                counts = (yield methods.LEASE_TIME_TO_LIVE, asked).TTL >= 0
            if counts:
                return rpc.RangeResponse(header=page.header, kvs=[pair], count=page.count)
        if len(page.kvs) < request.limit:
            return rpc.RangeResponse(header=page.header)
        # The keys of one transaction share a revision, so pages overlap and may have to grow.
        last = page.kvs[-1].create_revision
        if last == page.kvs[0].create_revision:
            request.limit += PAGE
        if before:
            request.max_create_revision = last
        else:
            request.min_create_revision = last


def _former_lease(pair: kvpb.KeyValue) -> int:
    """The lease with which a contender may have created this key; 0 if none did."""
    digits = pair.key.rpartition(b"/")[2]
    if pair.version == 1 or not re.fullmatch(rb"-?[0-9a-f]{1,16}", digits):
        return 0
    return (int(digits, 16) + 2**63) % 2**64 - 2**63  # some clients print it without a sign

"""Divides a long range into pages of a few megabytes; the caller sends the requests."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Sequence

    from pykvd.client.values import KeyValue
    from pykvd.pb import kv_pb2
    from pykvd.pb import rpc_pb2 as rpc

PAGE_BYTES: Final = 4 << 20
#: The number of keys in the first page of a paged read: small, because each value may be 1.5 MiB.
FIRST_PAGE: Final = 32
#: The largest factor by which a page's key limit may exceed the previous page's. It is capped
#: because small values so far do not mean that the next ones are small too.
GROWTH: Final = 4


def advance_page(
    request: rpc.RangeRequest, page: Sequence[KeyValue | kv_pb2.KeyValue], most: int
) -> None:
    """Make `request` ask for up to `most` keys after `page`, which is not empty."""
    size = sum(len(each.key) + len(each.value) for each in page)
    fitting = PAGE_BYTES * len(page) // max(size, 1)
    request.key = page[-1].key + b"\0"
    request.limit = max(1, min(fitting, GROWTH * request.limit, most))

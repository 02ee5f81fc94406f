"""Says which call a server has denied, since its error names neither the key nor the user."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.common.etcd.keyrange import prefix_end
from pykvd.common.gotext.quoting import quote
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Iterator

    from google.protobuf.message import Message

#: The most keys of a transaction that a note names.
KEYS_NAMED = 5


def denial(operation: str, request: Message, user: str) -> str:
    """Describe a denied call, as in `denied: Put of the key "a" by the user "app"`."""
    keys = list(dict.fromkeys(_keys(request)))
    if len(keys) > KEYS_NAMED:
        keys[KEYS_NAMED:] = [f"{len(keys) - KEYS_NAMED} more"]
    what = f"{operation} of {', '.join(keys)}" if keys else operation
    return f"denied: {what} by the user {quote(user)}" if user else f"denied: {what}"


def _keys(request: Message) -> Iterator[str]:
    if isinstance(request, rpc.TxnRequest):
        for operation in (*request.success, *request.failure):
            for _, inner in operation.ListFields():
                yield from _keys(inner)
        for compare in request.compare:
            yield from _keys(compare)
    elif key := getattr(request, "key", b""):
        end = getattr(request, "range_end", b"")
        if not end:
            yield f"the key {quote(key)}"
        elif end == prefix_end(key):
            yield f"the prefix {quote(key)}"
        else:
            yield f"the keys from {quote(key)} to {quote(end)}"

"""Adds a namespace's prefix to the keys in requests, and removes it from responses. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.client.core.origins import guarded_key
from pykvd.common.etcd.keyrange import FROM_KEY, prefix_end

if TYPE_CHECKING:
    from collections.abc import Iterable

    from pykvd.pb import kv_pb2 as kvpb
    from pykvd.pb import pykvd_pb2 as pb
    from pykvd.pb import rpc_pb2 as rpc

    Ranged = (
        rpc.RangeRequest
        | rpc.DeleteRangeRequest
        | rpc.Compare
        | rpc.WatchCreateRequest
        | pb.DeletedRequest
    )


class Namespace:
    """Maps keys to those below `prefix`, which may be empty."""

    def __init__(self, prefix: bytes) -> None:
        self.prefix = prefix

    def enter(self, key: bytes) -> bytes:
        """Add the prefix to a key. An empty key stays empty, so that the member refuses it."""
        return key and self.prefix + key

    def enter_range(self, request: Ranged) -> None:
        """Add the prefix to a range."""
        if not self.prefix:
            return
        request.key = self.enter(request.key)
        if not request.key:
            request.range_end = b""
        elif request.range_end == FROM_KEY:
            request.range_end = prefix_end(self.prefix)
        else:
            request.range_end = self.enter(request.range_end)

    def enter_put(self, request: rpc.PutRequest) -> None:
        """Add the prefix to the key of a Put."""
        request.key = self.enter(request.key)

    def enter_txn(self, request: rpc.TxnRequest, *, reads_guards: bool = False) -> None:
        """Add the prefix to all keys of a transaction.

        With `reads_guards`, the conditions from a recipe's `held()` get the prefix of the namespace
        in which they were made. A proxy must not allow that.
        """
        for compare in request.compare[:]:
            if reads_guards and (key := guarded_key(compare)):
                compare.key = key
            else:
                self.enter_range(compare)
        for operation in request.success[:] + request.failure[:]:
            match operation.WhichOneof("request"):
                case "request_range":
                    self.enter_range(operation.request_range)
                case "request_delete_range":
                    self.enter_range(operation.request_delete_range)
                case "request_put":
                    self.enter_put(operation.request_put)
                case "request_txn":
                    self.enter_txn(operation.request_txn, reads_guards=reads_guards)

    def leave(self, pairs: Iterable[kvpb.KeyValue | pb.DeletedKey]) -> None:
        """Remove the namespace's prefix from the keys of the pairs."""
        for pair in pairs:
            pair.key = pair.key.removeprefix(self.prefix)

    def leave_events(self, events: Iterable[kvpb.Event]) -> None:
        """Remove the namespace's prefix from the keys of watch events."""
        for event in events if self.prefix else ():
            self.leave([event.kv, event.prev_kv] if event.HasField("prev_kv") else [event.kv])

    def leave_txn(self, response: rpc.TxnResponse) -> None:
        """Remove the namespace's prefix from all responses of a transaction."""
        for result in response.responses:
            match result.WhichOneof("response"):
                case "response_range":
                    self.leave(result.response_range.kvs)
                case "response_delete_range":
                    self.leave(result.response_delete_range.prev_kvs)
                case "response_put" if result.response_put.HasField("prev_kv"):
                    self.leave([result.response_put.prev_kv])
                case "response_txn":
                    self.leave_txn(result.response_txn)

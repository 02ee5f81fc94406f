"""Adds items to a queue; `queue` lists the keys."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from pykvd.client import errors
from pykvd.client.core import methods
from pykvd.client.core.engine import prefix_of
from pykvd.client.inputs import arguments, requests
from pykvd.client.recipes.keys import new_keys
from pykvd.client.recipes.queue import whole_seconds
from pykvd.client.services import batches, expiring
from pykvd.client.txn import ItemPut, Operation, txn_result
from pykvd.pb.rpc_pb2 import PutRequest

if TYPE_CHECKING:
    from collections.abc import Iterable

    from pykvd.client.core.steps import Plan
    from pykvd.client.inputs.arguments import Data
    from pykvd.client.recipes.queue import BaseQueue
    from pykvd.common.clocks import Duration
    from pykvd.pb import rpc_pb2 as rpc


class Producer:
    """Adds items to a queue, all under the key prefix `lane` and with the same delivery delay."""

    def __init__(self, queue: BaseQueue, lane: bytes, delay: Duration) -> None:
        self._queue = queue
        self._engine = queue.engine
        self._lane = lane
        self._delay = whole_seconds("delay", delay)
        self._hiding = (queue.claims, queue.delays) if self._delay else ()
        """The prefixes of the keys that hide a delayed item: the delay hides it from `get`, and the
        claim hides it from `claim` in every release.
        """
        self._width = 1 + len(self._hiding)
        """The number of keys that are written for each item."""

    def put(self, value: Data) -> Plan[bytes]:
        """Add an item, and return its key."""
        data = arguments.data("value", value)
        deadline = self._engine.deadline(None)
        (key,) = yield from self._queue.next_keys(self._lane, 1, deadline)
        timeout = self._engine.left(deadline)
        if self._delay:
            request = self._request(self._pairs([key], [data]))
            txn_result(request, (yield from self._write(request, timeout)))
        else:
            write = self._engine.call(methods.PUT, PutRequest(key=key, value=data), timeout)
            yield from self._queue.explained(write)
        return key

    def put_many(self, values: Iterable[Data]) -> Plan[list[bytes]]:
        """Add items in order and return their keys; an error lists the keys already written."""
        if isinstance(values, Mapping):
            raise TypeError(f"values: expected a list, got {type(values).__name__}")
        engine = self._engine
        width = self._width
        batch = slice(0, 0)
        data = [arguments.data("values", each) for each in arguments.several("values", values)]
        keys = yield from self._queue.next_keys(self._lane, len(data), engine.deadline(None))
        pairs = self._pairs(keys, data)

        def send(some: slice, max_ops: int) -> Plan[None]:
            nonlocal batch
            batch = some
            part = pairs[some.start * width : some.stop * width]
            yield from self._write(self._request(part, max_ops), None)

        def capacity(max_ops: int) -> int:
            return batches.puts_capacity(max_ops) // width

        sizes = batches.checked_sizes(engine, "values", pairs)
        if self._hiding:
            more = len(self._hiding) * batches.OP_BYTES
            sizes = [sum(sizes[at : at + width]) + more for at in range(0, len(sizes), width)]
        try:
            yield from batches.in_batches(engine, sizes, send, capacity)
        except errors.EtcdError as error:
            batches.note_written(error, keys, batch)
            raise
        return keys

    def operation(self, value: Data) -> ItemPut:
        """The put of an item, for the caller's own transaction."""
        (key,) = new_keys(self._lane, 1, numbered=self._queue.is_by_key)
        data = arguments.data("value", value)
        request = self._request(self._pairs([key], [data]))
        operation = Operation(request_txn=request) if self._hiding else request.success[0]
        return ItemPut(key, operation, prefix_of(self._engine))

    def _pairs(self, keys: list[bytes], values: list[bytes]) -> list[tuple[bytes, bytes]]:
        """Return the key-value pairs to write: each item, then the keys that delay it."""
        items = list(zip(keys, values, strict=True))
        start = len(self._queue.prefix)
        if not self._hiding:
            return items
        return [
            pair
            for key, value in items
            for pair in ((key, value), *((each + key[start:], b"") for each in self._hiding))
        ]

    def _request(
        self, pairs: list[tuple[bytes, bytes]], max_ops: int = batches.MAX_OPS
    ) -> rpc.TxnRequest:
        request = batches.transaction_of(pairs, max_ops)
        for number, put in enumerate(requests.puts_of(request) if self._delay else ()):
            if number % self._width:
                requests.set_ttl(put, self._delay)
        return request

    def _write(self, request: rpc.TxnRequest, timeout: float | None) -> Plan[rpc.TxnResponse]:
        if self._delay:
            write = expiring.write(self._engine, methods.TXN, request, timeout, one_lease=True)
        else:
            write = self._engine.call(methods.TXN, request, timeout)
        return self._queue.explained(write, *self._hiding)

"""Reads and writes any number of keys, in as few transactions as the server's limits allow."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Mapping
from functools import partial
from itertools import accumulate
from typing import TYPE_CHECKING, Final, TypeVar

from pykvd.client import errors
from pykvd.client.core import methods
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.failures import kind_of
from pykvd.client.inputs import arguments, requests
from pykvd.client.services import calls, expiring
from pykvd.client.values import KeyValue
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.common.clocks import Duration

K = TypeVar("K")

MAX_OPS: Final = 128
"""The default of `--max-txn-ops`."""
BYTES_SHARE: Final = 0.73
"""The share of the client's request limit that a batch fills. By default the server's limit is
three quarters of the client's.
"""
OP_BYTES: Final = 32
"""The most that an operation adds to a request, beside its key and value."""
LISTED: Final = 8
"""Keys that a server lists in about the time in which it reads a single one."""


def in_batches(
    engine: Engine,
    sizes: Sequence[int],
    send: Callable[[slice, int], Plan[None]],
    capacity: Callable[[int], int],
) -> Plan[None]:
    """Send items in order, one batch after the other; raises the error of a batch that fails.

    Servers do not tell their limits, so a batch that exceeds one is sent again in smaller batches.

    Args:
        engine: makes the calls.
        sizes: the bytes of key and value of each item.
        send: makes the request for a slice of the items, given the assumed `--max-txn-ops`.
        capacity: the most items in one request, given the assumed `--max-txn-ops`.

    """
    extra = OP_BYTES + len(prefix_of(engine))
    offsets = [0, *accumulate(size + extra for size in sizes)]
    start = 0
    max_ops = MAX_OPS
    max_bytes = engine.max_request_bytes * BYTES_SHARE
    while start < len(sizes):
        fitting = bisect_right(offsets, offsets[start] + max_bytes) - 1
        end = max(start + 1, min(start + capacity(max_ops), fitting))
        try:
            yield from send(slice(start, end), max_ops)
            start = end
        except errors.EtcdError as error:
            if error.maybe_applied or end - start == 1:
                raise
            if isinstance(error, errors.TooManyOps):
                max_ops //= 2
            elif issubclass(kind_of(error), errors.RequestTooLarge):
                max_bytes = (offsets[end] - offsets[start]) // 2
            else:
                raise


def puts_capacity(max_ops: int) -> int:
    """Return how many pairs `transaction_of` can put in one Txn under `max_ops`.

    A nested transaction may have as many operations as its parent leaves of `max_ops`.
    """
    half = max_ops // 2
    return max(max_ops - 1, (half - 1) * half)


def transaction_of(pairs: Sequence[tuple[bytes, bytes]], max_ops: int) -> rpc.TxnRequest:
    """Build a Txn that puts the pairs in order, with room for one more operation and condition."""
    request = rpc.TxnRequest()
    if len(pairs) < max_ops or len(pairs) == 1:
        _add_puts(request, pairs)
    else:
        half = max_ops // 2
        for start in range(0, len(pairs), half):
            _add_puts(request.success.add().request_txn, pairs[start : start + half])
    return request


def _add_puts(request: rpc.TxnRequest, pairs: Sequence[tuple[bytes, bytes]]) -> None:
    add = request.success.add
    for key, value in pairs:
        put = add().request_put
        put.key = key
        put.value = value


def put_many(
    engine: Engine, mapping: object, ttl: Duration | None, timeout: Duration | None
) -> Plan[None]:
    """Write all pairs; an error has the keys that are written, and those that may be."""
    if not isinstance(mapping, Mapping):
        raise TypeError(f"mapping: expected a dict, got {type(mapping).__name__}")
    by_key = {
        arguments.key("mapping", key): arguments.data("mapping", value)
        for key, value in mapping.items()
    }
    seconds = 0 if ttl is None else arguments.ttl(ttl)

    def send(request: rpc.TxnRequest) -> Plan[object]:
        for put in requests.puts_of(request) if seconds else ():
            requests.set_ttl(put, seconds)
        # Send a single pair as a Put, because the largest values do not fit into a Txn.
        if len(request.success) == 1:
            return calls.put(engine, request.success[0].request_put, timeout)
        if seconds:
            return expiring.write(engine, methods.TXN, request, timeout, one_lease=True)
        return engine.call(methods.TXN, request, timeout)

    yield from write_pairs(engine, "mapping", list(by_key.items()), send)


def write_pairs(
    engine: Engine,
    field: str,
    pairs: Sequence[tuple[bytes, bytes]],
    send: Callable[[rpc.TxnRequest], Plan[object]],
    width: int = 1,
) -> Plan[None]:
    """Have `send` write the pairs in order, in as few Txns as the servers allow.

    Each run of `width` pairs is one item, whose pairs always go into the same Txn. If a Txn fails,
    the EtcdError lists the first key of each item that was written, and of each that may have been.
    Raises ValueError, which names the argument `field`, if a pair is too large for any request.
    """
    sizes = _checked_sizes(engine, field, pairs)
    if width > 1:
        further_ops = (width - 1) * (OP_BYTES + len(prefix_of(engine)))
        sizes = [sum(sizes[at : at + width]) + further_ops for at in range(0, len(sizes), width)]
    batch = slice(0, 0)

    def send_items(some: slice, max_ops: int) -> Plan[None]:
        nonlocal batch
        batch = some
        yield from send(transaction_of(pairs[some.start * width : some.stop * width], max_ops))

    try:
        yield from in_batches(engine, sizes, send_items, lambda ops: puts_capacity(ops) // width)
    except errors.EtcdError as error:
        _note_written(error, [key for key, _ in pairs[::width]], batch)
        raise


def _checked_sizes(engine: Engine, field: str, pairs: Sequence[tuple[bytes, bytes]]) -> list[int]:
    """Return the size of each pair; raises ValueError if one alone is too large for a request."""
    sizes = [len(key) + len(value) for key, value in pairs]
    limit = engine.max_request_bytes - len(prefix_of(engine))
    if (largest := max(sizes, default=0)) + OP_BYTES > limit:
        key = pairs[sizes.index(largest)][0]
        raise ValueError(f"{field}: {key[:80]!r} with {largest} bytes is above the request limit")
    return sizes


def _note_written(error: errors.EtcdError, keys: list[bytes], failed: slice) -> None:
    """Record in a failed batch's error which keys are written, and which may be."""
    error.written = keys[: failed.start]
    in_doubt = error.maybe_applied or isinstance(error, errors.ClientClosed)
    error.maybe_written = keys[failed] if in_doubt else []
    doubt = f", and maybe the next {len(error.maybe_written)}" if error.maybe_written else ""
    error.add_note(f"the first {failed.start} of {len(keys)} keys are written{doubt}")


def get_many(
    engine: Engine, given: Iterable[K], timeout: Duration | None
) -> Plan[dict[K, KeyValue]]:
    """Read keys at one revision; return those that exist, under the names that were given."""
    names = arguments.several("keys", given)
    keys = [arguments.key("keys", name) for name in names]
    deadline = engine.deadline(timeout)
    while True:
        try:
            found = yield from read(engine, keys, 0, timeout)
            return {name: kv for name, kv in zip(names, found, strict=True) if kv}
        # A compaction came between two requests, so read all keys again.
        except errors.Compacted:
            if engine.clock() >= deadline:
                raise


def read(
    engine: Engine,
    keys: Sequence[bytes],
    revision: int,
    timeout: Duration | None,
    *,
    keys_only: bool = False,
) -> Plan[list[KeyValue | None]]:
    """Read each key as of `revision`; 0 means the revision of the first response."""
    found: list[KeyValue | None] = []

    def send(some: slice, _: int) -> Plan[None]:
        nonlocal revision
        # The reads are not nested, because a nested transaction would go through the Raft log.
        request = rpc.TxnRequest()
        for key in keys[some]:
            one = request.success.add().request_range
            one.key = key
            one.revision = revision
            if keys_only:
                one.keys_only = True
        response = yield from engine.call(methods.REPEATABLE_TXN, request, timeout)
        found.extend(_pairs_of(request, response))
        revision = revision or response.header.revision

    yield from in_batches(engine, [len(key) for key in keys], send, lambda max_ops: max_ops)
    return found


def create_revisions(
    engine: Engine, keys: Sequence[bytes], revision: int
) -> Plan[dict[bytes, int]]:
    """Return the create revision of each of the sorted keys that exists at `revision`.

    The result may also include other keys that lie between them.
    """
    if len(keys) <= MAX_OPS:
        found = yield from read(engine, keys, revision, None, keys_only=True)
        return {pair.key: pair.create_revision for pair in found if pair}
    span = partial(requests.range_request, keys[0], keys[-1] + b"\0", revision=revision)
    if (yield from engine.call(methods.RANGE, span(count_only=True))).count <= LISTED * len(keys):
        listed = yield from engine.call(methods.RANGE, span(keys_only=True))
        return {pair.key: pair.create_revision for pair in listed.kvs}
    half = len(keys) // 2
    first = yield from create_revisions(engine, keys[:half], revision)
    return first | (yield from create_revisions(engine, keys[half:], revision))


def read_versions(
    engine: Engine, key: bytes, revisions: Sequence[int], timeout: Duration | None
) -> Plan[list[KeyValue | None]]:
    """Read one key as of each of several revisions."""
    found: list[KeyValue | None] = []

    def send(some: slice, _: int) -> Plan[None]:
        request = rpc.TxnRequest()
        for revision in revisions[some]:
            one = request.success.add().request_range
            one.key = key
            one.revision = revision
        response = yield from engine.call(methods.REPEATABLE_TXN, request, timeout)
        found.extend(_pairs_of(request, response))

    yield from in_batches(engine, [len(key)] * len(revisions), send, lambda max_ops: max_ops)
    return found


def _pairs_of(request: rpc.TxnRequest, response: rpc.TxnResponse) -> list[KeyValue | None]:
    if len(response.responses) != len(request.success):
        raise errors.DataLoss("the server's answer does not belong to the transaction")
    ranges = (each.response_range.kvs for each in response.responses)
    return [KeyValue.of(kvs[0]) if kvs else None for kvs in ranges]

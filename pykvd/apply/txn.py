"""Transactions: validation, comparison, execution (api of etcd 3.6, KV.Txn).

A transaction runs in three steps, so that it cannot fail half way: first all comparisons at all
levels are evaluated on the state before it, then the chosen operations are checked, then they run.
"""

import operator
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

from pykvd.apply.header import revision_header
from pykvd.apply.writes import Writer
from pykvd.errors import Failure, RpcError
from pykvd.keyrange import FROM_KEY
from pykvd.methods import STORE_REVISION
from pykvd.mvcc.errors import CompactedError, FutureRevisionError
from pykvd.mvcc.index import ids_of
from pykvd.mvcc.ranges import RangeReader, Row
from pykvd.mvcc.record import LEASED, MAIN_SHIFT, parse, varint
from pykvd.mvcc.store import RangeResult, Store
from pykvd.pb.rpc_pb2 import (
    Compare,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)

# Comparison

_RELATIONS: dict[int, Callable[[Any, Any], bool]] = {
    Compare.EQUAL: operator.eq,
    Compare.NOT_EQUAL: operator.ne,
    Compare.GREATER: operator.gt,
    Compare.LESS: operator.lt,
}
#: Values of a range that are read together; one that does not match ends the comparison.
_TOGETHER = 100
_MISSING = (0, 0, 0)


def _operand(compare: Compare) -> int | bytes:
    if compare.target == STORE_REVISION:
        return compare.mod_revision
    match compare.target:
        case Compare.VALUE:
            return compare.value
        case Compare.VERSION:
            return compare.version
        case Compare.CREATE:
            return compare.create_revision
        case Compare.MOD:
            return compare.mod_revision
        case Compare.LEASE:
            return compare.lease
    return 0


def _state(store: Store, target: int, key: bytes) -> int | bytes | None:
    """The compared attribute of a key; None if the key has no value."""
    if target == Compare.VALUE:
        framed = store.get(key)
        return None if framed is None else parse(framed).value
    if target == Compare.LEASE:
        return store.lease_of.get(key, 0)
    record_id, create, version = store.index.find(key) or _MISSING
    match target:
        case Compare.VERSION:
            return version
        case Compare.CREATE:
            return create
        case Compare.MOD:
            return record_id >> MAIN_SHIFT
    return 0


def holds(store: Store, compare: Compare) -> bool:
    """Whether a comparison holds now; over a range it must hold for every key."""
    if compare.target == STORE_REVISION:
        return _fits(compare)(store.revision)
    if not compare.range_end:
        state = _state(store, compare.target, compare.key)
        return state is not None and _fits(compare)(state)
    steps = _holds_in_steps(store, compare, store.revision)
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return bool(end.value)


def _holds_in_steps(
    store: Store, compare: Compare, revision: int
) -> Generator[list[bytes], None, bool]:
    """Whether a comparison holds for every key of its range at a revision."""
    fits, found = _fits(compare), False
    wanted = RangeRequest(key=compare.key, range_end=compare.range_end)
    reader = RangeReader(store, wanted, revision)
    for page in reader.pages():
        found = found or bool(page[0])
        states: Iterable[int | bytes]
        if compare.target == Compare.VALUE:
            states = _values(store, ids_of(page[1]))
        else:
            states = _states(store, compare.target, reader.rows(page))
        if not all(map(fits, states)):
            return False
        yield []
    # An empty range compares like a missing key.
    return found or (compare.target != Compare.VALUE and fits(0))


def _values(store: Store, ids: list[int]) -> Iterable[bytes]:
    for start in range(0, len(ids), _TOGETHER):
        for framed in store.backend.get_many(ids[start : start + _TOGETHER]):
            yield parse(framed).value


def _states(store: Store, target: int, rows: list[Row]) -> Iterable[int]:
    """The compared attributes of the keys of a range, except values."""
    match target:
        case Compare.VERSION:
            return (row.version for row in rows)
        case Compare.CREATE:
            return (row.create for row in rows)
        case Compare.MOD:
            return (row.record_id >> MAIN_SHIFT for row in rows)
        case Compare.LEASE:
            return (
                parse(store.backend.get(row.record_id)).lease if row.record_id & LEASED else 0
                for row in rows
            )
    return (0 for _ in rows)


def _fits(compare: Compare) -> Callable[[Any], bool]:
    relation, operand = _RELATIONS.get(compare.result, _always), _operand(compare)
    return lambda state: relation(state, operand)


def _always(_state: object, _operand: object) -> bool:
    return True


# Execution


@dataclass(slots=True)
class Plan:
    """A transaction whose branch is decided; `nested` are the plans of its inner transactions."""

    succeeded: bool
    ops: Sequence[RequestOp]
    nested: list["Plan"]


def plan(store: Store, request: TxnRequest) -> Plan:
    """Evaluate every comparison on the present state."""
    succeeded = all(holds(store, compare) for compare in request.compare)
    ops = request.success if succeeded else request.failure
    nested = [plan(store, op.request_txn) for op in ops if op.HasField("request_txn")]
    return Plan(succeeded, ops, nested)


def operations_of(planned: Plan) -> Iterator[RequestOp]:
    """The operations that will run, in their order, with inner transactions resolved."""
    nested = iter(planned.nested)
    for op in planned.ops:
        if op.HasField("request_txn"):
            yield from operations_of(next(nested))
        else:
            yield op


def check_plan(
    store: Store,
    planned: Plan,
    writer: Writer | None,
    deleted_from: bytes | None = None,
) -> bytes | None:
    """Raise the API's error if one of the operations that will run would fail.

    By then all keys from `deleted_from` on are deleted. Returns the same bound after these
    operations.
    """
    nested = iter(planned.nested)
    for op in planned.ops:
        match op.WhichOneof("request"):
            case "request_range":
                check_revision(store, op.request_range.revision)
            case "request_put":
                assert writer
                writer.check_put_in_txn(op.request_put)
                _check_kept(op.request_put, deleted_from)
            case "request_delete_range":
                deletion = op.request_delete_range
                if deletion.range_end == FROM_KEY:
                    before = deletion.key if deleted_from is None else deleted_from
                    deleted_from = min(before, deletion.key)
            case "request_txn":
                deleted_from = check_plan(store, next(nested), writer, deleted_from)
    return deleted_from


def _check_kept(put: PutRequest, deleted_from: bytes | None) -> None:
    """Refuse a put that keeps the value or lease of a key deleted before it in the transaction."""
    keeps = put.ignore_value or put.ignore_lease
    if keeps and deleted_from is not None and deleted_from <= put.key:
        raise Failure.KEY_NOT_FOUND.error()


def check_revision(store: Store, revision: int) -> None:
    """Raise the API's error for a revision that cannot be read; 0 is the newest."""
    if revision == 0:
        return
    try:
        store.check_revision(revision)
    except FutureRevisionError:
        raise Failure.FUTURE_REVISION.error() from None
    except CompactedError:
        raise Failure.COMPACTED.error() from None


def encode_range(header: bytes, result: RangeResult) -> bytes:
    """Build a RangeResponse from stored bytes."""
    return b"".join((header, *result.kvs, encode_totals(result.more, result.count)))


def encode_totals(more: bool, count: int) -> bytes:
    """The last fields of a RangeResponse."""
    return (b"\x18\x01" if more else b"") + (b" " + varint(count) if count else b"")


def run(store: Store, planned: Plan, writer: Writer | None) -> bytes:
    """Run the decided operations; returns the TxnResponse without its header."""
    nested = iter(planned.nested)
    responses: list[bytes] = []
    for op in planned.ops:
        match op.WhichOneof("request"):
            case "request_range":
                result = store.range(op.request_range, op.request_range.revision)
                number, body = 1, encode_range(_op_header(store), result)
            case "request_put":
                assert writer
                previous = writer.put(op.request_put)
                number, body = 2, _op_header(store) + previous
            case "request_delete_range":
                assert writer
                deleted = writer.delete_range(op.request_delete_range)
                number, body = 3, _op_header(store) + deleted
            case _:
                # etcd leaves the header of an inner transaction present and empty.
                number, body = 4, b"\n\x00" + run(store, next(nested), writer)
        responses += (_op_prefix(number, len(body)), body)
    succeeded = b"\x10\x01" if planned.succeeded else b""
    return b"".join((succeeded, *responses))


def oldest_revision(store: Store, request: TxnRequest) -> int:
    """The oldest revision that a transaction of Ranges alone may read now."""
    wanted = (op.request_range.revision for op in (*request.success, *request.failure))
    readable = (each for each in wanted if each > 0 and each >= store.compact_revision)
    return min((store.revision, *readable))


def read_in_steps(store: Store, request: TxnRequest) -> Generator[list[bytes], None, None]:
    """Run a transaction of Ranges alone in bounded steps, on the state at this call.

    The revisions that it reads must be held. Each step yields some or no pieces of the TxnResponse
    without its header, and raises RpcError if a Range fails.
    """
    refusals = [_refusal(store, ops) for ops in (request.failure, request.success)]
    return _read_in_steps(store, request, store.revision, refusals)


def _refusal(store: Store, ops: Iterable[RequestOp]) -> RpcError | None:
    try:
        for op in ops:
            check_revision(store, op.request_range.revision)
    except RpcError as error:
        return error
    return None


def _read_in_steps(
    store: Store, request: TxnRequest, revision: int, refusals: Sequence[RpcError | None]
) -> Generator[list[bytes], None, None]:
    succeeded = True
    for compare in request.compare:
        if not (yield from _holds_in_steps(store, compare, revision)):
            succeeded = False
            break
    if refusal := refusals[succeeded]:
        raise refusal
    header = _header_at(revision)
    answer = [[b"\x10\x01"]] if succeeded else []
    for op in request.success if succeeded else request.failure:
        body, size = [[header]], len(header)
        wanted = op.request_range.revision
        steps = store.steps(op.request_range, wanted if wanted > 0 else revision)
        while True:
            try:
                body.append(next(steps))
            except StopIteration as end:
                body.append([encode_totals(*end.value)])
                break
            size += sum(map(len, body[-1]))
            yield []
        answer += ([_op_prefix(1, size + len(body[-1][0]))], *body)
    yield from answer


@lru_cache(maxsize=256)
def _op_prefix(number: int, length: int) -> bytes:
    """The bytes before the body of one operation's response."""
    inner = bytes((number << 3 | 2,)) + varint(length)
    return b"\x1a" + varint(len(inner) + length) + inner


_header_at = lru_cache(maxsize=4)(revision_header)


def _op_header(store: Store) -> bytes:
    return _header_at(store.newest)

"""Validation of KV requests before they are proposed: fields, operation counts, overlaps."""

from collections.abc import Iterable, Iterator

from pykvd.apply.overlaps import check_overlaps
from pykvd.errors import Code, Failure, RpcError
from pykvd.methods import STORE_REVISION
from pykvd.nesting import MAX_NESTED_TRANSACTIONS, NESTING_TEXT
from pykvd.pb.rpc_pb2 import PutRequest, RangeRequest, RequestOp, TxnRequest

_SORT_ORDERS = frozenset(RangeRequest.SortOrder.values())
_SORT_TARGETS = frozenset(RangeRequest.SortTarget.values())
#: Most operations of all levels together, as a multiple of those allowed in one level. Without this
#: limit their number could grow exponentially with the depth.
TOGETHER = 100


def check_range(request: RangeRequest) -> None:
    """Raise the API's error for a malformed Range."""
    if not request.key:
        raise Failure.EMPTY_KEY.error()
    if request.sort_order not in _SORT_ORDERS or request.sort_target not in _SORT_TARGETS:
        raise Failure.INVALID_SORT_OPTION.error()


def check_put(request: PutRequest) -> None:
    """Raise the API's error for a malformed Put."""
    if not request.key:
        raise Failure.EMPTY_KEY.error()
    if request.ignore_value and request.value:
        raise Failure.VALUE_PROVIDED.error()
    if request.ignore_lease and request.lease:
        raise Failure.LEASE_PROVIDED.error()


def check_txn(request: TxnRequest, max_ops: int) -> None:
    """Raise the API's error for a malformed Txn: counts, nesting, fields, duplicate keys.

    A nested transaction may have as many operations as its parent's longest list leaves of
    `max_ops`, as in etcd; those of all levels together are bounded too.
    """
    _check_fields(request, max_ops, MAX_NESTED_TRANSACTIONS, TOGETHER * max_ops)
    for branch in (request.success, request.failure):
        check_overlaps(branch)


def _check_fields(request: TxnRequest, max_ops: int, levels: int, left: int) -> int:
    """Check one transaction and those in it, which may nest `levels` deep.

    At most `left` operations are allowed; returns how many are left after these.
    """
    count = max(len(request.compare), len(request.success), len(request.failure))
    left -= count
    if count > max_ops or left < 0:
        raise Failure.TOO_MANY_OPS.error()
    for compare in request.compare:
        if not compare.key:
            raise Failure.EMPTY_KEY.error()
    for ops in (request.success, request.failure):
        for op in ops:
            match op.WhichOneof("request"):
                case "request_range":
                    check_range(op.request_range)
                case "request_put":
                    check_put(op.request_put)
                case "request_delete_range":
                    if not op.request_delete_range.key:
                        raise Failure.EMPTY_KEY.error()
                case "request_txn":
                    if not levels:
                        raise RpcError(Code.INVALID_ARGUMENT, NESTING_TEXT)
                    left = _check_fields(op.request_txn, max_ops - count, levels - 1, left)
                case _:
                    raise Failure.KEY_NOT_FOUND.error()
    return left


def compares_store_revision(request: TxnRequest) -> bool:
    """Whether a checked transaction, or one in it, has the comparison that 0.1.0 takes as true."""
    ops = (*request.success, *request.failure)
    return any(compare.target == STORE_REVISION for compare in request.compare) or any(
        compares_store_revision(op.request_txn) for op in ops if op.HasField("request_txn")
    )


def is_read_only(request: TxnRequest) -> bool:
    """Whether the transaction can skip the log: every operation of both branches is a Range."""
    return all(op.HasField("request_range") for op in (*request.success, *request.failure))


def is_serializable(request: TxnRequest) -> bool:
    """Whether a read-only transaction needs no read barrier.

    A transaction without a Range does need one: nothing in it allows an old answer (etcd gives
    one).
    """
    ops = (*request.success, *request.failure)
    return bool(ops) and all(op.request_range.serializable for op in ops)


def puts_of(ops: Iterable[RequestOp]) -> Iterator[PutRequest]:
    """Every put of a branch, nested transactions included."""
    waiting = [iter(ops)]
    while waiting:
        for op in waiting[-1]:
            if op.HasField("request_put"):
                yield op.request_put
            elif op.HasField("request_txn"):
                waiting += iter(op.request_txn.failure), iter(op.request_txn.success)
                break
        else:
            waiting.pop()

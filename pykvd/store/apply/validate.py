"""Validation of KV requests before they are proposed: fields, operation counts, overlaps."""

from collections.abc import Iterable
from typing import Final

from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.common.etcd.methods import STORE_REVISION
from pykvd.common.etcd.nesting import MAX_NESTED_TRANSACTIONS, NESTING_TEXT
from pykvd.common.steps import Budget, Work
from pykvd.pb.rpc_pb2 import RangeRequest, TxnRequest
from pykvd.store.apply.overlaps import check_overlaps, overlaps_in_steps
from pykvd.store.mvcc.operations import DeleteOp, Op, PutOp, RangeOp, TxnOp, txn_in_steps
from pykvd.store.mvcc.reads import check_range

#: A transaction and all its nested transactions together may have this many times the operations
#: that one level allows. Without this limit their number could grow exponentially with the depth.
TOGETHER: Final = 100


def check_put(request: PutOp) -> None:
    """Raise the API's error for a malformed Put."""
    if not request.key:
        raise Failure.EMPTY_KEY.error()
    if request.ignore_value and request.value:
        raise Failure.VALUE_PROVIDED.error()
    if request.ignore_lease and request.lease:
        raise Failure.LEASE_PROVIDED.error()


def check_txn(request: TxnOp, max_ops: int) -> None:
    """Raise the API's error for a malformed Txn: counts, nesting, fields, duplicate keys.

    As in etcd, a nested transaction may have `max_ops` operations minus the length of its parent's
    longest list. The total over all levels is bounded too.
    """
    _check_fields(request, max_ops, MAX_NESTED_TRANSACTIONS, TOGETHER * max_ops)
    if len(request.success) > 1 or len(request.failure) > 1 or not request.single_keys:
        check_overlaps(request.success, request.single_keys)
        check_overlaps(request.failure, request.single_keys)


def checked_in_steps(message: TxnRequest, max_ops: int, budget: Budget) -> Work[TxnOp]:
    """Convert a transaction of many operations, and raise as `check_txn` does."""
    yield from _check_counts(message, max_ops, budget)
    request = yield from txn_in_steps(message, budget)
    _check_fields(request, max_ops, MAX_NESTED_TRANSACTIONS, TOGETHER * max_ops)
    yield
    yield from overlaps_in_steps(request.success, budget)
    yield from overlaps_in_steps(request.failure, budget)
    return request


def _check_counts(request: TxnRequest, max_ops: int, budget: Budget) -> Work[None]:
    """Refuse too many operations as `check_txn` does, but before they are decoded."""
    left = TOGETHER * max_ops
    waiting = [(request, max_ops)]
    while waiting:
        each, most = waiting.pop()
        count = max(len(each.compare), len(each.success), len(each.failure))
        left -= count
        if count > most or left < 0:
            raise Failure.TOO_MANY_OPS.error()
        for ops in (each.success, each.failure):
            waiting += [(op.request_txn, most - count) for op in ops if op.HasField("request_txn")]
        if budget.spend(4 + count):
            yield


def _check_fields(request: TxnOp, max_ops: int, levels: int, left: int) -> int:
    """Validate the fields of a transaction and of those nested in it, up to `levels` deep.

    At most `left` operations are allowed; returns how many are left after these.
    """
    # Find the longest list without calling `max`, which in the interpreter would take a third of
    # this function's time.
    count = len(request.compare)
    if len(request.success) > count:
        count = len(request.success)
    if len(request.failure) > count:
        count = len(request.failure)
    left -= count
    if count > max_ops or left < 0:
        raise Failure.TOO_MANY_OPS.error()
    for compare in request.compare:
        if not compare.key:
            raise Failure.EMPTY_KEY.error()
    for op in request.success + request.failure:
        if isinstance(op, PutOp):
            check_put(op)
        elif isinstance(op, RangeOp):
            check_range(op)
        elif isinstance(op, DeleteOp):
            if not op.key:
                raise Failure.EMPTY_KEY.error()
        elif op is None:
            raise Failure.KEY_NOT_FOUND.error()
        elif not levels:
            raise RpcError(Code.INVALID_ARGUMENT, NESTING_TEXT)
        else:
            left = _check_fields(op, max_ops - count, levels - 1, left)
    return left


def compares_store_revision(request: TxnOp) -> bool:
    """Whether a Txn, or one nested in it, compares the store's revision (STORE_REVISION).

    The Txn must be checked already. In release 0.1.0 such a comparison is always true.
    """
    return any(compare.target == STORE_REVISION for compare in request.compare) or any(
        isinstance(op, TxnOp) and compares_store_revision(op)
        for op in request.success + request.failure
    )


def is_read_only(request: TxnOp) -> bool:
    """Whether the transaction can skip the log: every operation of both branches is a Range."""
    # A plain loop, because `all` with a generator takes twice the time.
    for op in request.success + request.failure:  # noqa: SIM110
        if not isinstance(op, RangeOp):
            return False
    return True


def is_serializable(request: TxnOp) -> bool:
    """Whether a read-only transaction needs no read barrier.

    A transaction without a Range does need one: nothing in it allows a stale read (etcd serves
    one).
    """
    ops = request.success + request.failure
    for op in ops:
        if not (isinstance(op, RangeOp) and op.serializable):
            return False
    return bool(ops)


def lists_of(ops: Iterable[Op]) -> list[RangeRequest]:
    """Return, as Range requests, a write's operations that may respond with several records."""
    lists: list[RangeRequest] = []
    for op in ops:
        if isinstance(op, TxnOp):
            lists += lists_of(op.success + op.failure)
        elif isinstance(op, DeleteOp) and op.range_end and op.prev_kv:
            lists.append(RangeRequest(key=op.key, range_end=op.range_end))
        elif isinstance(op, RangeOp) and op.range_end:
            request = op.message
            if request.limit != 1 and not request.count_only:
                lists.append(request)
    return lists


def puts_of(ops: Iterable[Op]) -> list[PutOp]:
    """Every put of a branch, nested transactions included."""
    puts: list[PutOp] = []
    _add_puts(ops, puts)
    return puts


def _add_puts(ops: Iterable[Op], puts: list[PutOp]) -> None:
    for op in ops:
        if isinstance(op, PutOp):
            puts.append(op)
        elif isinstance(op, TxnOp):
            _add_puts(op.success + op.failure, puts)

"""The requests of the KV service as plain objects.

A request is validated, authorized and applied, on several members. Each read of a protobuf
message's field costs about ten times that of a slot, and compiling does not help it, so a request
is decoded into these classes once (`store/mvcc/decoding.py`). Attributes are named as in the
messages.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final

from pykvd.common.etcd.methods import STORE_REVISION
from pykvd.common.steps import STEP, Budget, Work, finish
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.mvcc.ranges import has_filters

#: For each comparison target, the name of the Compare message's field that holds the operand.
_OPERANDS: Final[dict[int, str]] = {
    rpc.Compare.VERSION: "version",
    rpc.Compare.CREATE: "create_revision",
    rpc.Compare.MOD: "mod_revision",
    rpc.Compare.VALUE: "value",
    rpc.Compare.LEASE: "lease",
    STORE_REVISION: "mod_revision",
}


class RangeOp:
    """A decoded Range request.

    `options` is the whole request, or None if it only asks for the record of `key`.
    """

    __slots__ = ("key", "options", "range_end", "revision", "serializable")

    def __init__(
        self, key: bytes, revision: int, serializable: bool, options: rpc.RangeRequest | None
    ) -> None:
        self.key = key
        self.range_end = b"" if options is None else options.range_end
        self.revision = revision
        self.serializable = serializable
        self.options = options

    @property
    def message(self) -> rpc.RangeRequest:
        """The operation as a protobuf RangeRequest."""
        if self.options is not None:
            return self.options
        return rpc.RangeRequest(
            key=self.key, revision=self.revision, serializable=self.serializable
        )


class PutOp:
    """A decoded Put request."""

    __slots__ = ("ignore_lease", "ignore_value", "key", "lease", "prev_kv", "value")

    def __init__(
        self,
        key: bytes,
        value: bytes,
        lease: int,
        prev_kv: bool,
        ignore_value: bool,
        ignore_lease: bool,
    ) -> None:
        self.key = key
        self.value = value
        self.lease = lease
        self.prev_kv = prev_kv
        self.ignore_value = ignore_value
        self.ignore_lease = ignore_lease

    @property
    def message(self) -> rpc.PutRequest:
        """The operation as a protobuf PutRequest."""
        return rpc.PutRequest(
            key=self.key,
            value=self.value,
            lease=self.lease,
            prev_kv=self.prev_kv,
            ignore_value=self.ignore_value,
            ignore_lease=self.ignore_lease,
        )


class DeleteOp:
    """A decoded DeleteRange request."""

    __slots__ = ("key", "prev_kv", "range_end")

    def __init__(self, key: bytes, range_end: bytes, prev_kv: bool) -> None:
        self.key = key
        self.range_end = range_end
        self.prev_kv = prev_kv

    @property
    def message(self) -> rpc.DeleteRangeRequest:
        """The operation as a protobuf DeleteRangeRequest."""
        return rpc.DeleteRangeRequest(key=self.key, range_end=self.range_end, prev_kv=self.prev_kv)


class Comparison:
    """A decoded comparison of a transaction.

    The operand is `value` for the target VALUE, and `number` for all others.
    """

    __slots__ = ("key", "number", "range_end", "result", "target", "value")

    def __init__(
        self, key: bytes, range_end: bytes, target: int, result: int, number: int, value: bytes
    ) -> None:
        self.key = key
        self.range_end = range_end
        self.target = target
        self.result = result
        self.number = number
        self.value = value

    @property
    def message(self) -> rpc.Compare:
        """The comparison as a protobuf Compare message."""
        fields: dict[str, Any] = {"target": self.target, "result": self.result}
        if self.value or self.number:
            fields[_OPERANDS[self.target]] = self.value or self.number
        return rpc.Compare(key=self.key, range_end=self.range_end, **fields)


class TxnOp:
    """A decoded Txn request.

    An operation is None where the client set none, which validation refuses. With `single_keys` the
    transaction nests no other and visits no range of keys, so its work is bounded by its size. It
    may count the keys of a range, which the index does without a visit.
    """

    __slots__ = ("compare", "failure", "single_keys", "success")

    def __init__(
        self, compare: list[Comparison], success: list["Op"], failure: list["Op"], single_keys: bool
    ) -> None:
        self.compare = compare
        self.success = success
        self.failure = failure
        self.single_keys = single_keys

    @property
    def message(self) -> rpc.TxnRequest:
        """The transaction as a protobuf TxnRequest."""
        return rpc.TxnRequest(
            compare=[each.message for each in self.compare],
            success=[_request_op(op) for op in self.success],
            failure=[_request_op(op) for op in self.failure],
        )


class TakeOp(TxnOp):
    """A queue worker's write that ends finished jobs and claims new ones (`apply/taking.py`).

    It deletes the existing keys `deleted`. Then it runs `moves`, the puts that mark the claimed
    jobs as running, and `rest`, the request's other operations. In the Txn's response, `response`
    replaces the results of the deletions and of `moves`; it holds the claimed jobs.
    """

    __slots__ = ("deleted", "moved", "response")

    def __init__(
        self, deleted: list[bytes], moves: list["Op"], rest: list["Op"], response: bytes
    ) -> None:
        super().__init__([], moves + rest, [], single_keys=False)
        self.deleted = deleted
        self.moved = len(moves)
        self.response = response


Op = RangeOp | PutOp | DeleteOp | TxnOp | None


def _request_op(op: Op) -> rpc.RequestOp:
    if isinstance(op, RangeOp):
        return rpc.RequestOp(request_range=op.message)
    if isinstance(op, PutOp):
        return rpc.RequestOp(request_put=op.message)
    if isinstance(op, DeleteOp):
        return rpc.RequestOp(request_delete_range=op.message)
    return rpc.RequestOp() if op is None else rpc.RequestOp(request_txn=op.message)


def range_of(request: rpc.RangeRequest) -> RangeOp:
    """Convert a RangeRequest message to a RangeOp; a limit has no effect on a single key."""
    has_options = (
        bool(request.range_end or request.sort_order or request.sort_target)
        or request.keys_only
        or request.count_only
        or has_filters(request)
    )
    options = request if has_options else None
    return RangeOp(request.key, request.revision, request.serializable, options)


def put_of(put: rpc.PutRequest) -> PutOp:
    """Convert a PutRequest message to a PutOp."""
    return PutOp(put.key, put.value, put.lease, put.prev_kv, put.ignore_value, put.ignore_lease)


def delete_of(request: rpc.DeleteRangeRequest) -> DeleteOp:
    """Convert a DeleteRangeRequest message to a DeleteOp."""
    return DeleteOp(request.key, request.range_end, request.prev_kv)


def txn_of(request: rpc.TxnRequest) -> TxnOp:
    """Convert a TxnRequest message to a TxnOp."""
    return finish(txn_in_steps(request, Budget(STEP)))


def txn_in_steps(request: rpc.TxnRequest, budget: Budget) -> Work[TxnOp]:
    """Convert a TxnRequest message to a TxnOp, yielding whenever the budget is spent."""
    compare = [_comparison_of(each) for each in request.compare]
    if budget.spend(4 + 2 * len(compare)):
        yield
    success = yield from _ops_of(request.success, budget)
    failure = yield from _ops_of(request.failure, budget)
    spans = any(each.range_end for each in compare) or any(map(_spans, success + failure))
    return TxnOp(compare, success, failure, not spans)


def _comparison_of(compare: rpc.Compare) -> Comparison:
    target = compare.target
    operand = getattr(compare, _OPERANDS[target]) if target in _OPERANDS else 0
    number, value = (0, operand) if isinstance(operand, bytes) else (operand, b"")
    return Comparison(compare.key, compare.range_end, target, compare.result, number, value)


def _ops_of(ops: Iterable[rpc.RequestOp], budget: Budget) -> Work[list[Op]]:
    converted: list[Op] = []
    for op in ops:
        kind = op.WhichOneof("request")
        if kind == "request_txn":
            nested = yield from txn_in_steps(op.request_txn, budget)
            converted.append(nested)
        else:
            request = getattr(op, kind) if kind else None
            converted.append(CONVERTERS[type(request)](request) if kind else None)
        if budget.spend(2):
            yield
    return converted


def _spans(op: Op) -> bool:
    if isinstance(op, RangeOp):
        return op.options is not None and bool(op.range_end) and not _only_counts(op.options)
    if isinstance(op, DeleteOp):
        return bool(op.range_end)
    return isinstance(op, TxnOp)


def _only_counts(request: rpc.RangeRequest) -> bool:
    """Whether a Range asks for nothing but the present number of its keys, as a lock does."""
    is_plain = not (request.revision or request.keys_only or request.sort_target)
    return request.count_only and is_plain and not has_filters(request)


#: For each class of KV request message, the function that converts it to its plain operation
#: object.
CONVERTERS: Final[dict[type, Callable[[Any], RangeOp | PutOp | DeleteOp | TxnOp]]] = {
    rpc.RangeRequest: range_of,
    rpc.PutRequest: put_of,
    rpc.DeleteRangeRequest: delete_of,
    rpc.TxnRequest: txn_of,
}

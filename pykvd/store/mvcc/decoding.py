"""Decodes the requests of the KV service into the classes of `store/mvcc/operations.py`.

Requests about single keys are read here, with any number of operations and their fields in any
order. At any other field (ranges, nested transactions, unknown fields) and at malformed bytes the
whole request goes to protobuf, which alone decides what is valid. The `decode_` functions raise its
DecodeError. A test compares both ways.

Each loop reads a field's tag and varint in line: a call for it would double the time. Where a
value's length is read, that includes varints of two bytes, which most values have.
"""

from typing import Final

from pykvd.common.etcd.methods import STORE_REVISION
from pykvd.common.etcd.protowire import (
    COMPARE_CREATE_REVISION,
    COMPARE_KEY,
    COMPARE_LEASE,
    COMPARE_MOD_REVISION,
    COMPARE_RESULT,
    COMPARE_TARGET,
    COMPARE_VALUE,
    COMPARE_VERSION,
    DELETE_PREV_KV,
    OP_DELETE,
    OP_PUT,
    OP_RANGE,
    PUT_IGNORE_LEASE,
    PUT_IGNORE_VALUE,
    PUT_LEASE,
    PUT_PREV_KV,
    PUT_VALUE,
    RANGE_LIMIT,
    RANGE_REVISION,
    RANGE_SERIALIZABLE,
    REQUEST_KEY,
    TXN_COMPARE,
    TXN_FAILURE,
    TXN_SUCCESS,
    read_varint,
)
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.mvcc.operations import (
    Comparison,
    DeleteOp,
    Op,
    PutOp,
    RangeOp,
    TxnOp,
    delete_of,
    put_of,
    range_of,
    txn_of,
)

#: The protobuf tag of a comparison's operand field, for each comparison target.
_OPERAND_TAGS: Final[dict[int, int]] = {
    rpc.Compare.VERSION: COMPARE_VERSION,
    rpc.Compare.CREATE: COMPARE_CREATE_REVISION,
    rpc.Compare.MOD: COMPARE_MOD_REVISION,
    rpc.Compare.VALUE: COMPARE_VALUE,
    rpc.Compare.LEASE: COMPARE_LEASE,
    STORE_REVISION: COMPARE_MOD_REVISION,
}
#: A transaction without ranges and up to this size is decoded at once, without yielding to the
#: event loop.
_ONE_STEP_TXN_BYTES: Final = 32 << 10
#: A transaction with at most this many comparisons and operations, at all levels together, is
#: decoded and validated without yielding to the event loop.
_SMALL_OPS: Final = 400
#: A nested transaction counts as this many operations against _SMALL_OPS.
_NESTED_OPS: Final = 4
_VARINT_BYTES_MAX: Final = 10
_LENGTH_BYTES_MAX: Final = 4


def decode_range(data: bytes) -> RangeOp:
    """Decode a RangeRequest."""
    try:
        op = _range(data, 0, len(data))
    except IndexError:
        op = None
    return range_of(rpc.RangeRequest.FromString(data)) if op is None else op


def decode_put(data: bytes) -> PutOp:
    """Decode a PutRequest."""
    try:
        op = _put(data, 0, len(data))
    except IndexError:
        op = None
    return put_of(rpc.PutRequest.FromString(data)) if op is None else op


def decode_delete(data: bytes) -> DeleteOp:
    """Decode a DeleteRangeRequest."""
    try:
        op = _delete(data, 0, len(data))
    except IndexError:
        op = None
    return delete_of(rpc.DeleteRangeRequest.FromString(data)) if op is None else op


def decode_small_txn(data: bytes) -> TxnOp | rpc.TxnRequest:
    """Decode a TxnRequest; with many operations it returns the message, for `txn_in_steps`."""
    try:
        op = _txn(data) if len(data) <= _ONE_STEP_TXN_BYTES else None
    except IndexError:
        op = None
    if op is not None:
        return op
    request = rpc.TxnRequest.FromString(data)
    return txn_of(request) if _ops_left(request, _SMALL_OPS) >= 0 else request


def _ops_left(request: rpc.TxnRequest, left: int) -> int:
    """Return `left` minus a transaction's number of operations; stops counting below 0."""
    left -= len(request.compare) + len(request.success) + len(request.failure)
    for ops in (request.success, request.failure):
        for op in ops:
            if left < 0:
                return left
            if op.HasField("request_txn"):
                left = _ops_left(op.request_txn, left - _NESTED_OPS)
    return left


def _long_varint(data: bytes, at: int) -> tuple[int, int]:
    """Read a varint of several bytes whose second is at `at`; returns an int64 and its end.

    Raises IndexError unless it is the shortest encoding of a length or, after the tag of a number,
    of an int64.
    """
    second = data[at]
    if 0 < second < 128:
        return data[at - 1] - 128 + second * 128, at + 1
    third = data[at + 1]
    if second > 127 and 0 < third < 128:
        return data[at - 1] - 128 + (second - 128) * 128 + third * 16384, at + 2
    number, size = read_varint(data[at - 1 : at - 1 + _VARINT_BYTES_MAX], 0)
    last = data[at + size - 2]
    is_length = data[at - 2] & 7 != 0
    if not last or (is_length and size > _LENGTH_BYTES_MAX):
        raise IndexError
    if size < _VARINT_BYTES_MAX:
        return number, at + size - 1
    if last != 1:
        raise IndexError
    return number - (1 << 64), at + size - 1


def _range(data: bytes, at: int, end: int) -> RangeOp | None:
    key = b""
    revision = 0
    serializable = False
    while at < end:
        tag = data[at]
        number = data[at + 1]
        at += 2
        if number > 127:
            number, at = _long_varint(data, at)
        if tag == REQUEST_KEY:
            key = data[at : at + number]
            at += number
        elif tag == RANGE_REVISION:
            revision = number
        elif tag == RANGE_SERIALIZABLE:
            serializable = number != 0
        elif tag != RANGE_LIMIT:
            return None
    return RangeOp(key, revision, serializable, None) if at == end else None


def _put(data: bytes, at: int, end: int) -> PutOp | None:
    key = value = b""
    lease = 0
    prev_kv = ignore_value = ignore_lease = False
    while at < end:
        tag = data[at]
        number = data[at + 1]
        at += 2
        if number > 127:
            if 0 < (second := data[at]) < 128:
                number, at = number - 128 + second * 128, at + 1
            else:
                number, at = _long_varint(data, at)
        if tag == REQUEST_KEY:
            key = data[at : at + number]
            at += number
        elif tag == PUT_VALUE:
            value = data[at : at + number]
            at += number
        elif tag == PUT_LEASE:
            lease = number
        elif tag == PUT_PREV_KV:
            prev_kv = number != 0
        elif tag == PUT_IGNORE_VALUE:
            ignore_value = number != 0
        elif tag == PUT_IGNORE_LEASE:
            ignore_lease = number != 0
        else:
            return None
    return PutOp(key, value, lease, prev_kv, ignore_value, ignore_lease) if at == end else None


def _delete(data: bytes, at: int, end: int) -> DeleteOp | None:
    key = b""
    prev_kv = False
    while at < end:
        tag = data[at]
        number = data[at + 1]
        at += 2
        if number > 127:
            number, at = _long_varint(data, at)
        if tag == REQUEST_KEY:
            key = data[at : at + number]
            at += number
        elif tag == DELETE_PREV_KV:
            prev_kv = number != 0
        else:
            return None
    return DeleteOp(key, b"", prev_kv) if at == end else None


def _comparison(data: bytes, at: int, end: int) -> Comparison | None:
    key = value = b""
    target = result = operand = operand_tag = 0
    while at < end:
        tag = data[at]
        number = data[at + 1]
        at += 2
        if number > 127:
            number, at = _long_varint(data, at)
        if tag == COMPARE_KEY:
            key = data[at : at + number]
            at += number
        elif tag == COMPARE_TARGET:
            target = number
        elif tag == COMPARE_RESULT and 0 <= number < 128:
            result = number
        elif operand_tag or not tag:
            return None
        elif tag == COMPARE_VALUE:
            operand_tag = tag
            value = data[at : at + number]
            at += number
        else:
            operand_tag = tag
            operand = number
    # The loop above took any other field of the Compare message for its operand, possibly before it
    # had read the target. So check only now that the operand's tag fits the target.
    if at != end or _OPERAND_TAGS.get(target, -1) != operand_tag:
        return None
    return Comparison(key, b"", target, result, operand, value)


def _txn(data: bytes) -> TxnOp | None:
    compare: list[Comparison] = []
    success: list[Op] = []
    failure: list[Op] = []
    at = 0
    end = len(data)
    while at < end:
        tag = data[at]
        size = data[at + 1]
        at += 2
        if size > 127:
            if 0 < (second := data[at]) < 128:
                size, at = size - 128 + second * 128, at + 1
            else:
                size, at = _long_varint(data, at)
        stop = at + size
        if tag == TXN_COMPARE:
            comparison = _comparison(data, at, stop)
            if comparison is None:
                return None
            compare.append(comparison)
        elif tag == TXN_SUCCESS and (op := _op(data, at, stop)) is not None:
            success.append(op)
        elif tag == TXN_FAILURE and (op := _op(data, at, stop)) is not None:
            failure.append(op)
        else:
            return None
        at = stop
    # Pass `single_keys` through a variable, because a keyword argument would make the constructor
    # slower.
    single_keys = True
    return TxnOp(compare, success, failure, single_keys) if at == end else None


def _op(data: bytes, at: int, end: int) -> Op:
    """Read a RequestOp that consists of one field."""
    tag = data[at]
    size = data[at + 1]
    at += 2
    if size > 127:
        if 0 < (second := data[at]) < 128:
            size, at = size - 128 + second * 128, at + 1
        else:
            size, at = _long_varint(data, at)
    if at + size != end:
        return None
    if tag == OP_PUT:
        return _put(data, at, end)
    if tag == OP_RANGE:
        return _range(data, at, end)
    return _delete(data, at, end) if tag == OP_DELETE else None

"""Runs transactions (api of etcd 3.6, KV.Txn).

A transaction runs in three steps, so that it cannot fail half way: first all comparisons at all
levels are evaluated on the state before it, then the chosen operations are checked, then they run.
"""

from typing import Final

from pykvd.apply.writes import Writer
from pykvd.errors import Failure
from pykvd.keyrange import FROM_KEY
from pykvd.mvcc.comparisons import holds
from pykvd.mvcc.operations import DeleteOp, Op, PutOp, RangeOp, TxnOp
from pykvd.mvcc.reads import check_revision, encode_range, op_header, op_prefix
from pykvd.mvcc.store import Store
from pykvd.protowire import (
    RESPONSE_DELETE,
    RESPONSE_HEADER,
    RESPONSE_PUT,
    RESPONSE_RANGE,
    RESPONSE_TXN,
    TXN_SUCCEEDED,
    delimited,
)

#: etcd leaves the header of an inner transaction present and empty.
_EMPTY_HEADER: Final = delimited(RESPONSE_HEADER, b"")


class Plan:
    """A transaction whose branch is decided; `nested` are the plans of its inner transactions."""

    __slots__ = ("nested", "ops", "succeeded")

    def __init__(self, succeeded: bool, ops: list[Op], nested: list["Plan"]) -> None:
        self.succeeded = succeeded
        self.ops = ops
        self.nested = nested


def plan(store: Store, request: TxnOp) -> Plan:
    """Evaluate every comparison on the present state."""
    succeeded, ops = True, request.success
    for compare in request.compare:
        if not holds(store, compare):
            succeeded, ops = False, request.failure
            break
    if request.single_keys:
        return Plan(succeeded, ops, [])
    return Plan(succeeded, ops, [plan(store, op) for op in ops if isinstance(op, TxnOp)])


def operations_of(planned: Plan) -> list[Op]:
    """The operations that will run, in their order, with inner transactions resolved."""
    nested = iter(planned.nested)
    ops: list[Op] = []
    for op in planned.ops:
        ops += operations_of(next(nested)) if isinstance(op, TxnOp) else [op]
    return ops


def check_plan(
    store: Store, planned: Plan, writer: Writer, deleted_from: bytes | None = None
) -> bytes | None:
    """Raise the API's error if one of the operations that will run would fail.

    By then all keys from `deleted_from` on are deleted. Returns the same bound after these
    operations.
    """
    inner = 0
    for op in planned.ops:
        if isinstance(op, PutOp):
            if op.lease or op.ignore_value or op.ignore_lease:
                writer.check_put_in_txn(op)
                _check_kept(op, deleted_from)
        elif isinstance(op, RangeOp):
            if op.revision:
                check_revision(store, op.revision)
        elif isinstance(op, DeleteOp):
            if op.range_end == FROM_KEY and (deleted_from is None or op.key < deleted_from):
                deleted_from = op.key
        else:
            deleted_from = check_plan(store, planned.nested[inner], writer, deleted_from)
            inner += 1
    return deleted_from


def _check_kept(put: PutOp, deleted_from: bytes | None) -> None:
    """Refuse a put that keeps the value or lease of a key deleted before it in the transaction."""
    keeps = put.ignore_value or put.ignore_lease
    if keeps and deleted_from is not None and deleted_from <= put.key:
        raise Failure.KEY_NOT_FOUND.error()


def run(store: Store, planned: Plan, writer: Writer) -> bytes:
    """Run the decided operations; returns the TxnResponse without its header."""
    inner = 0
    pieces = [TXN_SUCCEEDED if planned.succeeded else b""]
    for op in planned.ops:
        if isinstance(op, PutOp):
            previous = writer.put(op)
            tag, body = RESPONSE_PUT, op_header(store.newest) + previous
        elif isinstance(op, RangeOp):
            tag, body = RESPONSE_RANGE, encode_range(store, op_header(store.newest), op)
        elif isinstance(op, DeleteOp):
            deleted = writer.delete_range(op)
            tag, body = RESPONSE_DELETE, op_header(store.newest) + deleted
        else:
            tag, body = RESPONSE_TXN, _EMPTY_HEADER + run(store, planned.nested[inner], writer)
            inner += 1
        pieces.append(op_prefix(tag, len(body)))
        pieces.append(body)
    return b"".join(pieces)

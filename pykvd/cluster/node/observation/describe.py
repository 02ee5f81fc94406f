"""Describes requests for log lines: keys, sizes and numbers, never a value, password or token."""

from collections.abc import Sequence

from google.protobuf.message import Message

from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command, Request
from pykvd.store.mvcc.operations import Op, TxnOp

#: Log lines show at most this many bytes of a key.
KEY_BYTES = 128
#: Log lines show at most this many operations of each branch of a transaction.
OPERATIONS = 8


def describe(command: Command | None, request: Request) -> str:
    """Return a one-line description of a request for the log; for rare kinds only the kind.

    `command` is None for requests that do not go through the Raft log.
    """
    if isinstance(request, TxnOp):
        # Convert only the first operations of a transaction to messages: only those are shown, and
        # converting thousands would take long.
        success, failure = (_op_objects(ops) for ops in (request.success, request.failure))
        return f"compare:<{len(request.compare)}> success:<{success}> failure:<{failure}>"
    if not isinstance(request, Message):
        request = request.message
    match request:
        case rpc.PutRequest():
            lease = f" lease:{request.lease}" if request.lease else ""
            return f"key:{_key(request.key)} value_size:{len(request.value)}{lease}"
        case rpc.RangeRequest():
            return _range(request)
        case pb.NamesRequest():
            return f"prefix:{_key(request.prefix)}"
        case pb.HistoryRequest():
            return f"key:{_key(request.key)}"
        case rpc.DeleteRangeRequest() | pb.DeletedRequest():
            return f"key:{_key(request.key)}{_end(request.range_end)}"
        case rpc.TxnRequest():
            success, failure = (_ops(ops, len(ops)) for ops in (request.success, request.failure))
            return f"compare:<{len(request.compare)}> success:<{success}> failure:<{failure}>"
        case rpc.CompactionRequest():
            return f"revision:{request.revision}"
        case rpc.LeaseGrantRequest():
            return f"id:{request.ID} ttl:{request.TTL}"
        case rpc.LeaseRevokeRequest():
            return f"id:{request.ID}"
    return command.name.lower() if command else request.DESCRIPTOR.name


def first_key(request: object) -> bytes:
    """Return the key under which a request's load is counted; empty if it has no key."""
    if isinstance(request, TxnOp | rpc.TxnRequest):
        parts: list[object] = [*request.success[:1], *request.compare[:1], *request.failure[:1]]
        return next(filter(None, map(first_key, parts)), b"")
    if isinstance(request, rpc.RequestOp):
        kind = request.WhichOneof("request")
        return first_key(getattr(request, kind)) if kind else b""
    key: bytes = getattr(request, "key", b"") or getattr(request, "prefix", b"")
    return key


def key_text(key: bytes) -> str:
    """Return a key as text for display, cut to KEY_BYTES."""
    text = key[:KEY_BYTES].decode(errors="backslashreplace")
    return f"{text}..." if len(key) > KEY_BYTES else text


def _range(request: rpc.RangeRequest) -> str:
    parts = [f"key:{_key(request.key)}{_end(request.range_end)}"]
    parts += [f"limit:{request.limit}"] if request.limit else []
    parts += [f"revision:{request.revision}"] if request.revision else []
    parts += [f"{flag}:true" for flag in ("keys_only", "count_only") if getattr(request, flag)]
    return " ".join(parts)


def _op_objects(ops: list[Op]) -> str:
    first = [
        TxnOp([], [], [], single_keys=True) if isinstance(op, TxnOp) else op
        for op in ops[:OPERATIONS]
    ]
    return _ops(TxnOp([], first, [], single_keys=False).message.success, len(ops))


def _ops(ops: Sequence[rpc.RequestOp], count: int) -> str:
    shown = [_op(op) for op in ops[:OPERATIONS]]
    if count > OPERATIONS:
        shown.append(f"and {count - OPERATIONS} more")
    return ", ".join(shown)


def _op(op: rpc.RequestOp) -> str:
    kind = op.WhichOneof("request")
    if kind is None or kind == "request_txn":
        return kind or "empty"
    return f"{kind}:<{describe(None, getattr(op, kind))}>"


def _key(key: bytes) -> str:
    escaped = key_text(key).replace('"', '\\"')
    return f'"{escaped}"'


def _end(range_end: bytes) -> str:
    return f" range_end:{_key(range_end)}" if range_end else ""

"""Checks Ranges and builds their responses from stored bytes, also within transactions."""

from collections.abc import Generator, Sequence
from typing import Final

from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.common.etcd.protowire import (
    HEADER_REVISION,
    RANGE_COUNT,
    RANGE_COUNT_ONE,
    RANGE_MORE,
    RESPONSE_HEADER,
    RESPONSE_PUT,
    RESPONSE_RANGE,
    SMALL_VARINTS,
    TXN_RESPONSES,
    TXN_SUCCEEDED,
    varint,
)
from pykvd.common.steps import T
from pykvd.pb.rpc_pb2 import RangeRequest
from pykvd.store.mvcc.backend.contents import Size
from pykvd.store.mvcc.comparisons import holds_in_steps
from pykvd.store.mvcc.errors import CompactedError, FutureRevisionError
from pykvd.store.mvcc.operations import Op, RangeOp, TxnOp
from pykvd.store.mvcc.ranges import RangeReader
from pykvd.store.mvcc.store import Store

#: A generator that builds a response in steps; each step yields a list of encoded pieces, which may
#: be empty.
Pieces = Generator[list[bytes], None, T]

#: The largest response: protobuf's size limit for a message. Without a limit a transaction could
#: read the store many times over.
RESPONSE_BYTES_MAX = (1 << 31) - 1
#: The approximate bytes of memory that sorting a Range takes for each key.
_RANK_BYTES: Final = 100
_SORT_ORDERS: Final = frozenset(RangeRequest.SortOrder.values())
_SORT_TARGETS: Final = frozenset(RangeRequest.SortTarget.values())
#: The encoded header of an operation in a transaction, up to the revision; indexed by the length of
#: the revision's varint.
_OP_HEADERS: Final = tuple(
    RESPONSE_HEADER + SMALL_VARINTS[width + 1] + HEADER_REVISION for width in range(11)
)


def check_range(request: RangeOp) -> None:
    """Raise the API's error for a malformed Range."""
    if not request.key:
        raise Failure.EMPTY_KEY.error()
    options = request.options
    if options is not None and (
        options.sort_order not in _SORT_ORDERS or options.sort_target not in _SORT_TARGETS
    ):
        raise Failure.INVALID_SORT_OPTION.error()


def check_revision(store: Store, revision: int, *, is_replicated: bool = False) -> None:
    """Raise the API's error for a revision that cannot be read; 0 is the newest.

    A revision that a restore has jumped over counts as compacted, except for a command from the
    Raft log (`is_replicated`). Release 0.14 let such commands read it, and its logs must replay
    with the same results.
    """
    if revision == 0:
        return
    if not is_replicated and store.gaps.end_of(revision):
        raise Failure.COMPACTED.error()
    try:
        store.check_revision(revision)
    except FutureRevisionError:
        raise Failure.FUTURE_REVISION.error() from None
    except CompactedError:
        raise Failure.COMPACTED.error() from None


def encode_range(
    store: Store, header: bytes, request: RangeOp, alone: bool = False
) -> bytes | None:
    """Encode the response to a Range; return None if reading it takes more than a step.

    The Range's revision must have been checked.
    """
    revision = request.revision
    if request.options is not None:
        result = store.small_range(request.options, revision, alone)
        if result is None:
            return None
        return b"".join([header, *result.kvs, encode_totals(result.more, result.count)])
    store.ranges += 1
    framed = store.get_at(request.key, revision) if revision > 0 else store.get(request.key)
    return header if framed is None else header + framed + RANGE_COUNT_ONE


def encode_totals(more: bool, count: int) -> bytes:
    """Encode the fields `more` and `count`, which end a RangeResponse."""
    return (RANGE_MORE if more else b"") + (RANGE_COUNT + varint(count) if count else b"")


def range_in_steps(store: Store, request: RangeRequest, revision: int) -> Pieces[None]:
    """Yield the pieces of a RangeResponse at a pinned revision, without its header."""
    totals = yield from store.steps(request, revision)
    yield [encode_totals(*totals)]


def is_large_sort(store: Store, request: RangeRequest) -> bool:
    """Whether a Range may keep much in memory before its first record is known."""
    if request.sort_target == RangeRequest.KEY or request.count_only:
        return False
    return request.sort_target == RangeRequest.VALUE or not 0 < request.limit <= store.step


def measure_range(store: Store, request: RangeRequest, revision: int) -> Pieces[Size]:
    """Return the size of a Range's response; for a large sort, about the memory it takes."""
    if not is_large_sort(store, request):
        size, totals = yield from RangeReader(store, request, revision).measure()
        return size.plus(Size(len(encode_totals(*totals))))
    by_value = request.sort_target == RangeRequest.VALUE
    keys_only = request.keys_only and not by_value
    unsorted = RangeRequest(key=request.key, range_end=request.range_end, keys_only=keys_only)
    size, totals = yield from RangeReader(store, unsorted, revision).measure()
    return size._replace(total=size.total * (2 if by_value else 1) + _RANK_BYTES * totals.total)


def measure_ranges(store: Store, requests: Sequence[RangeRequest], revision: int) -> Pieces[int]:
    """Return the total size of the responses to several Ranges.

    A Range that names no readable revision is measured at `revision`.
    """
    size = 0
    for each in requests:
        is_readable = max(1, store.compact_revision) <= each.revision <= revision
        measured = yield from measure_range(store, each, each.revision if is_readable else revision)
        size += measured.total
        if size > RESPONSE_BYTES_MAX:
            return size
    return size


def op_header(revision: int) -> bytes:
    """The header of an operation inside a transaction: the revision alone."""
    text = varint(revision)
    return _OP_HEADERS[len(text)] + text


def op_prefix(tag: bytes, size: int) -> bytes:
    """The bytes before an operation's response of `size` bytes in a TxnResponse."""
    inner = tag + varint(size)
    return TXN_RESPONSES + varint(len(inner) + size) + inner


#: The encoded response to a put without `prev_kv` in a transaction, up to the revision; indexed by
#: the length of the revision's varint.
_PUT_RESPONSES: Final = tuple(
    op_prefix(RESPONSE_PUT, len(head) + width) + head for width, head in enumerate(_OP_HEADERS)
)


def put_response(revision: int) -> bytes:
    """The field of a TxnResponse for a put without `prev_kv`."""
    text = varint(revision)
    return _PUT_RESPONSES[len(text)] + text


# The code below runs long read-only transactions in steps.


def ranges_of(ops: Sequence[Op]) -> list[RangeOp]:
    """The Ranges among operations."""
    return [op for op in ops if isinstance(op, RangeOp)]


def oldest_revision(store: Store, request: TxnOp) -> int:
    """The oldest revision that a transaction of Ranges alone may read now."""
    wanted = [op.revision for op in ranges_of(request.success + request.failure)]
    readable = [each for each in wanted if each > 0 and each >= store.compact_revision]
    return min([store.revision, *readable])


def read_in_steps(store: Store, request: TxnOp) -> Generator[list[bytes], None, None]:
    """Run a read-only transaction in bounded steps, on the state at this call.

    The revisions that it reads must be pinned. Each step yields some or no pieces of the
    TxnResponse without its header, and raises RpcError if a Range fails.
    """
    refusals = [_refusal(store, ops) for ops in (request.failure, request.success)]
    return _read_in_steps(store, request, store.revision, refusals)


def _refusal(store: Store, ops: Sequence[Op]) -> RpcError | None:
    try:
        for op in ranges_of(ops):
            check_revision(store, op.revision)
    except RpcError as error:
        return error
    return None


def _read_in_steps(
    store: Store, request: TxnOp, revision: int, refusals: Sequence[RpcError | None]
) -> Generator[list[bytes], None, None]:
    succeeded = True
    for compare in request.compare:
        if not (yield from holds_in_steps(store, compare, revision)):
            succeeded = False
            break
    if refusal := refusals[1 if succeeded else 0]:
        raise refusal
    header = op_header(revision)
    response = [[TXN_SUCCEEDED]] if succeeded else []
    left = RESPONSE_BYTES_MAX
    for op in ranges_of(request.success if succeeded else request.failure):
        body = [[header]]
        size = len(header)
        steps = store.steps(op.message, op.revision if op.revision > 0 else revision)
        while True:
            try:
                body.append(next(steps))
            except StopIteration as end:
                body.append([encode_totals(*end.value)])
                break
            size += sum(map(len, body[-1]))
            if size > left:
                text = f"grpc: trying to send message larger than max ({RESPONSE_BYTES_MAX})"
                raise RpcError(Code.RESOURCE_EXHAUSTED, text)
            yield []
        left -= size
        response += ([op_prefix(RESPONSE_RANGE, size + len(body[-1][0]))], *body)
    yield from response

"""Range: single keys, linearizable and serializable; pages, old ones too; keys alone; a count."""

from benchmarks.closed_loop import CallSource, ClosedLoop, Outcome, Share, close_all
from benchmarks.connection import call, connect
from benchmarks.headers import Method
from benchmarks.messages import Template, framed
from benchmarks.workload import Workload
from benchmarks.workloads.dataset import END_KEY, FIRST_KEY, KEY_COUNT, KEY_FORMAT, VALUE_SIZE
from pykvd.pb import rpc_pb2

_LIMIT = 10_000
_PAGE = 500
_CHANGED = 100


def _range_method(share: Share) -> Method:
    return Method("/etcdserverpb.KV/Range", share.authority)


def _single_key_calls(share: Share, *, serializable: bool) -> CallSource:
    method = _range_method(share)
    request = rpc_pb2.RangeRequest(key=FIRST_KEY, serializable=serializable)
    template = Template(request, FIRST_KEY)
    random = share.random.random
    return lambda: (method, template.fill(KEY_FORMAT % (random() * KEY_COUNT)))


def linearizable_calls(share: Share) -> CallSource:
    """Linearizable reads of random single keys."""
    return _single_key_calls(share, serializable=False)


def serializable_calls(share: Share) -> CallSource:
    """Serializable reads of random single keys."""
    return _single_key_calls(share, serializable=True)


def _again(share: Share, request: rpc_pb2.RangeRequest) -> CallSource:
    """The same Range again and again, of all 100 000 keys unless it has a limit."""
    request.key, request.range_end = FIRST_KEY, END_KEY
    same = (_range_method(share), framed(request))
    return lambda: same


def ten_thousand_keys_calls(share: Share) -> CallSource:
    """Reads of the first 10 000 of 100 000 keys."""
    return _again(share, rpc_pb2.RangeRequest(limit=_LIMIT))


def page_calls(share: Share) -> CallSource:
    """Reads of the first 500 of 100 000 keys."""
    return _again(share, rpc_pb2.RangeRequest(limit=_PAGE))


async def old_pages(share: Share) -> Outcome:
    """Reads of the first 500 of 100 000 keys as they were before some were put again."""
    connection = await connect(share.port)
    revision = 0
    try:
        for number in range(_CHANGED + 1):
            key = KEY_FORMAT % (number * KEY_COUNT // (_CHANGED + 1))
            put = framed(rpc_pb2.PutRequest(key=key, value=bytes(VALUE_SIZE)))
            reply = await call(connection, Method("/etcdserverpb.KV/Put", share.authority), put)
            revision = revision or rpc_pb2.PutResponse.FromString(reply).header.revision
    finally:
        close_all([connection])

    def source(share: Share) -> CallSource:
        return _again(share, rpc_pb2.RangeRequest(limit=_PAGE, revision=revision))

    return await ClosedLoop(1, 1, source, min_reply_bytes=_PAGE * VALUE_SIZE)(share)


def keys_only_calls(share: Share) -> CallSource:
    """Reads of all 100 000 keys without values."""
    return _again(share, rpc_pb2.RangeRequest(keys_only=True))


def count_calls(share: Share) -> CallSource:
    """Counts of all 100 000 keys."""
    return _again(share, rpc_pb2.RangeRequest(count_only=True))


RANGE_WORKLOADS = (
    Workload(
        "range-linearizable-1",
        "Range of one 300 B key, linearizable, 1 client",
        ClosedLoop(1, 1, linearizable_calls, min_reply_bytes=VALUE_SIZE),
        single_process=True,
        needs_keys=True,
    ),
    Workload(
        "range-linearizable-100",
        "the same, 100 clients, 10 connections",
        ClosedLoop(100, 10, linearizable_calls, min_reply_bytes=VALUE_SIZE),
        needs_keys=True,
    ),
    Workload(
        "range-serializable-1",
        "Range of one 300 B key, serializable, 1 client",
        ClosedLoop(1, 1, serializable_calls, min_reply_bytes=VALUE_SIZE),
        single_process=True,
        needs_keys=True,
    ),
    Workload(
        "range-serializable-100",
        "the same, 100 clients, 10 connections",
        ClosedLoop(100, 10, serializable_calls, min_reply_bytes=VALUE_SIZE),
        needs_keys=True,
    ),
    Workload(
        "page-500",
        "Range of 500 of 100 000 keys, 1 client",
        ClosedLoop(1, 1, page_calls, min_reply_bytes=_PAGE * VALUE_SIZE),
        single_process=True,
        needs_keys=True,
    ),
    Workload(
        "page-500-old",
        "the same at a revision after which 100 keys were put",
        old_pages,
        single_process=True,
        needs_keys=True,
    ),
    Workload(
        "keys-only-100000",
        "Range of 100 000 keys without values, 1 client",
        ClosedLoop(1, 1, keys_only_calls, min_reply_bytes=KEY_COUNT * len(FIRST_KEY)),
        single_process=True,
        needs_keys=True,
    ),
    Workload(
        "range-10000",
        "Range of 10 000 keys of 300 B, 1 client",
        ClosedLoop(1, 1, ten_thousand_keys_calls, min_reply_bytes=_LIMIT * VALUE_SIZE),
        single_process=True,
        needs_keys=True,
    ),
    Workload(
        "count-100000",
        "count_only over 100 000 keys, 1 client",
        ClosedLoop(1, 1, count_calls),
        single_process=True,
        needs_keys=True,
    ),
)

"""Txn: a put alone, one behind a comparison that holds, and updates as Kubernetes makes them."""

from benchmarks.closed_loop import Caller, CallSource, ClosedLoop, Share
from benchmarks.headers import Method
from benchmarks.messages import Template, framed, split
from benchmarks.workload import Workload
from benchmarks.workloads.put import VALUE
from pykvd.pb import rpc_pb2

_KEY_FORMAT = b"txn/%016d"
_KEY_COUNT = 100_000


def _method(share: Share) -> Method:
    return Method("/etcdserverpb.KV/Txn", share.authority)


def _calls(share: Share, compares: list[rpc_pb2.Compare]) -> CallSource:
    method, key = _method(share), _KEY_FORMAT % 0
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=VALUE))
    template = Template(rpc_pb2.TxnRequest(compare=compares, success=[put]), key)
    random = share.random.random
    return lambda: (method, template.fill(_KEY_FORMAT % (random() * _KEY_COUNT)))


def txn_calls(share: Share) -> CallSource:
    """Txns on random keys whose compare holds, whether the key exists or not."""
    compare = rpc_pb2.Compare(
        key=_KEY_FORMAT % 0,
        target=rpc_pb2.Compare.VERSION,
        result=rpc_pb2.Compare.GREATER,
        version=-1,
    )
    return _calls(share, [compare])


def txn_put_calls(share: Share) -> CallSource:
    """Txns of one put of a random key, as `benchmark txn-put` of etcd makes them."""
    return _calls(share, [])


class Updates:
    """Updates of random keys, each if the key is as it was last seen here; else it is read."""

    def __init__(self, share: Share) -> None:
        self._method = _method(share)
        self._random = share.random.random
        #: By key the revision of its last change, as far as an answer told it.
        self.seen: dict[bytes, int] = {}
        #: The key of the call that was made last.
        self.key = b""
        self._request = rpc_pb2.TxnRequest()
        self._compare = self._request.compare.add(target=rpc_pb2.Compare.MOD)
        self._put = self._request.success.add().request_put
        self._put.value = VALUE
        self._get = self._request.failure.add().request_range

    def __call__(self) -> tuple[Method, bytes]:
        """The next call."""
        self.key = key = _KEY_FORMAT % (self._random() * _KEY_COUNT)
        self._compare.key = self._put.key = self._get.key = key
        self._compare.mod_revision = self.seen.get(key, 0)
        return self._method, framed(self._request)


class Updater(Caller):
    """A closed loop of updates that learns from the answers."""

    __slots__ = ("_key",)

    _next_call: Updates

    def start(self) -> None:
        """Send the next call."""
        super().start()
        self._key = self._next_call.key

    def data(self, payload: bytes) -> None:
        """Note the revision that the key has now."""
        super().data(payload)
        for message in split(payload)[0]:
            answer = rpc_pb2.TxnResponse.FromString(message)
            revision = answer.header.revision
            if not answer.succeeded:
                (found,) = answer.responses[0].response_range.kvs
                revision = found.mod_revision
            self._next_call.seen[self._key] = revision


TXN_WORKLOADS = (
    Workload(
        "txn-100", "Txn: compare a version, put 256 B, 100 clients", ClosedLoop(100, 10, txn_calls)
    ),
    Workload("txn-put-100", "Txn: put 256 B, 100 clients", ClosedLoop(100, 10, txn_put_calls)),
    Workload(
        "txn-put-1000",
        "the same, 1000 clients, 100 connections",
        ClosedLoop(1000, 100, txn_put_calls),
    ),
    Workload(
        "update-100",
        "Txn: put 256 B if mod_revision is as last seen, else get, 100 clients",
        ClosedLoop(100, 10, Updates, caller=Updater),
    ),
    Workload(
        "update-1000",
        "the same, 1000 clients, 100 connections",
        ClosedLoop(1000, 100, Updates, caller=Updater),
    ),
)

"""The loads of etcd's `benchmark` tool: `put`, `range` and `stm --isolation=s`.

Connections send PINGs as Go's client does.
"""

from dataclasses import replace
from functools import partial

from benchmarks.closed_loop import Caller, CallSource, ClosedLoop, Outcome, Share, close_all
from benchmarks.connection import call, connect
from benchmarks.headers import Method
from benchmarks.messages import framed
from benchmarks.workload import Workload
from benchmarks.workloads.auth import enable_auth, log_in
from benchmarks.workloads.put import KEY_FORMAT, VALUE, put_calls
from pykvd.pb import rpc_pb2

_READ_KEY = b"go/range"
_STM_KEY_COUNT = 100_000
_STM_READS = 3
_STM_VALUE = bytes(8)
_PREFIX_BYTES = 5


class _StmKeys:
    """The method and the random keys of one process's transactions."""

    def __init__(self, share: Share, token: str = "") -> None:
        self.method = Method("/etcdserverpb.KV/Txn", share.authority, token=token)
        self._sample = share.random.sample

    def __call__(self) -> tuple[Method, bytes]:
        raise NotImplementedError("the calls of a transaction depend on its answers")

    def choose(self) -> list[bytes]:
        return [KEY_FORMAT % each for each in self._sample(range(_STM_KEY_COUNT), _STM_READS)]


class _Stm(Caller):
    """Serializable transactions of Go's `concurrency.STM`, which read three keys and write one.

    Each read is a Txn: the first linearizable, the others serializable at its revision. The commit
    compares the keys' revisions and otherwise reads all keys, for the next attempt.
    """

    __slots__ = ("_answer", "_keys", "_revision", "_seen")

    _next_call: _StmKeys

    def start(self) -> None:
        """Begin a transaction."""
        self._sent_ns = self._connection.now_ns
        self._keys = self._next_call.choose()
        self._seen: list[int] = []
        self._revision = 0
        self._send()

    def _send(self) -> None:
        request = rpc_pb2.TxnRequest()
        if len(self._seen) < _STM_READS:
            get = request.success.add().request_range
            get.key, get.revision = self._keys[len(self._seen)], self._revision
            get.serializable = bool(self._revision)
        else:
            for key, revision in zip(self._keys, self._seen, strict=True):
                request.compare.add(key=key, target=rpc_pb2.Compare.MOD, mod_revision=revision)
                request.failure.add().request_range.key = key
            put = request.success.add().request_put
            put.key, put.value = self._keys[0], _STM_VALUE
        self._answer = b""
        self._connection.request(self._next_call.method, framed(request), self)

    def data(self, payload: bytes) -> None:
        """Collect the answer."""
        super().data(payload)
        self._answer += payload

    def end(self) -> None:
        """Make the transaction's next call, or count it once it is committed."""
        answer = rpc_pb2.TxnResponse.FromString(self._answer[_PREFIX_BYTES:])
        if len(self._seen) == _STM_READS:
            if answer.succeeded:
                super().end()
                return
            self._seen = []
        self._revision = self._revision or answer.header.revision
        for response in answer.responses[:]:
            kvs = response.response_range.kvs
            self._seen.append(kvs[0].mod_revision if kvs else 0)
        self._send()


def _range_calls(share: Share) -> CallSource:
    method = Method("/etcdserverpb.KV/Range", share.authority)
    same = method, framed(rpc_pb2.RangeRequest(key=_READ_KEY))
    return lambda: same


async def _put_read_key(port: int) -> None:
    method = Method("/etcdserverpb.KV/Put", f"127.0.0.1:{port}")
    connection = await connect(port)
    try:
        await call(connection, method, framed(rpc_pb2.PutRequest(key=_READ_KEY, value=VALUE)))
    finally:
        close_all([connection])


_STM = ClosedLoop(100, 10, _StmKeys, pings=True, all_members=True, caller=_Stm)


async def _secure_stm(share: Share) -> Outcome:
    source = partial(_StmKeys, token=await log_in(share, tls=True))
    return await replace(_STM, source=source, tls=True)(share)


GO_WORKLOADS = (
    Workload(
        "go-put-100",
        "as Go's client: Put 256 B, 100 clients",
        ClosedLoop(100, 10, put_calls, pings=True),
    ),
    Workload("go-put-1000", "the same, 1000 clients", ClosedLoop(1000, 100, put_calls, pings=True)),
    Workload("go-stm-100", "STM: read 3 keys, write 1, 100 clients", _STM),
    Workload(
        "go-put-10k",
        "Put 10 kB, 100 clients",
        ClosedLoop(100, 10, partial(put_calls, value=bytes(10_000)), pings=True),
    ),
)

GO_CLUSTER_WORKLOADS = (
    Workload(
        "go-cluster-put-1000",
        "3 members, as Go's client: Put 256 B, 1000 clients",
        ClosedLoop(1000, 100, put_calls, pings=True, all_members=True),
    ),
    Workload(
        "go-cluster-range-1000",
        "Range, linearizable, 1000 clients",
        ClosedLoop(1000, 100, _range_calls, len(VALUE), pings=True, all_members=True),
        prepare=_put_read_key,
    ),
    Workload("go-cluster-stm-100", "STM: read 3 keys, write 1, 100 clients", _STM),
)

GO_SECURE_WORKLOADS = (
    Workload(
        "go-secure-stm-100",
        "the same STM with mutual TLS and auth",
        _secure_stm,
        tls=True,
        prepare=enable_auth,
    ),
)

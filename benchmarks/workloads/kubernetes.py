"""What Kubernetes' API server sends to three members over mutual TLS.

80 connections with one caller each, 57 of them also with a watch of a resource's prefix. Calls have
a deadline, and values have 0.2 to 10 kB. A caller has keys of its own, so its updates succeed. The
paced row has a small cluster's rate, at which requests are rarely batched.
"""

import asyncio
import time
from collections import deque
from dataclasses import dataclass
from random import Random

from benchmarks.closed_loop import Outcome, Recorder, Share, close_all
from benchmarks.connection import Connection, PingBudget, connect
from benchmarks.errors import BenchmarkError, CallError
from benchmarks.headers import Method
from benchmarks.messages import framed, split
from benchmarks.workload import Workload
from pykvd.common.etcd.keyrange import prefix_end
from pykvd.pb import rpc_pb2

_CONNECTIONS = 80
_RESOURCES = 57
_PINGS_PER_REQUEST = 1.4
#: Kinds of requests in percent; the remaining 2 % of a real server's are of many kinds.
_MIX = {"update": 67, "get": 17, "progress": 6, "create": 5, "delete": 3}
#: Evenly distributed on a logarithmic scale.
_VALUES = [bytes(round(200 * 50 ** (step / 31))) for step in range(32)]
#: A watch response without events is shorter than this, one with a key is longer.
_PROGRESS_BYTES = 64
_PROGRESS = framed(rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()))
_PACED_RATE = 500
_CONNECT_SECONDS = 3.0


class _Watch:
    """The watch of one resource; the answers to progress requests count as those of calls."""

    def __init__(self, connection: Connection, share: Share, prefix: bytes, recorder: Recorder):
        self.events = 0
        self._connection = connection
        self._recorder = recorder
        self._asked: deque[int] = deque()
        self._rest = b""
        self._stream = connection.open_stream(
            Method("/etcdserverpb.Watch/Watch", share.authority), self
        )
        create = rpc_pb2.WatchCreateRequest(
            key=prefix, range_end=prefix_end(prefix), prev_kv=True, progress_notify=True
        )
        connection.send(self._stream, framed(rpc_pb2.WatchRequest(create_request=create)))
        connection.flush()

    def ask_progress(self) -> None:
        self._asked.append(time.monotonic_ns())
        self._connection.send(self._stream, _PROGRESS)
        self._connection.flush()

    def data(self, payload: bytes) -> None:
        messages, self._rest = split(self._rest + payload)
        for message in messages:
            if len(message) > _PROGRESS_BYTES:
                self.events += 1
            elif rpc_pb2.WatchResponse.FromString(message).canceled:
                self.end()
            elif self._asked:
                # A server may leave one unanswered, so the latest is the one that is timed.
                self._recorder.record(self._asked.pop(), self._connection.now_ns)

    def end(self) -> None:
        self.fail(CallError("the server ended a watch"))

    def fail(self, error: BenchmarkError) -> None:
        self._recorder.fail(error)


@dataclass(frozen=True, slots=True)
class _Process:
    """What the callers of one process share; `interval` is in seconds, 0 for no pauses."""

    txn: Method
    range: Method
    random: Random
    recorder: Recorder
    pings: PingBudget
    watches: list[_Watch]
    interval: float


class _Caller:
    """One closed loop of requests for the objects below `prefix`."""

    def __init__(self, connection: Connection, prefix: bytes, process: _Process) -> None:
        self._connection = connection
        self._prefix = prefix
        self._process = process
        #: The mod_revision of each of its keys.
        self._objects: dict[bytes, int] = {}
        self._created = self._sent_ns = 0
        self._kind, self._key, self._answer = "", b"", b""
        self._due = time.monotonic()

    def schedule(self) -> None:
        process = self._process
        if process.interval:
            self._due += process.random.expovariate(1 / process.interval)
            asyncio.get_running_loop().call_later(self._due - time.monotonic(), self._start)
        else:
            self._start()

    def _start(self) -> None:
        process = self._process
        process.pings.left += _PINGS_PER_REQUEST
        (kind,) = process.random.choices(list(_MIX), list(_MIX.values()))
        if kind == "progress":
            process.random.choice(process.watches).ask_progress()
            self.schedule()
            return
        self._kind = kind if self._objects else "create"
        self._sent_ns, self._answer = time.monotonic_ns(), b""
        self._connection.request(*self._next_call(), self)
        self._connection.flush()

    def _next_call(self) -> tuple[Method, bytes]:
        process, kind = self._process, self._kind
        if kind == "create":
            self._created += 1
            self._key = key = self._prefix + b"%d" % self._created
        else:
            self._key = key = process.random.choice(list(self._objects))
        if kind == "get":
            return process.range, framed(rpc_pb2.RangeRequest(key=key, limit=1))
        request = rpc_pb2.TxnRequest()
        revision = self._objects.get(key, 0)
        request.compare.add(key=key, target=rpc_pb2.Compare.MOD, mod_revision=revision)
        if kind == "delete":
            request.success.add().request_delete_range.key = key
        else:
            put = request.success.add().request_put
            put.key, put.value = key, process.random.choice(_VALUES)
        if kind != "create":
            request.failure.add().request_range.key = key
        return process.txn, framed(request)

    def data(self, payload: bytes) -> None:
        self._answer += payload

    def end(self) -> None:
        recorder, now = self._process.recorder, self._connection.now_ns
        if not self._succeeded(split(self._answer)[0][0]):
            self.fail(CallError(f"the {self._kind} of {self._key!r} did not succeed"))
            return
        recorder.record(self._sent_ns, now)
        if now < recorder.end_ns:
            self.schedule()
        else:
            recorder.retire()

    def _succeeded(self, message: bytes) -> bool:
        if self._kind == "get":
            kvs = rpc_pb2.RangeResponse.FromString(message).kvs
            return [kv.mod_revision for kv in kvs] == [self._objects[self._key]]
        answer = rpc_pb2.TxnResponse.FromString(message)
        self._objects[self._key] = answer.header.revision
        if self._kind == "delete":
            del self._objects[self._key]
        return answer.succeeded

    def fail(self, error: BenchmarkError) -> None:
        self._process.recorder.fail(error)


def _resource(number: int) -> bytes:
    return b"/registry/resource-%02d/" % (number % _RESOURCES)


@dataclass(frozen=True, slots=True)
class _Load:
    """`rate` is in requests a second of all callers; 0 is as many as are answered."""

    rate: int = 0

    async def __call__(self, share: Share) -> Outcome:
        numbers = range(share.index, _CONNECTIONS, share.processes)
        process = _Process(
            Method("/etcdserverpb.KV/Txn", share.authority, deadline=True),
            Method("/etcdserverpb.KV/Range", share.authority, deadline=True),
            share.random,
            Recorder(share, len(numbers)),
            PingBudget(0),
            [],
            _CONNECTIONS / self.rate if self.rate else 0,
        )
        ports = (share.port, *share.followers)
        connections: list[Connection] = []
        try:
            connections += await asyncio.gather(
                *(
                    connect(ports[number % len(ports)], tls=True, certificate=share.certificate)
                    for number in numbers
                )
            )
            for number, connection in zip(numbers, connections, strict=True):
                connection.pings = process.pings
                if number < _RESOURCES:
                    watch = _Watch(connection, share, _resource(number), process.recorder)
                    process.watches.append(watch)
            for number, connection in zip(numbers, connections, strict=True):
                prefix = _resource(number) + b"namespace-%d-%02d/object-" % (share.end_ns, number)
                _Caller(connection, prefix, process).schedule()
            outcome = await process.recorder.outcome()
        finally:
            close_all(connections)
        if not any(watch.events for watch in process.watches):
            raise BenchmarkError("no watch had an event")
        return outcome


KUBERNETES_WORKLOADS = (
    Workload(
        "kubernetes",
        "3 members, mutual TLS: an API server's requests",
        _Load(),
        tls=True,
        connect_seconds=_CONNECT_SECONDS,
    ),
    Workload(
        "kubernetes-paced",
        f"3 members, mutual TLS: {_PACED_RATE} requests of an API server a second",
        _Load(_PACED_RATE),
        tls=True,
        connect_seconds=_CONNECT_SECONDS,
    ),
)

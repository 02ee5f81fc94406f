"""Single requests as Kubernetes makes them.

One caller (grpcio), 50 000 keys of 700 B in a hundred namespaces.
"""

from collections.abc import Callable
from dataclasses import dataclass
from itertools import count
from statistics import median
from timeit import timeit

import click
import grpc

from benchmarks.command import Measurement, only
from benchmarks.errors import BenchmarkError
from benchmarks.report import CPU, Readings
from benchmarks.servers import lone_server
from pykvd.pb import rpc_pb2
from tests.harness import Client

NAMESPACES, PODS, VALUE_BYTES = 100, 500, 700
ALL = b"/registry/pods/", b"/registry/pods0"
NAMESPACE = b"/registry/pods/ns-050/", b"/registry/pods/ns-0500"
#: Keys that change after the revision at which old pages are read.
CHANGED = 100
#: Of a row, round and server: there are at least so many requests, and they take so long.
CALLS, SECONDS = 5, 0.4

Ask = Callable[[], bytes]
Send = Callable[[bytes], bytes]


def key_of(number: int) -> bytes:
    """The key of one of the pods."""
    return b"/registry/pods/ns-%03d/pod-%04d" % divmod(number, PODS)


class Subject:
    """Puts the keys through a connection, and makes the requests."""

    def __init__(self, channel: grpc.Channel) -> None:
        # Answers stay bytes: what reading them costs is the client's affair.
        self._range: Send = channel.unary_unary("/etcdserverpb.KV/Range")  # type: ignore[assignment]
        self._txn: Send = channel.unary_unary("/etcdserverpb.KV/Txn")  # type: ignore[assignment]
        self._seen: dict[bytes, int] = {}
        self._turn = count()
        self._fill()
        self._old_revision = self._update(0)
        for number in range(0, NAMESPACES * PODS, NAMESPACES * PODS // CHANGED):
            self._update(number)

    def _fill(self) -> None:
        for start in range(0, NAMESPACES * PODS, 100):
            txn = rpc_pb2.TxnRequest()
            for number in range(start, start + 100):
                put = txn.success.add().request_put
                put.key, put.value = key_of(number), b"v" * VALUE_BYTES
            answer = rpc_pb2.TxnResponse.FromString(self._txn(txn.SerializeToString()))
            for operation in txn.success:
                self._seen[operation.request_put.key] = answer.header.revision

    def _update(self, number: int) -> int:
        """Put a key if it is as it was last seen; returns the store's revision."""
        key = key_of(number)
        answer = rpc_pb2.TxnResponse.FromString(self._txn(self._guarded(key)))
        if not answer.succeeded:
            raise BenchmarkError(f"the guarded update of {key.decode()} changed nothing")
        self._seen[key] = answer.header.revision
        return answer.header.revision

    def _guarded(self, key: bytes) -> bytes:
        txn = rpc_pb2.TxnRequest()
        compare = txn.compare.add(key=key, target=rpc_pb2.Compare.MOD)
        compare.mod_revision = self._seen.get(key, 0)
        put = txn.success.add().request_put
        put.key, put.value = key, b"w" * VALUE_BYTES
        txn.failure.add().request_range.key = key
        return txn.SerializeToString()

    def update(self) -> None:
        """A guarded update of the next key."""
        self._update(next(self._turn) * 7919 % (NAMESPACES * PODS))

    def changing(self, ask: Ask) -> Ask:
        """The same, with a key updated before: keys change between a client's listings."""

        def work() -> bytes:
            self.update()
            return ask()

        return work

    def reading(self, request: rpc_pb2.RangeRequest, *, old: bool) -> Ask:
        """What makes a Range, of the revision before some keys changed if `old`."""
        if old:
            request.revision = self._old_revision
        payload = request.SerializeToString()
        return lambda: self._range(payload)


@dataclass(frozen=True, slots=True)
class Reading:
    """A row of the table: a Range, and how many keys it has to return."""

    name: str
    keys: int
    limit: int = 0
    where: tuple[bytes, bytes] = ALL
    keys_only: bool = False
    old: bool = False

    def prepare(self, subject: Subject) -> Ask:
        """The request for one server; raises BenchmarkError if the answer is not whole."""
        request = rpc_pb2.RangeRequest(
            key=self.where[0], range_end=self.where[1], limit=self.limit, keys_only=self.keys_only
        )
        ask = subject.reading(request, old=self.old)
        if self.keys_only:
            ask = subject.changing(ask)
        found = len(rpc_pb2.RangeResponse.FromString(ask()).kvs)
        if found != self.keys:
            raise BenchmarkError(f"{self.name}: {found} keys instead of {self.keys}")
        return ask


READINGS = (
    Reading("page of 37", 37, limit=37),
    Reading("page of 500", 500, limit=500),
    Reading("page of 10 000", 10_000, limit=10_000),
    Reading("one namespace of 500", 500, where=NAMESPACE),
    Reading("all keys", NAMESPACES * PODS),
    Reading("all, keys only", NAMESPACES * PODS, keys_only=True),
    Reading("page of 500, old", 500, limit=500, old=True),
)
UPDATE = "guarded update"


@click.command("pages", Measurement, help=__doc__, side_by_side=True)
@only([*(each.name for each in READINGS), UPDATE])
def command(name: str, rows: list[str]) -> Readings:
    with lone_server(name) as server, Client(server.endpoint) as client:
        subject = Subject(client.channel)
        asks = {each.name: each.prepare(subject) for each in READINGS if each.name in rows}
        for row in rows:
            before, times = server.cpu_seconds(), list[float]()
            while len(times) < CALLS or sum(times) < SECONDS:
                times.append(timeit(asks.get(row, subject.update), number=1))
            cpu = (server.cpu_seconds() - before) / len(times)
            yield row, {"median latency, ms": median(times) * 1e3, CPU: cpu * 1e6}

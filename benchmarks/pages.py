"""`python -m benchmarks.pages`: single requests as Kubernetes makes them, on pykvd and etcd.

One caller (grpcio), 50 000 keys of 700 B in a hundred namespaces. Both servers run; they are asked
in turn, so that whatever else the machine does meets both. Each cell has the median time of a
request and the CPU time that the server spent on it, in ms; the ratios are etcd's divided by
pykvd's: above 1 pykvd is quicker.
"""

import argparse
import re
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from statistics import median

import grpc

from benchmarks.errors import BenchmarkError
from benchmarks.machine import describe
from benchmarks.servers import Server, fresh_server, server_names
from pykvd.pb import rpc_pb2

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
    """A running server with the keys, and one connection to it."""

    def __init__(self, server: Server) -> None:
        self.server = server
        channel = grpc.insecure_channel(
            f"127.0.0.1:{server.port}", options=[("grpc.max_receive_message_length", -1)]
        )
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


@dataclass(slots=True)
class Samples:
    """Of one row and server: the time of each request, and the CPU time of each round."""

    seconds: list[float] = field(default_factory=list)
    busy: list[float] = field(default_factory=list)

    def measure(self, server: Server, ask: Callable[[], object]) -> None:
        """One round."""
        before, begin, calls = server.cpu_seconds(), time.perf_counter(), 0
        while calls < CALLS or time.perf_counter() < begin + SECONDS:
            started = time.perf_counter()
            ask()
            self.seconds.append(time.perf_counter() - started)
            calls += 1
        self.busy.append((server.cpu_seconds() - before) / calls)


def measure(subjects: Sequence[Subject], rounds: int, only: str) -> Iterator[list[Samples]]:
    """Each row's samples, a server each."""
    asks: list[list[Callable[[], object]]] = [
        [reading.prepare(subject) for subject in subjects]
        for reading in READINGS
        if re.search(only, reading.name)
    ]
    if re.search(only, UPDATE):
        asks.append([subject.update for subject in subjects])
    for row in asks:
        samples = [Samples() for _ in subjects]
        for _ in range(rounds):
            for subject, ask, found in zip(subjects, row, samples, strict=True):
                found.measure(subject.server, ask)
        yield samples


def main(arguments: Sequence[str] | None = None) -> None:
    """Run all and print the table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.pages", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", default="", metavar="PATTERN", help="rows matching this regex")
    parser.add_argument(
        "--servers", type=server_names, default="pykvd,etcd", help="each is compared with the last"
    )
    parser.add_argument("--data-root", type=Path, default=Path(tempfile.gettempdir()))
    options = parser.parse_args(arguments)
    names = options.servers
    print(*describe(names, options.data_root), "", sep="\n")
    head = ["request", *(f"{name}: ms, busy" for name in names)]
    head += [f"{name}: ratios" for name in names[:-1]]
    print(f"| {' | '.join(head)} |\n" + "| --- " * len(head) + "|")
    rows = [one.name for one in READINGS] + [UPDATE]
    rows = [name for name in rows if re.search(options.only, name)]
    with ExitStack() as stack:
        subjects = []
        for name in names:
            server = stack.enter_context(fresh_server(name, options.data_root))
            server.start()
            subjects.append(Subject(server))
        for row, samples in zip(rows, measure(subjects, options.rounds, options.only), strict=True):
            figures = [(median(one.seconds) * 1e3, median(one.busy) * 1e3) for one in samples]
            cells = [f"{wall:.3g}, {busy:.3g}" for wall, busy in figures]
            *others, (last_wall, last_busy) = figures
            cells += [f"{last_wall / wall:.2f}, {last_busy / busy:.2f}" for wall, busy in others]
            print(f"| {row} | " + " | ".join(cells) + " |", flush=True)


if __name__ == "__main__":
    main()

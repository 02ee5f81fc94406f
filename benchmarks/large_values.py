"""`python -m benchmarks.large_values`: operating a store of many gigabytes, half of it history.

Each key is written twice with a value of 10 kB. Then the server is restarted, backed up, joined by
a new member, compacted and defragmented, while one client puts a small value every 10 ms. Ten times
the size should cost ten times, and no Put should wait above 0.25 s. The data needs about 2.5 times
its size on disk, for the new member's copy.
"""

import argparse
import os
import shutil
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import grpc
from google.protobuf.message import Message

from benchmarks.errors import BenchmarkError
from benchmarks.machine import describe
from benchmarks.servers import Member, Server, server_names
from benchmarks.workloads.dataset import KEY_FORMAT
from pykvd.pb import rpc_pb2 as rpc

_VALUE_BYTES = 10_000
_TXN_PUTS = 10  # etcd keeps its last 15 000 requests in memory
_LOADERS = 16
_PUT_PAUSE_S = 0.01
_POLL_S = 0.05
_IDLE_S = 5.0
_STEP_TIMEOUT_S = 3600.0
_DISK_FACTOR = 2.5


class _Client:
    """Blocking calls to one member, on a connection of its own."""

    def __init__(self, port: int) -> None:
        options = [
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.initial_reconnect_backoff_ms", 20),
            ("grpc.max_reconnect_backoff_ms", 20),
        ]
        self.channel = grpc.insecure_channel(f"127.0.0.1:{port}", options)

    def call(self, method: str, request: Message, timeout: float = _STEP_TIMEOUT_S) -> bytes:
        """Return the serialized response; raises grpc.RpcError."""
        send: Callable[..., bytes] = self.channel.unary_unary(f"/etcdserverpb.{method}")
        return send(request.SerializeToString(), timeout=timeout)

    def revision(self) -> int:
        """The revision of this member's store; 0 while it does not answer."""
        with suppress(grpc.RpcError):
            reply = self.call("KV/Range", rpc.RangeRequest(key=b"any", serializable=True))
            return rpc.RangeResponse.FromString(reply).header.revision
        return 0


class _Run:
    """One server with one size of store."""

    def __init__(self, name: str, size: int, directory: Path, cleanup: ExitStack) -> None:
        self._name, self._cleanup = name, cleanup
        self._keys = size // 2 // _VALUE_BYTES
        self._flags = [f"--quota-backend-bytes={max(4 * size, 1 << 30)}"]
        self._member = Member("first", directory / "first")
        self._server = self._make_server(self._member)
        self._client = _Client(self._member.port)

    def rows(self) -> Iterator[list[str]]:
        """Run the steps; yields step, wall time, CPU time, memory, longest Put and a note."""
        self._server.start()
        yield self._measure("fill", self._fill)
        yield self._restart("start, cold cache", cold=True)
        yield self._restart("start, warm cache", cold=False)
        yield self._measure("idle", self._idle)
        yield self._measure("backup", self._backup)
        yield self._measure("new member", self._catch_up)
        shutil.rmtree(self._member.directory.with_name("second"))
        yield self._measure("compaction", self._compact)
        yield self._measure("defragmentation", self._defragment)

    def _make_server(self, member: Member, *flags: str) -> Server:
        member.directory.mkdir()
        cluster = list(dict.fromkeys([self._member, member]))
        server = Server(self._name, member, cluster, [*self._flags, *flags])
        self._cleanup.callback(server.kill)
        return server

    def _measure(self, step: str, work: Callable[[], str]) -> list[str]:
        done, client = threading.Event(), _Client(self._member.port)
        client.revision()  # connects
        with ThreadPoolExecutor(1) as pool:
            longest = pool.submit(_longest_put, client, done)
            begin, before = time.monotonic(), self._server.cpu_seconds()
            try:
                note = work()
            finally:
                done.set()
            wall, cpu = time.monotonic() - begin, self._server.cpu_seconds() - before
            return [step, *self._costs(wall, cpu), longest.result(), note]

    def _costs(self, wall: float, cpu: float) -> list[str]:
        memory = self._server.memory()
        resident = f"{memory.anonymous / 1e6:,.0f} MB, {memory.total / 1e6:,.0f} MB"
        return [f"{wall:.1f} s", f"{cpu:.1f} s", resident]

    def _await_revision(self, server: Server, revision: int) -> None:
        client, deadline = _Client(server.port), time.monotonic() + _STEP_TIMEOUT_S
        while client.revision() < revision:
            server.check()
            if time.monotonic() > deadline:
                raise BenchmarkError(f"{self._name} did not reach revision {revision} in time")
            time.sleep(_POLL_S)

    def _file_size(self) -> str:
        reply = self._client.call("Maintenance/Status", rpc.StatusRequest())
        status = rpc.StatusResponse.FromString(reply)
        return f"file {status.dbSize / 1e9:.2f} GB, {status.dbSizeInUse / 1e9:.2f} GB in use"

    def _fill(self) -> str:
        value = os.urandom(_VALUE_BYTES)

        def put(first: int) -> None:
            request = rpc.TxnRequest()
            for number in range(first, min(first + _TXN_PUTS, self._keys)):
                put = request.success.add().request_put
                put.key, put.value = KEY_FORMAT % number, value
            self._client.call("KV/Txn", request)

        with ThreadPoolExecutor(_LOADERS) as pool:
            list(pool.map(put, [*range(0, self._keys, _TXN_PUTS)] * 2))
        return self._file_size()

    def _restart(self, step: str, *, cold: bool) -> list[str]:
        self._server.stop()
        if cold:
            _evict(self._member.directory)
        begin = time.monotonic()
        self._server.launch()
        self._await_revision(self._server, 1)
        self._server.wait()
        costs = self._costs(time.monotonic() - begin, self._server.cpu_seconds())
        self._client = _Client(self._member.port)
        return [step, *costs, "", ""]

    def _idle(self) -> str:
        time.sleep(_IDLE_S)
        return ""

    def _backup(self) -> str:
        stream: Callable[..., Iterator[bytes]] = self._client.channel.unary_stream(
            "/etcdserverpb.Maintenance/Snapshot"
        )
        return f"{sum(map(len, stream(b'', timeout=_STEP_TIMEOUT_S))) / 1e9:.2f} GB, discarded"

    def _catch_up(self) -> str:
        member = Member("second", self._member.directory.with_name("second"))
        request = rpc.MemberAddRequest(peerURLs=[member.peer_url], isLearner=True)
        added = rpc.MemberAddResponse.FromString(self._client.call("Cluster/MemberAdd", request))
        server = self._make_server(member, "--initial-cluster-state=existing")
        server.launch()
        self._await_revision(server, self._client.revision())
        note = f"its CPU {server.cpu_seconds():.1f} s"
        server.kill()
        self._client.call("Cluster/MemberRemove", rpc.MemberRemoveRequest(ID=added.member.ID))
        return note

    def _compact(self) -> str:
        request = rpc.CompactionRequest(revision=self._client.revision(), physical=True)
        self._client.call("KV/Compact", request)
        return self._file_size()

    def _defragment(self) -> str:
        self._client.call("Maintenance/Defragment", rpc.DefragmentRequest())
        return self._file_size()


def _longest_put(client: _Client, done: threading.Event) -> str:
    longest, failed = 0.0, 0
    while not done.wait(_PUT_PAUSE_S):
        begin = time.monotonic()
        try:
            client.call("KV/Put", rpc.PutRequest(key=b"probe", value=b"v"))
        except grpc.RpcError:
            failed += 1
        longest = max(longest, time.monotonic() - begin)
    return f"{longest:.3f} s" + (f", {failed} failed" if failed else "")


def _evict(directory: Path) -> None:
    """Drop the files below a directory from the page cache."""
    for path in filter(Path.is_file, directory.rglob("*")):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def measure(name: str, size: int, data_root: Path) -> Iterator[list[str]]:
    """The rows for one server and one size in bytes; removes the data afterwards."""
    with ExitStack() as cleanup:
        directory = tempfile.TemporaryDirectory(prefix="benchmark-", dir=data_root.resolve())
        yield from _Run(name, size, Path(cleanup.enter_context(directory)), cleanup).rows()


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure each size with each server, and print the table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.large_values", description=__doc__)
    parser.add_argument("--gigabytes", default="2,20", help="sizes, with commas in between")
    parser.add_argument("--servers", type=server_names, default="pykvd,etcd", help="or directories")
    parser.add_argument("--data-root", type=Path, default=Path(tempfile.gettempdir()))
    parser.add_argument("--keep-free", type=float, default=12, help="gigabytes of disk left unused")
    options = parser.parse_args(arguments)
    print(*describe(options.servers, options.data_root), "", sep="\n")
    print("| GB | server | step | time | CPU | memory, with mapped files | longest Put | |")
    print("| --- " * 8 + "|", flush=True)
    for gigabytes in map(float, options.gigabytes.split(",")):
        for name in options.servers:
            needed = gigabytes * _DISK_FACTOR + options.keep_free
            if shutil.disk_usage(options.data_root).free < needed * 1e9:
                parser.exit(1, f"{gigabytes:g} GB need {needed:g} GB of free disk\n")
            for cells in measure(name, int(gigabytes * 1e9), options.data_root):
                print(f"| {gigabytes:g} | {name} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()

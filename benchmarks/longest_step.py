"""The longest time for which each kind of request holds the event loop.

A member runs in this process, and a client in another one calls it over the network. A callback
that reschedules itself measures the CPU time of the loop's thread between two iterations, so other
work on the machine hardly matters. The member is measured until it has committed what it changed.
"""

import asyncio
import gc
import multiprocessing
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from typing import Any, NamedTuple

import click
import grpc
import uvloop
from google.protobuf.message import Message

from benchmarks.command import Measurement, amount, only
from benchmarks.report import Readings
from pykvd.cluster.node.node import Node
from pykvd.common.interpreter import GC_THRESHOLDS
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from pykvd.server.member import Server
from pykvd.store.apply.commands import Command
from pykvd.store.mvcc.operations import PutOp

KV, LEASE, MAINTENANCE = "/etcdserverpb.KV/", "/etcdserverpb.Lease/", "/etcdserverpb.Maintenance/"
WATCH = "/etcdserverpb.Watch/Watch"
#: The keys that are read and deleted, and the lease of as many others.
ALL: dict[str, Any] = {"key": b"a/", "range_end": b"a0"}
HELD = 7


class Case(NamedTuple):
    """Calls of one method; `watch` is created first, and read until it has `events`."""

    name: str
    path: str
    request: Message
    watch: rpc.WatchCreateRequest | None = None
    events: int = 0


def cases(count: int, revision: int) -> Iterator[Case]:
    """What is measured on `count` keys, in an order in which it can run."""

    def read(name: str, **options: Any) -> Case:
        return Case(name, KV + "Range", rpc.RangeRequest(**ALL, **options))

    def txn(name: str, **fields: Any) -> Case:
        return Case(name, KV + "Txn", rpc.TxnRequest(**fields))

    put = {"request_put": {"key": b"other"}}
    keys = [_key(b"a/", number) for number in range(min(count, 127))]
    nested = [
        {
            "request_txn": {
                "success": [
                    {"request_put": {"key": b"n/%d/%d" % (outer, inner)}} for inner in range(64)
                ]
            }
        }
        for outer in range(64)
    ]
    yield read("Range of all")
    yield read("Range, keys only", keys_only=True)
    yield read("Range, sorted by version", sort_target="VERSION", sort_order="DESCEND")
    yield read("Range, sorted by value", sort_target="VALUE", sort_order="DESCEND")
    yield read("Range, filtered by revisions", min_create_revision=2)
    yield read("Range at an old revision", revision=revision - 1, min_create_revision=2)
    yield Case("RangeStream", KV + "RangeStream", rpc.RangeRequest(**ALL))
    yield txn("Txn that only reads", success=[{"request_range": ALL}])
    yield txn("Txn that writes and reads all", success=[put, {"request_range": ALL}])
    yield txn(
        "Txn of 127 Gets and a Put",
        success=[put, *({"request_range": {"key": key}} for key in keys)],
    )
    yield txn("Txn of 4096 nested Puts", success=nested)
    unequal = {**ALL, "target": "VALUE", "result": "NOT_EQUAL", "value": b"x"}
    yield txn("Txn that compares all values", compare=[unequal], success=[put])
    history = rpc.WatchCreateRequest(**ALL, start_revision=1, prev_kv=True)
    yield Case("watch from revision 1", MAINTENANCE + "Status", rpc.StatusRequest(), history, count)
    yield Case(
        "LeaseTimeToLive with keys",
        LEASE + "LeaseTimeToLive",
        rpc.LeaseTimeToLiveRequest(ID=HELD, keys=True),
    )
    yield Case("Tree.Names", "/pykvdpb.Tree/Names", pb.NamesRequest(prefix=b"a/", separator=b"/"))
    yield Case(
        "Timeline.Times", "/pykvdpb.Timeline/Times", pb.TimesRequest(revisions=range(10_000))
    )
    yield Case("HashKV", MAINTENANCE + "HashKV", rpc.HashKVRequest())
    yield Case("Snapshot", MAINTENANCE + "Snapshot", rpc.SnapshotRequest())
    yield Case("Defragment", MAINTENANCE + "Defragment", rpc.DefragmentRequest())
    yield Case("LeaseRevoke", LEASE + "LeaseRevoke", rpc.LeaseRevokeRequest(ID=HELD))
    deletion = rpc.DeleteRangeRequest(**ALL, prev_kv=True)
    watch = rpc.WatchCreateRequest(**ALL, prev_kv=True)
    yield Case("DeleteRange with prev_kv, watched", KV + "DeleteRange", deletion, watch, count)
    yield Case("Timeline.Deleted", "/pykvdpb.Timeline/Deleted", pb.DeletedRequest(**ALL))
    yield Case("Compact", KV + "Compact", rpc.CompactionRequest(physical=True))


def _key(prefix: bytes, number: int) -> bytes:
    return b"%b%08d" % (prefix, number)


def call(address: str, path: str, request: bytes, watch: bytes, events: int) -> None:
    """Make the calls of a case; runs in the client's process."""
    options = [("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0)]
    with grpc.insecure_channel(address, options) as channel:
        watching: Any = channel.stream_stream(WATCH)
        calling: Any = channel.unary_stream(path)
        responses = watching(iter([watch]), timeout=600) if watch else None
        if responses:
            next(responses)
        for _ in calling(request, timeout=600):
            pass
        while responses and events > 0:
            events -= len(rpc.WatchResponse.FromString(next(responses)).events)


class Probe:
    """The longest CPU time of the loop's thread in one iteration, in seconds."""

    def __init__(self) -> None:
        self.longest = 0.0
        self._loop = asyncio.get_running_loop()
        self._last = time.thread_time()
        self._next = self._loop.call_soon(self._look)

    def _look(self) -> None:
        now = time.thread_time()
        self.longest = max(self.longest, now - self._last)
        # An idle loop sleeps a little, and leaves the CPU to the client and the store's thread.
        if now - self._last < 0.0002:
            time.sleep(0.001)
        self._last = time.thread_time()
        self._next = self._loop.call_soon(self._look)

    def stop(self) -> float:
        """End the measurement."""
        self._next.cancel()
        return self.longest


async def fill(node: Node, count: int, size: int) -> None:
    """Write the keys of ALL, and as many with the lease HELD."""
    apply = node.applier.apply
    apply(Command.LEASE_GRANT, rpc.LeaseGrantRequest(ID=HELD, TTL=36_000))
    for prefix, value, lease in ((b"a/", bytes(size), 0), (b"held/", b"", HELD)):
        for number in range(count):
            apply(Command.PUT, PutOp(_key(prefix, number), value, lease, False, False, False))
            if node.store.backend.uncommitted_bytes > 1 << 20:
                await node.committer.flush()
    await node.committer.flush()


async def measure(count: int, size: int, rows: list[str]) -> dict[str, float]:
    """The longest step of each case, in seconds."""
    loop, found = asyncio.get_running_loop(), {}
    spawn = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(1, spawn) as client:
        async with Server() as server:
            node = server._node
            assert node
            await fill(node, count, size)
            await loop.run_in_executor(client, int)
            address = f"{server.host}:{server.port}"
            for case in cases(count, node.store.revision):
                if case.name not in rows:
                    continue
                if isinstance(case.request, rpc.CompactionRequest):
                    case.request.revision = node.store.revision
                watch = (
                    case.watch and rpc.WatchRequest(create_request=case.watch).SerializeToString()
                )
                arguments = (
                    address,
                    case.path,
                    case.request.SerializeToString(),
                    watch or b"",
                    case.events,
                )
                probe = Probe()
                await loop.run_in_executor(client, call, *arguments)
                await node.committer.flush()
                await asyncio.sleep(0.05)
                found[case.name] = probe.stop()
    return found


@click.command("longest-step", Measurement, help=__doc__, columns=["pykvd"])
@only([case.name for case in cases(1, 1)])
@amount("--keys", 100_000, "That the requests work on.")
@amount("--value-bytes", 300, "Also try 200 keys of 900000.")
def command(_name: str, rows: list[str], keys: int, value_bytes: int) -> Readings:
    gc.set_threshold(*GC_THRESHOLDS)
    gc.freeze()
    for row, seconds in uvloop.run(measure(keys, value_bytes, rows)).items():
        yield row, {"longest step, ms": seconds * 1e3}

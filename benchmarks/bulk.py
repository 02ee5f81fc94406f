"""Work on many keys: one member's CPU time for each job.

The store has keys and values of mixed sizes, overwrites, deletions and leases. Later Puts and Gets
of all its keys come in random order, 128 in a transaction.
"""

import multiprocessing
import time
from collections.abc import Callable, Iterator
from multiprocessing.connection import Connection
from random import Random
from statistics import median
from typing import Any

import click

from benchmarks import mixed_store
from benchmarks.command import Measurement, amount
from benchmarks.errors import BenchmarkError
from benchmarks.report import Readings
from benchmarks.servers import Server, lone_server
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import Client, methods

_ALL: dict[str, Any] = {"key": mixed_store.PREFIX, "range_end": mixed_store.END}
_EXISTS = {"result": "GREATER", "version": 0}
_TXN_KEYS = 128
#: A job's cost includes the commit that follows it.
_COMMIT_SECONDS = 0.3

Jobs = Iterator[tuple[str, Callable[[], object]]]


def _jobs(client: Client, count: int) -> Jobs:
    """Each job needs the store that those before it leave."""
    requests, draw = mixed_store.transactions(count), Random(1)
    keys, events = mixed_store.outcome(requests)
    draw.shuffle(keys)
    gets = [{"key": key} for key in keys]
    puts = [{"key": key, "value": mixed_store.draw_value(draw)} for key in keys]
    large = [b"/large/%d" % n for n in range(0, count, 1000)]

    def call(method: methods.Method[Any, Any], **fields: Any) -> Any:
        return client.call(method, method.request(**fields))

    def for_all(
        operation: str, items: list[dict[str, bytes]], *, guarded: bool = False, **fields: Any
    ) -> None:
        for at in range(0, len(items), _TXN_KEYS):
            batch = items[at : at + _TXN_KEYS]
            compare = [{"key": each["key"], **_EXISTS} for each in batch if guarded]
            success = [{operation: each | fields} for each in batch]
            if not call(methods.TXN, compare=compare, success=success).succeeded:
                raise BenchmarkError("a guarded transaction changed nothing")

    def revision() -> int:
        return int(call(methods.RANGE, key=b"none").header.revision)

    def watch(*, prev_kv: bool) -> None:
        create = rpc.WatchCreateRequest(**_ALL, start_revision=1, prev_kv=prev_kv)
        request, left = rpc.WatchRequest(create_request=create).SerializeToString(), events
        open_stream: Any = client.channel.stream_stream("/etcdserverpb.Watch/Watch")
        stream = open_stream(iter([request]), timeout=600)
        while left:
            left -= len(rpc.WatchResponse.FromString(next(stream)).events)
        stream.cancel()

    newest = {"limit": 1, "sort_order": "DESCEND", "sort_target": "CREATE"}
    mixed_store.grant_leases(client, requests)
    yield "fill", lambda: mixed_store.fill(client, requests)
    old = revision() // 2
    yield "get", lambda: for_all("request_range", gets)
    yield "list", lambda: call(methods.RANGE, **_ALL)
    yield "list at an old revision", lambda: call(methods.RANGE, **_ALL, revision=old)
    yield "find the newest key", lambda: call(methods.RANGE, **_ALL, **newest)
    yield "watch the history", lambda: watch(prev_kv=False)
    yield "watch the history with `prev_kv`", lambda: watch(prev_kv=True)
    yield "HashKV", lambda: call(methods.HASH_KV)
    yield "snapshot", lambda: sum(len(part.blob) for part in client.snapshot())
    yield "compact", lambda: call(methods.COMPACT, revision=revision(), physical=True)
    yield "defragment", lambda: call(methods.DEFRAGMENT)
    yield "compare and put", lambda: for_all("request_put", puts, guarded=True)
    yield "delete the prefix", lambda: call(methods.DELETE, **_ALL)
    lease = call(methods.GRANT, TTL=3600).ID
    yield "put again with a lease", lambda: for_all("request_put", puts, lease=lease)
    yield "revoke the lease", lambda: call(methods.REVOKE, ID=lease)
    what = f"{len(large)} values of 1 MB"
    yield f"put {what}", lambda: [call(methods.PUT, key=key, value=b"x" * 10**6) for key in large]
    yield f"get {what}", lambda: [call(methods.RANGE, key=key).count for key in large]


def _keep_putting(endpoint: str, pipe: Connection) -> None:
    """Put from one message to the next, and answer the second with the durations."""
    request = rpc.PutRequest(key=b"lone", value=b"v" * 200)
    with Client(endpoint) as client:
        client.call(methods.PUT, request)
        pipe.send([])
        while pipe.recv():
            durations: list[float] = []
            while not (durations and pipe.poll()):
                begin = time.perf_counter()
                client.call(methods.PUT, request)
                durations.append(time.perf_counter() - begin)
            pipe.recv()
            pipe.send(durations)


def _cpu_times(server: Server, jobs: Jobs) -> Readings:
    for row, job in jobs:
        before = server.cpu_seconds()
        job()
        time.sleep(_COMMIT_SECONDS)
        yield row, {"CPU time, ms": (server.cpu_seconds() - before) * 1e3}


def time_puts_beside(server: Server, jobs: Jobs) -> Readings:
    """Run the jobs; the readings are the times of a single client's Puts meanwhile."""
    # A process of its own, because the jobs' client holds the GIL for long.
    spawn = multiprocessing.get_context("spawn")
    ours, theirs = spawn.Pipe()
    caller = spawn.Process(target=_keep_putting, args=(server.endpoint, theirs))
    caller.start()
    theirs.close()
    try:
        ours.recv()
        for row, job in jobs:
            ours.send("begin")
            job()
            ours.send("end")
            found = sorted(seconds * 1e3 for seconds in ours.recv())
            p99 = found[len(found) * 99 // 100]
            yield row, {"median Put, ms": median(found), "p99 of Puts, ms": p99}
            time.sleep(_COMMIT_SECONDS)
    except EOFError:
        raise BenchmarkError("a Put of the single client has failed") from None
    finally:
        caller.kill()
        caller.join()


@click.command("bulk", Measurement, help=__doc__, side_by_side=True)
@amount("--keys", 100_000, "Writes that fill the store.")
@click.option("--lone-caller", is_flag=True, help="Instead, time another client's Puts meanwhile.")
def command(name: str, keys: int, lone_caller: bool) -> Readings:
    with lone_server(name) as server, Client(server.endpoint) as client:
        yield from (time_puts_beside if lone_caller else _cpu_times)(server, _jobs(client, keys))

"""Many clients list one prefix at once, as controllers do when they restart.

The values have 1 kB. Each client has a connection of its own, and drops what it reads. With the
default size etcd needs 7 GB of memory. Last, clients stop reading their lists, while the store is
compacted and defragmented.
"""

import socket
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from threading import Barrier, Event

import click
import uvloop

from benchmarks import frames
from benchmarks.bulk import time_puts_beside
from benchmarks.command import Measurement, amount
from benchmarks.errors import BenchmarkError
from benchmarks.messages import framed
from benchmarks.report import Readings
from benchmarks.servers import Server, lone_server
from benchmarks.workloads import dataset
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import methods

_VALUE_BYTES = 1000
_WINDOW = 1 << 30
_LOOK_SECONDS = 0.02
_TIMEOUT_SECONDS = 600
_FIELDS = {
    b":method": b"POST",
    b":scheme": b"http",
    b":path": b"/etcdserverpb.KV/Range",
    b":authority": b"localhost",
    b"content-type": b"application/grpc",
}


def _opening(keys: int) -> bytes:
    """All that a client sends to list the first keys."""
    request = rpc.RangeRequest(key=dataset.FIRST_KEY, range_end=dataset.KEY_FORMAT % keys)
    block = b"".join(b"\0%c%b%c%b" % (len(k), k, len(v), v) for k, v in _FIELDS.items())
    return (
        frames.PREFACE
        + frames.settings({frames.SETTINGS_INITIAL_WINDOW_SIZE: _WINDOW})
        + frames.window_update(0, _WINDOW)
        + frames.frame(frames.HEADERS, frames.END_HEADERS, 1, block)
        + frames.frame(frames.DATA, frames.END_STREAM, 1, framed(request))
    )


def _list(port: int, keys: int, stall: Callable[[], object] = lambda: None) -> None:
    """A gRPC library would keep the answer, and take more CPU time than the server.

    `stall` is called when the answer has begun.
    """
    address, size = ("127.0.0.1", port), 0
    with socket.create_connection(address, _TIMEOUT_SECONDS) as link:
        link.sendall(_opening(keys))
        with link.makefile("rb", 1 << 20) as answer:
            while head := answer.read(frames.FRAME_HEADER_SIZE):
                high, low, kind, flags, _ = frames.FRAME_HEADER.unpack(head)
                if kind == frames.DATA and not size:
                    stall()
                size += len(answer.read(high << 16 | low)) * (kind == frames.DATA)
                if kind == frames.RST_STREAM or (
                    kind == frames.HEADERS and flags & frames.END_STREAM
                ):
                    break
    if size < keys * _VALUE_BYTES:
        raise BenchmarkError(f"a list of {keys} keys has ended after {size} bytes")


def _burst(server: Server, clients: int, keys: int) -> dict[str, float]:
    idle = peak = server.megabytes()
    begin, before = time.monotonic(), server.cpu_seconds()
    with ThreadPoolExecutor(clients) as pool:
        lists = [pool.submit(_list, server.client_port, keys) for _ in range(clients)]
        while wait(lists, _LOOK_SECONDS).not_done:
            peak = max(peak, server.megabytes())
    for each in lists:
        each.result()
    return {
        "time, s": time.monotonic() - begin,
        "CPU time, s": server.cpu_seconds() - before,
        "memory above idle, MB": max(peak, server.megabytes()) - idle,
    }


def _maintain(server: Server) -> None:
    revision = server.call(methods.PUT, rpc.PutRequest(key=b"other")).header.revision
    compaction = rpc.CompactionRequest(revision=revision, physical=True)
    server.call(methods.COMPACT, compaction, _TIMEOUT_SECONDS)
    server.call(methods.DEFRAGMENT, timeout=_TIMEOUT_SECONDS)


def _maintain_beside(server: Server, clients: int, keys: int) -> dict[str, float]:
    """Compact and defragment while these clients stall; their answers must be whole afterwards."""
    idle = peak = server.megabytes()
    stalled, resumed = Barrier(clients + 1, timeout=_TIMEOUT_SECONDS), Event()

    def stall() -> None:
        stalled.wait()
        resumed.wait()

    with ThreadPoolExecutor(clients + 1) as pool:
        lists = [pool.submit(_list, server.client_port, keys, stall) for _ in range(clients)]
        stalled.wait()
        begin, maintaining = time.monotonic(), pool.submit(_maintain, server)
        while wait([maintaining], _LOOK_SECONDS).not_done:
            peak = max(peak, server.megabytes())
        seconds = time.monotonic() - begin
        resumed.set()
        while wait(lists, _LOOK_SECONDS).not_done:
            peak = max(peak, server.megabytes())
    for each in (maintaining, *lists):
        each.result()
    return {"compact and defrag, s": seconds, "memory above idle, MB": peak - idle}


@click.command("lists", Measurement, help=__doc__)
@amount("--megabytes", 100, "Of the large lists; the small ones have a tenth.")
def command(name: str, megabytes: int) -> Readings:
    large, small = megabytes * 1000, megabytes * 100
    with lone_server(name) as server:
        uvloop.run(dataset.load(server.client_port, large, _VALUE_BYTES))
        for clients, keys in ((1, large), (30, large), (200, small)):
            # Or the lists would reuse the memory that earlier work has freed.
            server.stop()
            server.start()
            yield f"{clients} of {keys / 1000:g} MB", _burst(server, clients, keys)
        job = f"during 30 lists of {small / 1000:g} MB", partial(_burst, server, 30, small)
        yield from time_puts_beside(server, iter([job]))
        for clients in (0, 1, 30):
            server.stop()
            server.start()
            row = f"during {clients} stalled lists of {large / 1000:g} MB"
            yield row, _maintain_beside(server, clients, large)

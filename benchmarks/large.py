"""Fill, memory, start and pages of a store with many keys.

The keys have 20 bytes, and are written once and in order.
"""

import time
from timeit import timeit

import click
import uvloop

from benchmarks.command import Measurement, amount
from benchmarks.report import Readings
from benchmarks.servers import Server, lone_server
from benchmarks.workloads import dataset
from pykvd.pb import rpc_pb2
from tests.harness import Client
from tests.harness.methods import RANGE

_PAGES = 20
_SETTLE_SECONDS = 0.5


def _memory(server: Server, when: str) -> Readings:
    time.sleep(_SETTLE_SECONDS)
    yield "", {f"memory {when}, MB": server.megabytes()}
    yield "", {f"memory {when} with mapped files, MB": server.megabytes(mapped_files=True)}


@click.command("many-keys", Measurement, help=__doc__)
@amount("--keys", 1_000_000, "In the store.")
@click.option("--value-bytes", default=64, type=click.IntRange(0, 10_000), help="Of each key.")
def command(name: str, keys: int, value_bytes: int) -> Readings:
    with lone_server(name) as server, Client(server.endpoint) as client:
        begin, before = time.monotonic(), server.cpu_seconds()
        uvloop.run(dataset.load(server.client_port, keys, value_bytes))
        yield "", {"fill, s": time.monotonic() - begin}
        yield "", {"CPU time of the fill, s": server.cpu_seconds() - before}
        yield from _memory(server, "after the fill")
        server.stop()
        yield "", {"start, s": timeit(server.start, number=1)}
        yield "", {"CPU time of the start, s": server.cpu_seconds()}
        yield from _memory(server, "after the start")
        begin, before = time.monotonic(), server.cpu_seconds()
        for number in range(_PAGES):
            key = dataset.KEY_FORMAT % (number * keys // _PAGES)
            client.call(RANGE, rpc_pb2.RangeRequest(key=key, range_end=dataset.END_KEY, limit=500))
        yield "", {"page of 500 keys, ms": (time.monotonic() - begin) / _PAGES * 1e3}
        yield "", {"CPU time of a page, ms": (server.cpu_seconds() - before) / _PAGES * 1e3}

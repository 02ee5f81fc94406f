"""`python -m benchmarks.large`: fill, start, memory and pages of stores of different sizes.

Time and memory should grow no faster than the number of keys. One server runs at a time. Beside the
clock's time stands the CPU time of the server, which other work on the machine changes less.
"""

import argparse
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import median

import grpc
import uvloop

from benchmarks.machine import describe
from benchmarks.servers import Server, fresh_server, server_name
from benchmarks.workloads import dataset
from pykvd.pb import rpc_pb2

_PAGE = 500
_PAGES = 200
_SETTLE_SECONDS = 2.0


def measure(name: str, keys: int, value_bytes: int, data_root: Path) -> list[str]:
    """The cells of a row."""
    with fresh_server(name, data_root) as server:
        server.start()
        wall, busy = _timed(
            server, lambda: uvloop.run(dataset.load(server.port, keys, value_bytes))
        )
        cells = [f"{keys:,}", f"{keys / wall:,.0f}/s, {busy / keys * 1e6:.1f} us"]
        time.sleep(_SETTLE_SECONDS)
        server.stop()
        wall = server.start()
        cells.append(f"{wall:.1f} s, {server.cpu_seconds():.1f} s")
        time.sleep(_SETTLE_SECONDS)
        memory = server.memory()
        cells.append(f"{memory.anonymous / 1e6:,.0f} MB, {memory.total / 1e6:,.0f} MB")
        wall, busy = _pages(server, keys)
        return [*cells, f"{wall * 1e3:.2f} ms, {busy * 1e3:.2f} ms"]


def _timed(server: Server, work: Callable[[], object]) -> tuple[float, float]:
    """Seconds that work took, and the server's CPU time."""
    begin, before = time.monotonic(), server.cpu_seconds()
    work()
    return time.monotonic() - begin, server.cpu_seconds() - before


def _pages(server: Server, keys: int) -> tuple[float, float]:
    """Median time of pages from all over the store, and the server's CPU time for one."""
    samples = []

    def read() -> None:
        with grpc.insecure_channel(f"127.0.0.1:{server.port}") as channel:
            ask: Callable[[bytes], bytes] = channel.unary_unary("/etcdserverpb.KV/Range")  # type: ignore[assignment]
            for number in range(_PAGES):
                key = dataset.KEY_FORMAT % (number * keys // _PAGES)
                request = rpc_pb2.RangeRequest(key=key, range_end=dataset.END_KEY, limit=_PAGE)
                begin = time.monotonic()
                ask(request.SerializeToString())
                samples.append(time.monotonic() - begin)

    _, busy = _timed(server, read)
    return median(samples), busy / _PAGES


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure each size and print the table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.large", description=__doc__)
    parser.add_argument("--keys", default="1000000,10000000", help="sizes, with commas in between")
    parser.add_argument("--value-bytes", type=int, default=64, help="size of each value")
    parser.add_argument("--server", type=server_name, default="pykvd", help="or etcd, a directory")
    parser.add_argument("--data-root", type=Path, default=Path(tempfile.gettempdir()))
    options = parser.parse_args(arguments)
    print(*describe([options.server], options.data_root), "", sep="\n")
    print("| keys | fill, busy a key | start, busy | memory, with mapped files | page, busy |")
    print("| --- | --- | --- | --- | --- |", flush=True)
    for keys in map(int, options.keys.split(",")):
        cells = measure(options.server, keys, options.value_bytes, options.data_root)
        print(f"| {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()

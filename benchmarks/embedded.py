"""`pykvd.open` beside Redis, diskcache, a plain server and `pykvd.serve`. All sync each write."""

import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from statistics import median
from tempfile import TemporaryDirectory

import click

import pykvd
from benchmarks.command import Measurement, require
from benchmarks.embedded_reads import READERS, READS, read_rates
from benchmarks.embedded_tasks import SECONDS, SPAWN, STORES, VALUE, rates
from benchmarks.report import Readings
from benchmarks.servers import wake_ups
from pykvd.common.sockets.dialling import accepts_connections

IDLE_S = 5

Figures = Iterator[tuple[str, float]]


def durations(call: Callable[[], object], seconds: float = SECONDS) -> list[float]:
    """Repeat a call for a while, at least once."""
    found: list[float] = []
    end = time.monotonic() + seconds
    while (start := time.monotonic()) < end or not found:
        call()
        found.append(time.monotonic() - start)
    return found


def starts(root: str) -> Figures:
    url = f"unix://{root}/socket"
    command = [sys.executable, "-m", "pykvd", f"--data-dir={root}/plain", "--listen-peer-urls="]
    command += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]

    def first_call(client: pykvd.Client) -> None:
        with client:
            client.get("k")

    def start() -> None:
        server = stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL))
        stack.callback(server.terminate)
        while server.poll() is None and not accepts_connections(f"{root}/socket", 1):
            time.sleep(0.002)
        first_call(pykvd.Client(url))

    def open_() -> None:
        first_call(pykvd.open(f"{root}/open"))

    with ExitStack() as stack:
        yield "start and first call", durations(open_, 0)[0]
        yield "start and first call, with the command `pykvd` instead", durations(start, 0)[0]
        yield "a later client's first call", median(durations(open_))
        plain = median(durations(lambda: first_call(pykvd.Client(url))))
        yield "a later client's first call, with `Client` instead", plain


def median_put(endpoint: str) -> float:
    with pykvd.Client(endpoint) as client:
        return median(durations(lambda: client.put("k", VALUE)))


@contextmanager
def spinning(threads: int) -> Iterator[None]:
    done = threading.Event()

    def spin() -> None:
        while not done.is_set():
            sum(range(1000))

    for _ in range(threads):
        threading.Thread(target=spin).start()
    try:
        yield
    finally:
        done.set()


def busy_threads(root: str) -> Figures:
    """Another process puts, while this one has the server or is its user."""
    with (
        ProcessPoolExecutor(1, SPAWN) as pool,
        pykvd.open(f"{root}/open") as db,
        pykvd.serve(data_dir=f"{root}/serve") as server,
    ):
        for how, endpoint in (("", db.endpoints[0]), (", with `serve` instead", server.endpoint)):
            for threads in (0, 4):
                with spinning(threads):
                    seconds = pool.submit(median_put, endpoint).result()
                yield f"another process's put beside {threads} busy threads{how}", seconds
    db.wait_stopped()


def idle_wake_ups(name: str) -> float:
    """Those of the server in a second, with a client that has written and now makes no calls."""
    with (
        TemporaryDirectory() as root,
        STORES[name].serving(root, []) as pid,
        closing((store := STORES[name](root)).db),
    ):
        store.put("k")
        time.sleep(IDLE_S)
        before = wake_ups(pid)
        time.sleep(IDLE_S)
        return (wake_ups(pid) - before) / IDLE_S


@click.command(
    "embedded",
    Measurement,
    help=__doc__,
    columns=list(dict.fromkeys([*STORES, *READERS])),
    side_by_side=True,
    needs="redis-server",
)
def command(name: str) -> Readings:
    require("strace")
    # Redis passes its turns, so that it stays beside `open` in the later rows.
    yield from read_rates(name) if name in READERS else ((row, {}) for row in READS)
    if name in STORES:
        yield from rates(name)
        yield "idle server", {"wake-ups/s": idle_wake_ups(name)}
    if name == "open":
        with TemporaryDirectory() as root:
            for row, seconds in [*starts(root), *busy_threads(root)]:
                yield row, {"time with pykvd, ms": seconds * 1e3}

"""`pykvd.open` beside a plain server, `pykvd.serve`, sqlite3 and diskcache.

All stores sync each write.
"""

import multiprocessing
import sqlite3
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from statistics import median
from tempfile import TemporaryDirectory
from typing import NamedTuple

import click
import diskcache

import pykvd
from benchmarks.command import Measurement
from benchmarks.report import Readings
from pykvd.common.dialling import accepts_connections

SECONDS = 0.5
CONTENDERS = 4
SPAWN = multiprocessing.get_context("spawn")
Figures = Iterator[tuple[str, float]]


class Store(NamedTuple):
    """The measured calls; `locked_put` takes a lock, writes, and releases it."""

    get: Callable[[], object]
    put: Callable[[], object]
    locked_put: Callable[[], object]


def value() -> bytes:
    """256 new bytes: SQLite does not write a row that stays the same."""
    return b"%256d" % time.time_ns()


@contextmanager
def with_pykvd(path: str) -> Iterator[Store]:
    def locked_put() -> None:
        with db.lock("lock"):
            db.put("k", value())

    with pykvd.open(path) as db:
        yield Store(lambda: db.get("k"), lambda: db.put("k", value()), locked_put)


@contextmanager
def with_sqlite(path: str) -> Iterator[Store]:
    def put() -> None:
        db.execute("REPLACE INTO kv VALUES ('k', ?)", (value(),))

    def locked_put() -> None:
        db.execute("BEGIN IMMEDIATE")
        put()
        db.execute("COMMIT")

    with closing(sqlite3.connect(path, timeout=60, isolation_level=None)) as db:
        db.executescript("PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL")
        db.execute("CREATE TABLE IF NOT EXISTS kv (k PRIMARY KEY, v) WITHOUT ROWID")
        yield Store(lambda: db.execute("SELECT v FROM kv WHERE k='k'").fetchone(), put, locked_put)


@contextmanager
def with_diskcache(path: str) -> Iterator[Store]:
    def locked_put() -> None:
        with diskcache.Lock(cache, "lock", expire=60):
            cache.set("k", value())

    with diskcache.Cache(path, sqlite_synchronous=2) as cache:
        yield Store(lambda: cache.get("k"), lambda: cache.set("k", value()), locked_put)


STORES = {"open": with_pykvd, "sqlite3": with_sqlite, "diskcache": with_diskcache}


def durations(call: Callable[[], object], seconds: float = SECONDS) -> list[float]:
    """Repeat a call for a while, at least once."""
    found: list[float] = []
    end = time.monotonic() + seconds
    while (start := time.monotonic()) < end or not found:
        call()
        found.append(time.monotonic() - start)
    return found


def contend(name: str, path: str, together: threading.Barrier) -> list[float]:
    with STORES[name](path) as store:
        together.wait(60)
        return durations(store.locked_put)


def calls(name: str, path: str) -> Figures:
    with STORES[name](path) as store:
        yield "durable put", median(durations(store.put))
        yield "get", median(durations(store.get))
        with SPAWN.Manager() as manager, ProcessPoolExecutor(CONTENDERS, SPAWN) as pool:
            together = manager.Barrier(CONTENDERS)
            runs = [pool.submit(contend, name, path, together) for _ in range(CONTENDERS)]
            turns = [each for run in runs for each in run.result()]
    yield f"{CONTENDERS} processes lock, put and unlock: one turn", SECONDS / len(turns)
    yield f"the same for {SECONDS} s: longest wait", max(turns)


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
        return median(durations(lambda: client.put("k", value())))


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


@click.command("embedded", Measurement, help=__doc__, columns=list(STORES))
def command(name: str) -> Readings:
    with TemporaryDirectory() as root:
        own = list(starts(root)) if name == "open" else []
        for row, seconds in calls(name, f"{root}/{name}"):
            yield row, {"time, ms": seconds * 1e3}
        for row, seconds in [*own, *busy_threads(root)] if own else ():
            yield row, {"time with pykvd, ms": seconds * 1e3}

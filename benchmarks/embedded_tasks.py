"""An application's everyday tasks with `pykvd.open` and with Redis; both sync each write."""

import itertools
import multiprocessing
import subprocess
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import redis

import pykvd
from benchmarks.report import Readings
from benchmarks.slowness import slow_disk
from pykvd.common.sockets.dialling import accepts_connections

SECONDS = 0.5
#: A new daemon imports the rest of the server in its first seconds.
SETTLE_S = 3
PROCESSES = 8
VALUE = b"v" * 256
SPAWN = multiprocessing.get_context("spawn")
#: The seconds that are added to each sync.
DISKS = {"tasks/s, fast disk": 0.0, "tasks/s, syncs of 2 ms": 0.002}
BATCH = 10_000
#: Their rates count keys, not calls. Redis gets a pipeline.
BATCH_ROWS = {
    "key of a `put_many` of 10 000": ("put_many", 1, 0),
    "key of a `get_many` of 10 000": ("get_many", 1, 0),
    "item of a queue's `put_many` of 10 000": ("enqueue_many", 1, 0),
}
#: The task, its processes, and the items that wait in its queue.
ROWS = {
    "get": ("get", 1, 0),
    "put": ("put", 1, 0),
    "put with `ttl`": ("put_with_ttl", 1, 0),
    f"counter, {PROCESSES} processes": ("count", PROCESSES, 0),
    "lock and unlock": ("lock", 1, 0),
    f"job of a queue, {PROCESSES} processes": ("job", PROCESSES, 100),
    "job, with 100 waiting": ("job", 1, 100),
    "job, with 100 000 waiting": ("job", 1, 100_000),
    **BATCH_ROWS,
}
_OPEN = "import pykvd, sys; db = pykvd.open(sys.argv[1]); print(flush=True); sys.stdin.read()"


def _keys(batch: int) -> list[str]:
    return [f"batch/{batch}/{number}" for number in range(BATCH)]


class _Pykvd:
    """The tasks; a job is put, claimed and finished."""

    def __init__(self, root: str) -> None:
        self.db = pykvd.open(f"{root}/data")
        self._batches = itertools.count()

    @staticmethod
    @contextmanager
    def serving(root: str, launcher: list[str]) -> Iterator[int]:
        command = [*launcher, sys.executable, "-c", f"{_OPEN}; db.wait_stopped()", f"{root}/data"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as first:
            if not (first.stdout and first.stdout.readline()):
                raise OSError("the daemon did not start")
            time.sleep(SETTLE_S)
            yield int(Path(root, "data/daemon/pid").read_text())

    def get(self, _: str) -> None:
        self.db.get("k")

    def put(self, key: str) -> None:
        self.db.put(key, VALUE)

    def put_with_ttl(self, key: str) -> None:
        self.db.put(key, VALUE, ttl=600)

    def count(self, key: str) -> None:
        self.db.increment(key)

    def lock(self, key: str) -> None:
        with self.db.lock(key):
            pass

    def fill(self, key: str, numbers: range) -> None:
        self.db.queue(key).put_many([VALUE] * len(numbers))

    def job(self, key: str) -> None:
        self.db.queue(key).put(VALUE)
        with self.db.queue(key).claim(timeout=60):
            pass

    def put_many(self, _: str) -> None:
        self.db.put_many(dict.fromkeys(_keys(next(self._batches)), VALUE))

    def get_many(self, _: str) -> None:
        assert len(self.db.get_many(_keys(0))) == BATCH

    def enqueue_many(self, key: str) -> None:
        self.db.queue(key).put_many([VALUE] * BATCH)


@contextmanager
def serving_redis(root: str, launcher: list[str]) -> Iterator[int]:
    """Run a Redis that syncs each write, at the socket `root/socket`; gives its process ID."""
    command = [*launcher, "redis-server", "--port", "0", "--unixsocket", f"{root}/socket"]
    command += ["--dir", root, "--save", "", "--appendonly", "yes", "--appendfsync", "always"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
        try:
            while not accepts_connections(f"{root}/socket", 1):
                if server.poll() is not None:
                    raise OSError("redis-server did not start")
                time.sleep(0.01)
            yield server.pid
        finally:
            server.terminate()


class _Redis:
    """The same with redis-py."""

    serving = staticmethod(serving_redis)

    def __init__(self, root: str) -> None:
        self.db = redis.Redis(unix_socket_path=f"{root}/socket")
        self._batches = itertools.count()

    def get(self, _: str) -> None:
        self.db.get("k")

    def put(self, key: str) -> None:
        self.db.set(key, VALUE)

    def put_with_ttl(self, key: str) -> None:
        self.db.set(key, VALUE, ex=600)

    def count(self, key: str) -> None:
        self.db.incr(key)

    def lock(self, key: str) -> None:
        with self.db.lock(key, timeout=60):
            pass

    def fill(self, key: str, numbers: range) -> None:
        self.db.rpush(key, *[VALUE] * len(numbers))

    def job(self, key: str) -> None:
        self.db.rpush(key, VALUE)
        self.db.blmove(key, "claimed", 60)
        self.db.lrem("claimed", 1, VALUE.decode())

    def put_many(self, _: str) -> None:
        self._pipeline(("SET", key, VALUE) for key in _keys(next(self._batches)))

    def get_many(self, _: str) -> None:
        self._pipeline(("GET", key) for key in _keys(0))

    def enqueue_many(self, key: str) -> None:
        self._pipeline([("RPUSH", key, VALUE)] * BATCH)

    def _pipeline(self, commands: Iterable[tuple[str | bytes, ...]]) -> None:
        with self.db.pipeline(transaction=False) as pipeline:
            for command in commands:
                pipeline.pipeline_execute_command(*command)
            assert all(pipeline.execute())


STORES: dict[str, type[_Pykvd | _Redis]] = {"open": _Pykvd, "Redis": _Redis}


def _rate(name: str, root: str, row: str, together: threading.Barrier) -> float:
    with closing((store := STORES[name](root)).db):
        task, done = getattr(store, ROWS[row][0]), 0
        task(row)
        together.wait(60)
        start = time.monotonic()
        while (seconds := time.monotonic() - start) < SECONDS:
            task(row)
            done += 1
        return done / seconds * (BATCH if row in BATCH_ROWS else 1)


def rates(name: str) -> Readings:
    """All rows on both disks."""
    with SPAWN.Manager() as manager, ProcessPoolExecutor(PROCESSES, SPAWN) as pool:
        for title, sync in DISKS.items():
            with (
                TemporaryDirectory() as root,
                STORES[name].serving(root, slow_disk(sync)),
                closing((store := STORES[name](root)).db),
            ):
                store.put("k")
                for row, (_, processes, waiting) in ROWS.items():
                    for first in range(0, waiting, 100):
                        store.fill(row, range(first, first + 100))
                    together = manager.Barrier(processes)
                    runs = [pool.submit(_rate, name, root, row, together) for _ in range(processes)]
                    yield row, {title: sum(run.result() for run in runs)}

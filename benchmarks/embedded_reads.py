"""Gets with `pykvd.open` and with diskcache, which reads SQLite in the caller's process."""

import random
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from itertools import count
from tempfile import TemporaryDirectory

import diskcache

import pykvd
from benchmarks.embedded_tasks import SECONDS, SETTLE_S, SPAWN, VALUE
from benchmarks.report import Readings

TITLE = "gets/s"
READERS = ("open", "diskcache")
READS = REPEATED, BESIDE_WRITER, FIRST = (
    "repeated get",
    "repeated get, beside a writer of other keys",
    "first get of a key",
)
#: A tenth of them are missing.
KEYS = [f"config/{number}" for number in range(1000)]
WRITES_A_SECOND = 100

Calls = tuple[Callable[[str], object], Callable[[str, bytes], object]]


@contextmanager
def _opened(name: str, root: str) -> Iterator[Calls]:
    """A store's get and put."""
    if name == "open":
        with pykvd.open(root) as db:
            yield db.get, db.put
    else:
        with diskcache.Cache(root, sqlite_synchronous=2) as cache:
            yield cache.get, cache.set


def _write(name: str, root: str, begun: threading.Event, done: threading.Event) -> None:
    with _opened(name, root) as (_, put):
        begun.set()
        while not done.wait(1 / WRITES_A_SECOND):
            put(f"other/{random.randrange(1000)}", VALUE)


def _rate(get: Callable[[str], object], draw: Callable[[], list[str]]) -> float:
    done, start = 0, time.monotonic()
    while (seconds := time.monotonic() - start) < SECONDS:
        for key in (keys := draw()):
            get(key)
        done += len(keys)
    return done / seconds


def read_rates(name: str) -> Readings:
    """Of keys that this process has read before, and of others."""
    numbers = count()

    def known() -> list[str]:
        return random.choices(KEYS, k=200)

    def new() -> list[str]:
        return [f"new/{next(numbers)}" for _ in range(200)]

    with TemporaryDirectory() as root:
        with _opened(name, root) as (get, put):
            for key in KEYS[:900]:
                put(key, VALUE)
            time.sleep(SETTLE_S)
            for key in KEYS:
                get(key)
            yield REPEATED, {TITLE: _rate(get, known)}
            with SPAWN.Manager() as manager, ProcessPoolExecutor(1, SPAWN) as pool:
                begun, done = manager.Event(), manager.Event()
                writer = pool.submit(_write, name, root, begun, done)
                try:
                    begun.wait(60)
                    rate = _rate(get, known)
                finally:
                    done.set()
                writer.result()
            yield BESIDE_WRITER, {TITLE: rate}
            yield FIRST, {TITLE: _rate(get, new)}
        if name == "open":
            pykvd.open(root).wait_stopped()

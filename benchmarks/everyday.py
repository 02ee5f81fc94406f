"""Everyday calls by both clients and pykvctl: the CPU time of caller and server, and its growth.

A store of size N has N keys of 100 B in ten folders, N keys with a TTL, and N changes of a busy
prefix. Each call is measured in a small store, and in one a hundred times as large. The figures of
pykvctl include its start, which is the row `connect`.
"""

import asyncio
import inspect
import resource
import subprocess
import threading
import time
import warnings
from collections.abc import Callable, Generator, Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from itertools import count
from typing import Any, NamedTuple

import click

import pykvd
from benchmarks.command import Measurement, amount, only
from benchmarks.history import put_each
from benchmarks.report import Readings
from benchmarks.servers import Server, lone_server, tool_of
from pykvd.client import Client
from tests.harness import newest_etcd

_GROWTH = 100
_VALUE = "v" * 100
#: A call that needs no preparation is repeated for so long.
_REPEAT_SECONDS = 0.05
#: A bulk write's cost includes the commit that follows it.
_COMMIT_SECONDS = 0.25
_numbers = count()

#: Yields what the client's methods return, and gets it back, awaited if the client is of asyncio.
_Steps = Generator[Any, Any, None]


@dataclass
class _Settings:
    level: int = 0


@dataclass
class _Site:
    """A filled store, and the client that is measured."""

    db: Any
    url: str
    pairs: dict[str, str]
    #: The revisions before and after `pairs` were first written.
    empty: int
    filled: int

    @property
    def is_blocking(self) -> bool:
        return isinstance(self.db, Client)


def _connect(site: _Site) -> _Steps:
    db = yield (pykvd.connect if site.is_blocking else pykvd.connect_async)(site.url)
    yield db.get("one")
    yield db.close()


def _settings(site: _Site, prefix: str) -> _Steps:
    settings = yield site.db.settings(prefix, _Settings)
    yield settings.close()


def _update(site: _Site, prefix: str) -> _Steps:
    settings = yield site.db.settings(prefix, _Settings)
    for level in range(20):
        yield settings.update(level=level)
    yield settings.close()


def _mirror(site: _Site, waits: int) -> _Steps:
    mirror = yield site.db.mirror("keys/")
    for _ in range(waits):
        yield site.db.put("one", "")
        yield mirror.wait()
    yield mirror.close()


def _schedule(site: _Site) -> _Steps:
    stop = threading.Event() if site.is_blocking else asyncio.Event()

    def run(*_: object) -> None:
        stop.set()

    async def run_async(*_: object) -> None:
        stop.set()

    function = run if site.is_blocking else run_async
    yield site.db.schedule(f"schedule/{next(_numbers)}", 86_400, function, stop=stop)


def _register(site: _Site) -> _Steps:
    registration = yield site.db.register("services/one")
    yield registration.close()


def _elect(site: _Site) -> _Steps:
    election = site.db.election("election")
    yield election.campaign()
    yield election.resign()


def _barrier(site: _Site) -> _Steps:
    barrier = site.db.barrier("barrier")
    yield barrier.hold()
    yield barrier.release()


def _delete(db: Client, _: _Site) -> None:
    db.delete("keys/", prefix=True)


def _write_and_delete(db: Client, site: _Site) -> None:
    # An undo reads the whole history of its prefix, so remove that of the other rows.
    _delete(db, site)
    db.compact(db.put("one", "").revision, physical=True)
    db.put_many(site.pairs)
    _delete(db, site)


def _break_settings(db: Client, _: _Site) -> None:
    db.put("broken/level", "high")


class _Row(NamedTuple):
    """A call of the clients, the words of pykvctl, and what must be done before each call."""

    call: Callable[[_Site], Any] | None = None
    words: str = ""
    prepare: Callable[[Client, _Site], None] | None = None


_ROWS = {
    "`connect` and `get`": _Row(_connect, "get one"),
    "newest 100 changes of a prefix": _Row(
        lambda s: s.db.history("busy/", prefix=True, limit=100),
        "history busy/ --prefix --limit=100",
    ),
    "newest 100 changes of a key": _Row(
        lambda s: s.db.history("busy/0", limit=100), "history busy/0 --limit=100"
    ),
    "`settings`": _Row(lambda s: _settings(s, "settings/")),
    "`settings` with a bad value": _Row(lambda s: _settings(s, "broken/"), "", _break_settings),
    "`settings` beside N keys": _Row(lambda s: _settings(s, "keys/")),
    "`settings` beside N keys, and 20 of `update`": _Row(lambda s: _update(s, "keys/")),
    "`mirror` of N keys": _Row(lambda s: _mirror(s, 0)),
    "`mirror` of N keys, and 20 of `wait`": _Row(lambda s: _mirror(s, 20)),
    "a run of `schedule`": _Row(_schedule),
    "`register`": _Row(_register),
    "`campaign` and `resign`": _Row(_elect),
    "`hold` and `release` of a barrier": _Row(_barrier),
    "`compare_and_swap`": _Row(lambda s: s.db.compare_and_swap("one", "", "")),
    "`increment`": _Row(lambda s: s.db.increment("counter"), "increment counter"),
    "`ttl`": _Row(lambda s: s.db.ttl("expiring/0")),
    "`touch`": _Row(lambda s: s.db.touch("expiring/1", 3600)),
    "`revision_at`": _Row(lambda s: s.db.revision_at(timedelta(0)), "get one --at=0s"),
    "`undo` of a key": _Row(lambda s: s.db.undo("busy/0"), "undo busy/0"),
    "`count` of N keys": _Row(lambda s: s.db.count("keys/", prefix=True)),
    "`children`, ten folders": _Row(lambda s: s.db.children("keys/"), "ls keys/"),
    "`range` of N keys": _Row(lambda s: s.db.range("keys/", prefix=True), "get keys/ --prefix"),
    "`etcdctl get` of N keys": _Row(words="etcdctl get keys/ --prefix"),
    "`tree` of N keys": _Row(words="tree keys/"),
    "`diff` of N keys": _Row(words="diff {empty} {filled} keys/ --prefix"),
    "`export` of N keys": _Row(words="export keys/ keys.yaml"),
    "`revert` that changes nothing": _Row(
        lambda s: s.db.revert("keys/", revision=s.filled), "revert keys/ --rev={filled}"
    ),
    "`put_many` or `import` of N keys": _Row(
        lambda s: s.db.put_many(s.pairs), "import keys.jsonl", _delete
    ),
    "`revert` of N keys": _Row(
        lambda s: s.db.revert("keys/", revision=s.filled), "revert keys/ --rev={filled}", _delete
    ),
    "`undo` of N deleted keys": _Row(
        lambda s: s.db.undo("keys/", prefix=True), "undo keys/ --prefix", _write_and_delete
    ),
}


def _fill(server: Server, db: Client, size: int) -> _Site:
    pairs = {f"keys/{number % 10}/{number:08}": _VALUE for number in range(size)}
    db.put_many({"one": "", "settings/level": "1", "broken/level": "1"})
    db.put_many({f"expiring/{number}": "" for number in range(size)}, ttl=3600)
    empty = db.put("one", "").revision
    db.put_many(pairs)
    filled = db.put("one", "").revision
    put_each(server.endpoint, (f"busy/{number % 10}" for number in range(size)))
    db.put("busy/0", "last")
    lines = (f'{{"key": "{key}", "value": "{value}"}}\n' for key, value in sorted(pairs.items()))
    server.data.with_name("keys.jsonl").write_text("".join(lines))
    return _Site(db, f"pykvd://{server.endpoint}", pairs, empty, filled)


def _steps(call: Callable[[_Site], Any], site: _Site) -> _Steps:
    """The steps of a row, whose function either is a generator or makes a single call."""
    if inspect.isgenerator(started := call(site)):
        yield from started
    else:
        yield started


def _run_blocking(steps: _Steps) -> None:
    result = None
    with suppress(StopIteration):
        while True:
            result = steps.send(result)


async def _run_awaiting(steps: _Steps) -> None:
    result = None
    with suppress(StopIteration):
        while True:
            step = steps.send(result)
            result = await step if inspect.isawaitable(step) else step


def _caller(
    column: str, row: _Row, site: _Site, server: Server, loop: asyncio.Runner
) -> Callable[[], object] | None:
    """Return the function that makes a row's call, or None if the column lacks that call."""
    if column == "pykvctl":
        words = row.words.format_map(vars(site)).split()
        is_etcdctl = words[:1] == ["etcdctl"]
        if not words or (is_etcdctl and not newest_etcd()[0]):
            return None
        program = tool_of("etcd" if is_etcdctl else "pykvd", "etcdctl")
        words = [*program, f"--endpoints={server.endpoint}", *words[is_etcdctl:]]
        home = server.data.parent
        return lambda: subprocess.run(words, cwd=home, stdout=subprocess.DEVNULL, check=True)
    if not (call := row.call):
        return None
    if site.is_blocking:
        return lambda: _run_blocking(_steps(call, site))
    return lambda: loop.run(_run_awaiting(_steps(call, site)))


def _cpu_ms(server: Server, call: Callable[[], object], *, once: bool) -> float:
    def spent() -> float:
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        return time.process_time() + commands.ru_utime + commands.ru_stime + server.cpu_seconds()

    pause, repeat = (_COMMIT_SECONDS, 0) if once else (0, _REPEAT_SECONDS)
    time.sleep(pause)
    before, until, calls = spent(), time.monotonic() + repeat, 0
    while not calls or time.monotonic() < until:
        call()
        calls += 1
    time.sleep(pause)
    return (spent() - before) / calls * 1e3


def _costs(column: str, rows: list[str], size: int, runs: int) -> Iterator[tuple[str, float]]:
    """Yield the cost of each row in the last of its `runs`."""
    with (
        lone_server("pykvd") as server,
        Client(server.endpoint, timeout=600) as db,
        asyncio.Runner() as loop,
        warnings.catch_warnings(action="ignore"),
    ):
        site = _fill(server, db, size)
        if column == "asyncio":
            site.db = pykvd.AsyncClient(server.endpoint, timeout=600)
        time.sleep(_COMMIT_SECONDS)
        for name in rows:
            row = _ROWS[name]
            if call := _caller(column, row, site, server, loop):
                for _ in range(runs):
                    if row.prepare:
                        row.prepare(db, site)
                    cost = _cpu_ms(server, call, once=bool(row.prepare))
                yield name, cost
        if not site.is_blocking:
            loop.run(site.db.close())


@click.command("everyday", Measurement, help=__doc__, columns=("blocking", "asyncio", "pykvctl"))
@only(_ROWS)
@amount("--size", 100, f"Of the small store; the large one is {_GROWTH} times as large.")
def command(column: str, rows: list[str], size: int) -> Readings:
    # A client's first call of each kind imports modules, so only its second counts.
    small = dict(_costs(column, rows, size, 1 if column == "pykvctl" else 2))
    for row, large in _costs(column, rows, _GROWTH * size, 1):
        figures = {
            f"CPU time, N = {size:,}, ms": small[row],
            f"CPU time, N = {_GROWTH * size:,}, ms": large,
        }
        yield row, figures

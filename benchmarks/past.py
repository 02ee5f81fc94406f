"""Reads of an old revision: the server's CPU time with few keys and with ten times as many.

The keys are written in random order, with values of 50 B. Nothing is compacted. Each read is the
first of its revision, so that it finds no remembered count.
"""

import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from random import Random

import click

from benchmarks.command import Measurement, amount
from benchmarks.report import Readings
from benchmarks.servers import Server, lone_server, tool_of
from pykvd.client import Client, errors

_GROWTH = 10
_POLLERS, _POLLS, _POLL_SECONDS = 4, 5, 0.01
_TIMEOUT_SECONDS = 600

Jobs = Iterator[tuple[str, Callable[[], object]]]


def _fill(client: Client, prefix: str, count: int) -> None:
    rng = Random(0)
    client.put_many({prefix + rng.randbytes(8).hex(): "v" * 50 for _ in range(count)})


def _new_revision(client: Client) -> int:
    return client.put("mark", "").revision


def _of_prefix(server: Server, client: Client, keys: int) -> Jobs:
    def pykvctl(*words: str) -> None:
        flags = f"--endpoints={server.endpoint}", f"--command-timeout={_TIMEOUT_SECONDS}s"
        command = [*tool_of("pykvd", "etcdctl"), *flags, *words]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

    _fill(client, "p/", keys)
    _fill(client, "small/", 10)
    first, second, third = (_new_revision(client) for _ in range(3))
    _fill(client, "elsewhere/", 2 * keys // 5)
    client.maintenance.defragment()  # so that no row pays for a commit
    scan = partial(client.scan, "p/", prefix=True, revision=first)
    yield "`scan` after writes elsewhere", lambda: sum(1 for _ in scan())
    small = partial(client.range, "small/", prefix=True, revision=first)
    yield "100 lists of ten keys in that state", lambda: [small() for _ in range(100)]
    client.delete("p/", prefix=True)
    client.maintenance.defragment()
    export = partial(pykvctl, "export", "p/", f"--rev={second}", "--format=jsonl")
    yield "`export` of a deleted prefix", export
    yield "`diff` of a deleted prefix", partial(pykvctl, "diff", str(third), "0", "p/", "--prefix")


def _of_queue(_: Server, client: Client, keys: int) -> Jobs:
    def poll() -> None:
        for _ in range(_POLLS):
            time.sleep(_POLL_SECONDS)
            with suppress(errors.QueueEmpty):
                queue.get(blocking=False)

    def poll_beside_write() -> None:
        with ThreadPoolExecutor(_POLLERS) as pool:
            polls = [pool.submit(poll) for _ in range(_POLLERS)]
            _fill(client, "bulk/", 3000)
        for each in polls:
            each.result()

    queue = client.queue("jobs")
    queue.put_many(["x"] * keys)
    queue.clear()
    client.maintenance.defragment()
    yield f"{_POLLERS * _POLLS} polls of an emptied queue beside a `put_many`", poll_beside_write
    queue.put_many(["x"] * 100)
    revision = _new_revision(client) - 1
    client.maintenance.defragment()
    first = partial(client.range, "jobs", prefix=True, limit=1, revision=revision)
    yield "its first key, one revision ago", first


def _cpu_ms(name: str, keys: int) -> Iterator[tuple[str, float]]:
    for jobs in (_of_prefix, _of_queue):
        with lone_server(name) as server, Client(server.endpoint, timeout=_TIMEOUT_SECONDS) as db:
            for row, job in jobs(server, db, keys):
                before = server.cpu_seconds()
                job()
                yield row, (server.cpu_seconds() - before) * 1e3


@click.command("past", Measurement, help=__doc__, side_by_side=True)
@amount("--keys", 10_000, f"Of the small store; the large one has {_GROWTH} times as many.")
def command(name: str, keys: int) -> Readings:
    few = dict(_cpu_ms(name, keys))
    for row, many in _cpu_ms(name, _GROWTH * keys):
        figures = {
            f"CPU time with {_GROWTH * keys:,} keys, ms": many,
            f"growth from {keys:,} keys": many / few[row],
        }
        yield row, figures

"""How fast workers with 100 slots empty a backlog, beside Dramatiq on Redis. Both sync each write.

A request is one job. Adding the jobs is not timed. Dramatiq has its default middleware, and reaches
Redis through a Unix socket; pykvd's workers use TCP.
"""

import asyncio
import itertools
import multiprocessing
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Final, NamedTuple

import click
import dramatiq
import redis
from dramatiq.brokers.redis import RedisBroker

from benchmarks.command import Measurement, amount, only
from benchmarks.embedded_tasks import serving_redis
from benchmarks.errors import BenchmarkError
from benchmarks.report import RATE, Readings
from benchmarks.servers import lone_server
from pykvd.client import AsyncClient, Client

if TYPE_CHECKING:
    from ctypes import c_longlong
    from multiprocessing.synchronize import Barrier

SLOTS: Final = 100
VALUE: Final = "v" * 256
JOB_CPU: Final = "CPU time of a job in workers and server, µs"
#: Seconds in which workers must begin, or work off their backlog.
PATIENCE_S: Final = 300


class Load(NamedTuple):
    """What the jobs do, and how many worker processes share them."""

    job_seconds: float
    processes: int


LOADS: Final = {"no-op jobs": Load(0, 1), "jobs of 20 ms, two processes": Load(0.02, 2)}


class Handlers:
    """The job, as a function and as a coroutine; both publish their process's count in `done`."""

    def __init__(self, seconds: float, done: "c_longlong") -> None:
        self._seconds = seconds
        self._done = done
        self._numbers = itertools.count(1)

    def blocking(self, _: object) -> None:
        """Do one job in a thread."""
        if self._seconds:
            time.sleep(self._seconds)
        self._done.value = next(self._numbers)

    async def awaiting(self, _: object) -> None:
        """Do one job in a task."""
        if self._seconds:
            await asyncio.sleep(self._seconds)
        self._done.value = next(self._numbers)


def _work_in_threads(address: str, seconds: float, done: "c_longlong") -> None:
    Client(address).queue("jobs").work(Handlers(seconds, done).blocking, concurrency=SLOTS)


def _work_in_tasks(address: str, seconds: float, done: "c_longlong") -> None:
    async def work() -> None:
        queue = AsyncClient(address).queue("jobs")
        await queue.work(Handlers(seconds, done).awaiting, concurrency=SLOTS)

    asyncio.run(work())


def _actor(address: str, job: Callable[[str], None]) -> "dramatiq.Actor[[str], None]":
    connections = redis.Redis(unix_socket_path=address, max_connections=10 * SLOTS)
    # The type check is off here because Dramatiq has not annotated this constructor.
    broker = RedisBroker(client=connections)  # type: ignore[no-untyped-call]
    return dramatiq.Actor(
        job, broker=broker, actor_name="job", queue_name="default", priority=0, options={}
    )


def _work_with_dramatiq(address: str, seconds: float, done: "c_longlong") -> None:
    actor = _actor(address, Handlers(seconds, done).blocking)
    dramatiq.Worker(actor.broker, worker_threads=SLOTS).start()
    time.sleep(2 * PATIENCE_S)


WORKERS: Final = {
    "threads": _work_in_threads,
    "asyncio": _work_in_tasks,
    "Dramatiq": _work_with_dramatiq,
}


def _work(name: str, address: str, seconds: float, done: "c_longlong", start: "Barrier") -> None:
    """Begin together with the other processes, however long their imports take."""
    start.wait(PATIENCE_S)
    WORKERS[name](address, seconds, done)


@contextmanager
def _store_with_backlog(name: str, jobs: int) -> Iterator[tuple[str, int]]:
    """Give the address and the process ID of a new server that has this many jobs."""
    if name != "Dramatiq":
        with lone_server("pykvd") as server:
            address = f"127.0.0.1:{server.client_port}"
            with Client(address, timeout=PATIENCE_S) as client:
                client.queue("jobs").put_many([VALUE] * jobs)
                client.maintenance.hash()  # waits until the store has written the jobs to its file
            yield address, server.pid
        return
    with tempfile.TemporaryDirectory() as root, serving_redis(root, []) as pid:
        address = f"{root}/socket"
        with redis.Redis(unix_socket_path=address) as settings:
            # Dramatiq adds one job a call, which would take long with a sync for each.
            settings.config_set("appendfsync", "no")
            actor = _actor(address, print)
            for _ in range(jobs):
                actor.send(VALUE)
            settings.config_set("appendfsync", "always")
        yield address, pid


def _measure(name: str, load: Load, jobs: int) -> dict[str, float]:
    """Time the middle of a backlog, so that neither the start nor idle slots count."""
    context = multiprocessing.get_context("spawn")
    counts = [context.RawValue("q") for _ in range(load.processes)]
    start = context.Barrier(load.processes)
    with _store_with_backlog(name, jobs) as (address, server_pid), ExitStack() as stack:
        pids = [server_pid]
        processes = [
            context.Process(target=_work, args=(name, address, load.job_seconds, count, start))
            for count in counts
        ]
        for process in processes:
            process.start()
            stack.callback(process.join)
            stack.callback(process.kill)
            pids.append(process.pid or 0)

        def totals_at(share: float) -> tuple[float, float, float]:
            deadline = time.monotonic() + PATIENCE_S
            while (done := sum(each.value for each in counts)) < share * jobs:
                if time.monotonic() > deadline or not all(each.is_alive() for each in processes):
                    raise BenchmarkError(f"only {done} of {jobs} jobs have run")
                time.sleep(0.01)
            # `~pid << 3 | 2` is Linux's id of a process's CPU clock. Python lacks
            # clock_getcpuclockid(3), which would return it.
            cpu = sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)
            return done, time.monotonic(), cpu

        first = totals_at(0.2)
        last = totals_at(0.9)
    done, seconds, cpu = (after - before for before, after in zip(first, last, strict=True))
    if not done:
        raise BenchmarkError("the backlog is too short to measure: raise --jobs")
    return {RATE: done / seconds, JOB_CPU: cpu / done * 1e6}


@click.command(
    "workers",
    Measurement,
    help=__doc__,
    columns=list(WORKERS),
    side_by_side=True,
    needs="redis-server",
)
@only(LOADS)
@amount("--jobs", 20_000, "In the backlog.")
def command(name: str, rows: list[str], jobs: int) -> Readings:
    for row in rows:
        yield row, _measure(name, LOADS[row], jobs)

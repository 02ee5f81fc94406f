"""What `benchmarks.queues` runs in a process: one load of workers; prints its rows as JSON.

`python benchmarks/queue_loads.py LOAD PORT PID SIZE SECONDS`, where PID is the server's. It imports
only the client, so that it also runs with another checkout.
"""

import asyncio
import json
import re
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Final, NamedTuple
from urllib.request import urlopen

from pykvd.client import AsyncClient, Client, Queue

VALUE: Final = b"v" * 256
CALLS: Final = 300
"""The number of single calls that a row times."""
WARM_UP: Final = 20
"""The number of calls before those that are timed."""
BATCH: Final = 10_000
"""The number of jobs in a timed `put_many`."""
_MESSAGES: Final = re.compile(r"^grpc_server_msg_received_total\S* (\S+)$", re.MULTILINE)
_ENTRIES: Final = re.compile(r"^etcd_server_proposals_committed_total (\S+)$", re.MULTILINE)

Rows = dict[str, dict[str, float]]


class Usage(NamedTuple):
    """Running totals, or their growth."""

    seconds: float
    cpu_seconds: float
    """Of the client and the server together."""
    messages: float
    entries: float


class Meter:
    """Measures what this process and one server use."""

    def __init__(self, port: int, pid: int) -> None:
        self.endpoint = f"127.0.0.1:{port}"
        self._pid = pid
        self._begun = Usage(0, 0, 0, 0)

    def begin(self) -> None:
        """Start a measurement."""
        counts = self._counts()
        self._begun = Usage(*self._times(), *counts)

    def end(self) -> Usage:
        """Return what was used since `begin`."""
        now = Usage(*self._times(), *self._counts())
        return Usage(*(after - before for before, after in zip(self._begun, now, strict=True)))

    def _times(self) -> tuple[float, float]:
        # The id that clock_getcpuclockid(3) gives; Python lacks that call.
        server = time.clock_gettime(~self._pid << 3 | 2)
        return time.perf_counter(), time.process_time() + server

    def _counts(self) -> tuple[float, float]:
        with urlopen(f"http://{self.endpoint}/metrics", timeout=30) as page:
            text = page.read().decode()
        return sum(map(float, _MESSAGES.findall(text))), sum(map(float, _ENTRIES.findall(text)))


def per_job(used: Usage, jobs: int) -> dict[str, float]:
    """The cost of one job."""
    return {
        "CPU time of a job in client and server, µs": used.cpu_seconds / jobs * 1e6,
        "messages to the server, for a job": used.messages / jobs,
        "log entries, for a job": used.entries / jobs,
    }


def with_rate(used: Usage, jobs: int) -> dict[str, float]:
    """The cost of one job, and the jobs a second."""
    return {"requests/s": jobs / used.seconds, **per_job(used, jobs)}


def blocking_backlog(meter: Meter, jobs: int) -> Rows:
    """One thread works off a backlog, by `claim` and by `work`."""
    with Client(meter.endpoint) as client:
        queue = client.queue("queues/backlog")
        queue.put_many([VALUE] * (jobs + WARM_UP))
        for number in range(jobs + WARM_UP):
            if number == WARM_UP:
                meter.begin()
            _claim_one(queue)
        rows = {f"blocking claim, backlog of {jobs}": with_rate(meter.end(), jobs)}
        if hasattr(queue, "work"):  # it came with 0.15.0
            queue.put_many([VALUE] * jobs)
            meter.begin()
            _work_off(queue, jobs)
            rows[f"blocking work, backlog of {jobs}"] = with_rate(meter.end(), jobs)
    return rows


def _claim_one(queue: Queue) -> bytes:
    with queue.claim() as value:
        return value


def _work_off(queue: Queue, jobs: int) -> None:
    """Run `work` with one slot until it has done so many jobs."""
    stop = threading.Event()
    left = iter(range(jobs - 1, -1, -1))

    def handle(_: object) -> None:
        if not next(left):
            stop.set()

    queue.work(handle, stop=stop)


def calls_beside(meter: Meter, state: str, others: int) -> Rows:
    """Time each way of adding and removing a job, while the queue has `others` jobs in a state."""
    rows: Rows = {}

    def measure(row: str, count: int, work: Callable[[], object]) -> None:
        # The store writes its file in the background; the row must not pay for earlier writes.
        client.maintenance.hash()
        meter.begin()
        work()
        rows[f"{row} beside {others} {state} jobs"] = with_rate(meter.end(), count)

    with Client(meter.endpoint, timeout=600) as client:
        queue = client.queue("queues/calls")
        if state == "failed":
            # Write the dead letters directly, because failing so many jobs would take minutes.
            # Releases up to 0.15.0 use the second form of the key.
            is_new = hasattr(queue, "result")
            key = (
                "queues/calls#/failed/00000/{:034}" if is_new else "__failed/queues/calls/{:034}/1"
            )
            client.put_many({key.format(number): VALUE for number in range(others)})
        else:
            queue.put_many([VALUE] * others, delay=86_400 if state == "delayed" else 0)
        queue.put_many([VALUE] * 2 * WARM_UP)
        for _ in range(WARM_UP):
            queue.get()
            _claim_one(queue)
        measure("put", CALLS, lambda: [queue.put(VALUE) for _ in range(CALLS)])
        measure("get", CALLS, lambda: [queue.get() for _ in range(CALLS)])
        queue.put_many([VALUE] * CALLS)
        measure("claim", CALLS, lambda: [_claim_one(queue) for _ in range(CALLS)])
        if hasattr(queue, "work"):  # it came with 0.15.0
            queue.put_many([VALUE] * CALLS)
            measure("work", CALLS, partial(_work_off, queue, CALLS))
        measure("job of put_many", BATCH, lambda: queue.put_many([VALUE] * BATCH))
    return rows


def many_slots(meter: Meter, jobs: int) -> Rows:
    """Time a worker with 100 slots on the jobs that a single take cannot finish."""
    rows = {}

    def measure(row: str, count: int, work: Callable[[], object]) -> None:
        meter.begin()
        work()
        rows[f"{row}, backlog of {count}"] = with_rate(meter.end(), count)

    with Client(meter.endpoint) as client:
        queue = client.queue("queues/slots")
        if not hasattr(queue, "result"):  # slots, names and results came with 0.16.0
            return {}
        work = partial(queue.work, lambda _: None, concurrency=100, burst=True)
        queue.put_many([VALUE] * jobs)
        measure("100 slots with results", jobs, partial(work, result_ttl=60))
        names = [str(number) for number in range(jobs)]
        measure("put with a name", jobs, lambda: [queue.put(VALUE, name=each) for each in names])
        measure("100 slots with names", jobs, work)
        client.put_many({f"queues/slots/{number:034}": VALUE for number in range(jobs)})
        measure("100 slots with items of 0.15.0", jobs, work)
    return rows


async def asyncio_backlog(meter: Meter, jobs: int) -> Rows:
    """One task works off a backlog, by `claim` and by `work`."""
    stop = asyncio.Event()
    left = iter(range(jobs - 1, -1, -1))

    async def handle(_: object) -> None:
        if not next(left):
            stop.set()

    async with AsyncClient(meter.endpoint) as client:
        queue = client.queue("queues/backlog")
        await queue.put_many([VALUE] * (jobs + WARM_UP))
        for number in range(jobs + WARM_UP):
            if number == WARM_UP:
                meter.begin()
            async with queue.claim():
                pass
        rows = {f"asyncio claim, backlog of {jobs}": with_rate(meter.end(), jobs)}
        if hasattr(queue, "work"):  # it came with 0.15.0
            await queue.put_many([VALUE] * jobs)
            meter.begin()
            await queue.work(handle, stop=stop)
            rows[f"asyncio work, backlog of {jobs}"] = with_rate(meter.end(), jobs)
    return rows


@asynccontextmanager
async def waiting(workers: Iterable[tuple[AsyncClient, str]]) -> AsyncIterator[asyncio.Semaphore]:
    """Run a loop of `claim` for each client and queue; gives a count of the finished jobs."""
    finished = asyncio.Semaphore(0)

    async def claim_all(client: AsyncClient, name: str) -> None:
        while True:
            async with client.queue(name).claim():
                pass
            finished.release()

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(claim_all(*each)) for each in workers]
        await asyncio.sleep(1.5)
        yield finished
        for task in tasks:
            task.cancel()


async def idle_queues(meter: Meter, queues: int, seconds: float) -> Rows:
    """One client waits for many empty queues."""
    async with (
        AsyncClient(meter.endpoint) as client,
        waiting((client, f"queues/idle-{number}") for number in range(queues)),
    ):
        meter.begin()
        await asyncio.sleep(seconds)
        used = meter.end()
    figures = {
        "CPU time in client and server, ms/s": used.cpu_seconds / used.seconds * 1000,
        "messages/s of an idle claim": used.messages / used.seconds / queues,
    }
    return {f"{queues} idle queues": figures}


async def idle_workers(meter: Meter, workers: int, seconds: float) -> Rows:
    """One job at a time comes to a queue whose workers each have a client."""
    async with AsyncExitStack() as stack:
        producer, *clients = [
            await stack.enter_async_context(AsyncClient(meter.endpoint)) for _ in range(workers + 1)
        ]
        finished = await stack.enter_async_context(waiting((each, "crowd") for each in clients))
        jobs = 0
        meter.begin()
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            await producer.queue("crowd").put(VALUE)
            await finished.acquire()
            await asyncio.sleep(0.02)
            jobs += 1
        return {f"beside {workers} idle workers": per_job(meter.end(), jobs)}


def main(load: str, port: str, pid: str, size: str, seconds: str) -> Rows:
    """Run the load with this name."""
    meter = Meter(int(port), int(pid))
    if load == "backlog":
        return blocking_backlog(meter, int(size)) | asyncio.run(asyncio_backlog(meter, int(size)))
    if load.startswith("beside "):
        return calls_beside(meter, load.removeprefix("beside "), int(size))
    if load == "slots":
        return many_slots(meter, int(size))
    idle = idle_queues if load == "idle queues" else idle_workers
    return asyncio.run(idle(meter, int(size), float(seconds)))


if __name__ == "__main__":
    sys.stdout.write(json.dumps(main(*sys.argv[1:])))

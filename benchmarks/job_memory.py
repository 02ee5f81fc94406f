"""A server's memory under a steady stream of jobs, with a retention. It must level off.

Of a hundred jobs, one has a name, and another fails at its first attempt.
"""

import logging
import threading
import time

import click

import pykvd
from benchmarks.command import Measurement, amount
from benchmarks.report import Readings
from benchmarks.servers import lone_server
from pykvd.client import Job, Retry

_BATCH = 100
_READINGS = 20
_VALUE = "v" * 256
#: The producer waits while this many jobs have not run, so that no backlog takes memory.
_BACKLOG = 10 * _BATCH


@click.command("job-memory", Measurement, help=__doc__, servers="pykvd")
@amount("--jobs", 1_000_000, "In all.")
@amount("--rate", 1000, "The most jobs in a second; the history within the retention follows it.")
@amount("--retention", 20, "Seconds of history that the server keeps.")
def command(name: str, jobs: int, rate: int, retention: int) -> Readings:
    logging.getLogger("pykvd.jobs").setLevel(logging.CRITICAL)
    room = threading.Semaphore(_BACKLOG)
    stop = threading.Event()

    def handle(job: Job) -> None:
        if job.value == b"fails once" and job.attempt == 1:
            raise Retry(after=0.1)
        room.release()

    with (
        lone_server(name, f"--auto-compaction-retention={retention}s") as server,
        pykvd.Client(server.endpoint, timeout=600) as db,
    ):
        queue = db.queue("jobs")
        options = {"concurrency": 100, "stop": stop}
        worker = threading.Thread(target=queue.work, args=[handle], kwargs=options)
        worker.start()
        try:
            for done in range(_BATCH, jobs + 1, _BATCH):
                next_batch_at = time.monotonic() + _BATCH / rate
                for _ in range(_BATCH):
                    room.acquire()
                queue.put(_VALUE, name=str(done))
                queue.put_many(["fails once", *[_VALUE] * (_BATCH - 2)])
                if done % max(_BATCH, jobs // _READINGS) == 0:
                    yield f"after {done:,} jobs", {"memory, MB": server.megabytes()}
                time.sleep(max(0, next_batch_at - time.monotonic()))
        finally:
            stop.set()
            worker.join()
